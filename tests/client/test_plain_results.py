"""`JobArray.results` reads results while other jobs are still running."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.connection.steps import Deadline
from penstock.client.jobs import plain_results

pytestmark = pytest.mark.slow


@pytest.fixture
def pages(monkeypatch):
    """Record the results of each page that is read."""
    pages = []
    decode = plain_results._decode
    monkeypatch.setattr(plain_results, "_decode", lambda payload: pages.append(decode(payload)) or pages[-1])
    return pages


@pytest.mark.parametrize("last", ["done", "dead"])
def test_early_results_wait_for_the_last_job(client, queue, pages, last):
    jobs = client.submit_many(queue, range(3))
    with client.consumer(queue) as consumer, ThreadPoolExecutor() as threads:
        messages = [consumer.receive(timeout=20) for _ in range(3)]
        results = threads.submit(jobs.results, 120)
        for message in messages[2], messages[0]:
            message.complete(bytes([message.offset]) * 100_000)
        wait_until(lambda: sum(map(len, pages)) == 2, "two results are read")
        assert not results.done()

        if last == "done":
            messages[1].complete(None)
            assert results.result() == [bytes(100_000), None, b"\x02" * 100_000]
            assert sum(map(len, pages)) == 3
        else:
            messages[1].reject()
            assert isinstance(results.exception(), penstock.JobFailed)


def test_a_job_that_is_counted_twice_does_not_make_the_results_be_read_again(client, queue, pages):
    jobs = client.submit_many(queue, range(2))
    reader = plain_results.PlainResults(queue, [(jobs[0].offset, 2)], 0)
    waiting = SimpleNamespace(counts={"done": 2}, over=False, limit_to_deadline=lambda steps: steps)
    with client.consumer(queue) as consumer:
        consumer.receive(timeout=20).complete("a")
        jobs[0].result(20)
        client._run(reader.read_early(waiting, Deadline(None)))
        consumer.receive(timeout=20).complete("b")
        jobs[1].result(20)
    assert client._run(reader.finish()) == ["a", "b"]
    assert pages == [["a"], ["b"]]


def test_nothing_is_downloaded_shortly_before_the_timeout(client, queue, pages):
    jobs = client.submit_many(queue, range(2))
    with client.consumer(queue) as consumer:
        consumer.receive(timeout=20).complete(1)
        wait_until(lambda: jobs[0].status() == "done", "the first job is done")
        with pytest.raises(penstock.Timeout):
            jobs.results(0.2)
    assert pages == []

"""`JobArray.results` reads results while other jobs are still running."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from kit.waiting import wait_until

import penstock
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


def test_nothing_is_downloaded_shortly_before_the_timeout(client, queue, pages):
    jobs = client.submit_many(queue, range(2))
    with client.consumer(queue) as consumer:
        consumer.receive(timeout=20).complete(1)
        wait_until(lambda: jobs[0].status() == "done", "the first job is done")
        with pytest.raises(penstock.Timeout):
            jobs.results(0.2)
    assert pages == []

"""Arrays are read as a stream: the client keeps what the application keeps."""

import asyncio
import gc
from collections.abc import Sequence
from typing import Any

import pytest

import penstock
from penstock.client.jobs import array_reading
from penstock.client.jobs.outcomes import JobOutcome
from penstock.client.session.request import Request
from penstock.testing import Broker

pytestmark = pytest.mark.slow

LIMIT_S = 20.0
ORDER = (3, 1, 0, 4, 2, 5)


def end(client: penstock.Client, queue: str, order: Sequence[int]) -> None:
    """End the next jobs in this order: each returns ten times its number."""
    with client.consumer(queue, prefetch=0) as consumer:
        messages = consumer.receive_many(len(order), timeout=LIMIT_S)
        for number in order:
            messages[number].complete(10 * number).wait(LIMIT_S)


@pytest.fixture
def jobs(client: penstock.Client, queue: str) -> penstock.JobArray:
    jobs = client.submit_many(queue, range(len(ORDER)))
    end(client, queue, ORDER)
    return client.job_array(jobs.id)


@pytest.mark.long_except("0]")
@pytest.mark.parametrize("held_bytes", [0, 1 << 20])
def test_outcomes_come_in_order_or_as_the_jobs_ended(
    jobs: penstock.JobArray, monkeypatch: pytest.MonkeyPatch, held_bytes: int
) -> None:
    monkeypatch.setattr(array_reading, "HELD_BYTES", held_bytes)  # others wait in a file
    monkeypatch.setattr(array_reading, "OUTCOMES_MAX", 2)
    assert [outcome.value for outcome in jobs.iter_outcomes()] == [0, 10, 20, 30, 40, 50]
    assert [outcome.value // 10 for outcome in jobs.iter_outcomes(ordered=False)] == [*ORDER]


def test_an_array_may_name_a_job_twice(client: penstock.Client, jobs: penstock.JobArray) -> None:
    twice = client.job_array(f"{jobs.queue}/4,1-2,1")
    assert [outcome.value for outcome in twice.iter_outcomes()] == twice.results() == [40, 10, 20, 10]
    assert twice.statuses() == {"done": 4}


def test_whoever_only_waits_reads_no_result(client: penstock.Client, jobs: penstock.JobArray, monkeypatch: Any) -> None:
    asked: list[Request] = []
    init = Request.__init__

    def remember(self: Request, *args: Any, **options: Any) -> None:
        init(self, *args, **options)
        asked.append(self)

    monkeypatch.setattr(Request, "__init__", remember)
    assert jobs.wait(LIMIT_S) == {"done": 6}
    later = client.submit_many(jobs.queue, range(2))
    with client.consumer(jobs.queue) as consumer:
        for message in consumer.receive_many(2, timeout=LIMIT_S):
            message.complete("x" * 100)
    assert later.wait(LIMIT_S) == {"done": 2}
    assert not [each for each in asked if each.data and each.op in ("outcomes", "job_result")]


def test_an_array_keeps_no_result_that_the_application_has_dropped(
    client: penstock.Client, jobs: penstock.JobArray
) -> None:
    kept = jobs[3]
    assert sum(jobs.results()) == 150
    gc.collect()
    mine = [each for each in gc.get_objects() if isinstance(each, JobOutcome) and each.queue == jobs.queue]
    assert mine == [kept.outcome]
    assert jobs[3] is kept


def test_jobs_that_ended_without_an_outcome_are_in_the_stream(client: penstock.Client, queue: str) -> None:
    jobs = client.submit_many(queue, range(4))
    with client.consumer(queue) as consumer:
        first, second, *_ = consumer.receive_many(4, timeout=LIMIT_S)
        first.ack()
        second.complete(10).wait()
    jobs[2].cancel(), jobs[3].cancel()
    jobs[3].forget()
    assert [(each.status, each.value) for each in jobs.iter_outcomes(LIMIT_S)] == [
        ("done", None), ("done", 10), ("cancelled", None), ("expired", None),
    ]  # fmt: skip
    assert jobs.ranges() == [(jobs.first, 2, "done"), (jobs.first + 2, 1, "cancelled"), (jobs.first + 3, 1, "expired")]


def test_who_waits_too_short_learns_for_which_job(client: penstock.Client, queue: str) -> None:
    jobs = client.submit_many(queue, range(3))
    end(client, queue, (0,))
    for wait in (jobs.wait, jobs.outcomes, lambda timeout: list(jobs.iter_outcomes(timeout))):
        with pytest.raises(penstock.Timeout, match=rf"2 jobs, such as {queue}/2, did not end yet"):
            wait(0)


def test_an_event_loop_reads_the_same(broker: Broker) -> None:
    async def read() -> None:
        async with penstock.connect_async(broker.endpoints[0]) as client:
            jobs = client.job_array("q/0-5")
            assert [each.value async for each in jobs.iter_outcomes()] == [0, 10, 20, 30, 40, 50]
            assert await jobs.ranges() == [(0, 6, "done")]

    client = broker.connect()
    client.create_queue("q")
    client.submit_many("q", range(6))
    end(client, "q", ORDER)
    asyncio.run(read())


def test_jobs_that_end_as_they_are_submitted_are_read(client: penstock.Client, queue: str) -> None:
    parent = client.submit(queue, 0)
    parent.cancel()
    children = client.submit_many(queue, range(2), after=parent)
    assert [outcome.status for outcome in children.outcomes(LIMIT_S)] == ["cancelled"] * 2
    child = client.submit(queue, 3, after=parent)
    assert [job.id for job in client.as_completed([child], LIMIT_S)] == [child.id]


def test_outcomes_before_the_cursor_are_found(
    client: penstock.Client, jobs: penstock.JobArray, monkeypatch: Any
) -> None:
    """As if the jobs had been submitted again, and were the same by their ids."""
    monkeypatch.setattr(array_reading, "WAIT_MS", 1)
    jobs._cursor = client.status()["applied"]
    assert [outcome.value for outcome in jobs.iter_outcomes(LIMIT_S)] == [0, 10, 20, 30, 40, 50]


def test_the_table_of_an_array_may_name_a_job_twice(client: penstock.Client, jobs: penstock.JobArray) -> None:
    table, rows = client.job_array(f"{jobs.queue}/1-2,1")._table(), []
    while not table.over:
        rows += client._run(table.more())
    assert [row["result"] for row in rows] == [10, 20, 10]

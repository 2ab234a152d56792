"""Jobs that others have submitted, that are submitted meanwhile, and of which each needs something else."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

import pytest
from kit.waiting import wait_until

import penstock
from penstock import AlreadyExists, Client, InvalidArgument
from penstock.client.jobs import idle
from penstock.client.types.message_options import PoolOptions
from penstock.testing import Broker
from penstock.testing.fixtures import broker as broker
from penstock.testing.fixtures import client as client

QUEUE = "work"


@pytest.fixture(autouse=True)
def queue(client: Client) -> str:
    client.create_queue(QUEUE)
    return QUEUE


def finish(client: Client, count: int = 1) -> None:
    with client.consumer(QUEUE) as consumer:
        for message in consumer.receive_many(count, timeout=20):
            message.complete(message.arguments)


# -- ids -----------------------------------------------------------------------------------------------------------


def test_who_joins_gets_a_job_that_has_not_ended_and_else_a_new_one(client: Client) -> None:
    first = client.submit(QUEUE, 1, id="build", if_exists="join")
    assert client.submit(QUEUE, 2, id="build", if_exists="join").id == first.id
    finish(client)
    assert client.submit(QUEUE, 3, id="build", if_exists="return").id == first.id
    second = client.submit(QUEUE, 4, id="build", if_exists="join")
    assert second.id != first.id
    assert client.submit(QUEUE, 5, id="build", if_exists="return").id == second.id
    with pytest.raises(AlreadyExists, match=second.id):
        client.submit(QUEUE, 6, id="build")


def test_of_many_ids_only_those_of_running_jobs_are_joined(client: Client) -> None:
    client.submit_many(QUEUE, range(2), ids=["ended", "too"])
    finish(client, 2)
    running = client.submit(QUEUE, 2, id="running")
    jobs = client.submit_many(QUEUE, range(4), ids=["new", "running", "ended", "other"], if_exists="join")
    assert [job.offset for job in jobs] == [3, running.offset, 4, 5]
    assert client.submit(QUEUE, 0, id="too", if_exists="return").offset == 1  # nobody has joined that one


def test_what_was_joined_outlives_a_fail_over(broker: Broker, client: Client) -> None:
    client.submit(QUEUE, 1, id="build")
    finish(client)
    second = client.submit(QUEUE, 2, id="build", if_exists="join")
    broker.crash_primary()
    assert client.submit(QUEUE, 3, id="build", if_exists="join").id == second.id
    broker.advance("2d")  # longer than an id of a job that has ended is taken
    assert client.submit(QUEUE, 4, id="build", if_exists="join").id == second.id


def test_another_word_is_refused(client: Client) -> None:
    with pytest.raises(InvalidArgument, match='give "error", "return", "join" or "replace"'):
        client.submit(QUEUE, 1, id="build", if_exists="overwrite")  # type: ignore[arg-type]


# -- a set that grows ----------------------------------------------------------------------------------------------


def test_a_loop_over_jobs_may_submit_the_next_ones(client: Client) -> None:
    running, results = client.as_completed([client.submit(QUEUE, 0)], timeout=20), []
    finish(client)
    for job in running:
        results.append(job.result())
        if len(results) < 5:
            running.add(client.submit(QUEUE, len(results)))
            finish(client)
    assert results == [*range(5)]
    assert running.ended() == []


def test_jobs_that_ended_before_they_were_added_are_given_too(client: Client) -> None:
    early = client.submit_many(QUEUE, range(3))
    late = client.submit(QUEUE, 3)
    finish(client, 4)
    running = client.as_completed([late], timeout=20)
    assert [job.id for job in running] == [late.id]
    running.add(early)
    running.add(client.job(late.id))
    assert {job.result(): job.id for job in running} == {number: f"{QUEUE}/{number}" for number in range(4)}


def test_who_has_other_work_looks_for_ended_jobs_now_and_then(client: Client) -> None:
    running = client.as_completed(client.submit_many(QUEUE, range(3)))
    assert running.ended(0) == []
    finish(client, 2)
    found = [job.offset for job in running.ended("20s")]
    finish(client)
    while len(found) < 3:
        found += [job.offset for job in running.ended("20s")]
    assert sorted(found) == [0, 1, 2]
    running.add(client.submit(QUEUE, 3))
    running.close()
    assert list(running) == []


def test_an_event_loop_can_add_jobs_as_well(broker: Broker, client: Client) -> None:
    async def submit_three() -> list[int]:
        async with penstock.connect_async(broker.endpoints) as own:
            running, results = own.as_completed([await own.submit(QUEUE, 0)], timeout=20), []
            finish(client)
            async for job in running:
                results.append(await job.result())
                if len(results) < 3:
                    running.add(await own.submit(QUEUE, len(results)))
                    finish(client)
            assert await running.ended() == []
            return results

    assert asyncio.run(submit_three()) == [0, 1, 2]


# -- nobody takes them ---------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    "wait",
    [
        lambda client: client.call(QUEUE, 1, timeout=20),
        lambda client: client.drain(QUEUE, timeout=20),
        lambda client: list(client.as_completed([client.job(f"{QUEUE}/0")], timeout=20)),
        lambda client: client.job_array(f"{QUEUE}/0").results(timeout=20),
        lambda client: client.job(f"{QUEUE}/0").result(timeout=20),
    ],
    ids=["call", "drain", "as_completed", "results", "result"],
)
def test_whoever_waits_is_told_that_no_pool_takes_the_jobs(
    client: Client,
    wait: Callable[[Client], object],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(idle, "WARN_AFTER_S", 0.01)
    client.submit(QUEUE, 0)
    with caplog.at_level(logging.WARNING, "penstock.idle"), ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(wait, client)
        wait_until(lambda: caplog.messages, "the warning")
        with pytest.raises(TimeoutError):
            waiting.result(0.2)  # it goes on waiting, and looks again meanwhile
        (warning,) = caplog.messages
        finish(client, 2)
        waiting.result()
    assert f"does not run: no pool runs jobs of {QUEUE}: start one with" in warning


# -- each with its own needs ---------------------------------------------------------------------------------------


def test_each_of_many_jobs_says_what_it_needs(client: Client) -> None:
    needs: list[PoolOptions | None] = [{"cores": 2, "time_limit": "1m"}, None, {"memory": "1GiB"}]
    jobs = client.submit_many(QUEUE, range(3), needs=needs, cores=1, task="fit")
    found = [(job.describe().needs, job.describe().time_limit_ms) for job in jobs]
    assert found == [({"cores": 2}, 60_000), ({"cores": 1}, None), ({"cores": 1, "memory_bytes": 2**30}, None)]


@pytest.mark.parametrize(
    ("needs", "words"),
    [
        ([{"cores": 1}], "1 needs for 2 jobs"),
        ([{"cores": -1}, None], "cores is -1"),
        ([None, {"core": 1}], "needs has {'core': 1}.*cores, gpus, memory"),
        ("many", "needs is 'many'"),
    ],
)
def test_a_wrong_need_of_one_job_submits_none(client: Client, needs: Iterable[object], words: str) -> None:
    with pytest.raises(InvalidArgument, match=words):
        client.submit_many(QUEUE, range(2), needs=needs)  # type: ignore[arg-type]
    assert client.describe(QUEUE).ready == 0


@pytest.mark.slow
def test_many_programs_travel_in_one_request(broker: Broker, client: Client) -> None:
    before = client.status()["counters"]["appended"]
    jobs = client.submit_commands(
        [["sh", "-c", f"exit {code}"] for code in range(3)], needs=[None, {"cores": 2}, {"gpus": 1}], env={"A": "1"}
    )
    assert (client.status()["counters"]["appended"] - before, jobs.id) == (3, "commands/0-2")
    assert [job.describe().needs for job in jobs] == [{}, {"cores": 2}, {"gpus": 1}]
    broker.run_tasks("commands", allow_commands=True)
    assert [outcome.status for outcome in jobs.outcomes(20)] == ["done", "dead", "dead"]


@pytest.mark.slow
def test_a_queue_takes_jobs_with_any_number_of_memory_sizes(client: Client) -> None:
    """As of programs that compute it from the size of their input."""
    sizes = [1_000_000 * (1_000 + 7 * number) for number in range(1_000)]
    client.submit_many(QUEUE, sizes, needs=[{"memory": size} for size in sizes])
    for size in range(8_000_000_000, 8_300_000_000, 1_000_000):
        client.submit(QUEUE, size, memory=size)
    found = client.demand(QUEUE)
    assert sum(kind.ready for kind in found) == 1_300
    assert len(found) < 240
    with client.consumer(QUEUE, room=penstock.Room(memory_bytes=4_000_000_000)) as consumer:
        taken = [message.arguments for message in consumer.receive_many(1_300, timeout=20)]
    assert max(taken) <= 4_000_000_000
    assert len(taken) > 0.8 * sum(size <= 4_000_000_000 for size in sizes)

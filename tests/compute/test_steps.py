"""Steps of a job and its saved state: what the next attempt finds, in a broker in memory and in a real pool."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest
from kit.waiting import wait_until
from sample_tasks import resumes, resumes_together

import penstock
from penstock.client import Client
from penstock.compute.pool.pool import PoolProcess
from penstock.compute.tasks import saved_values
from penstock.compute.tasks.current_job import Running
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.compute.tasks.saved_values import JobOrigin
from penstock.protocol.headers import AFTER, PARENT_QUEUES
from penstock.testing import Broker
from penstock.testing.run_tasks import Ran

WAIT_S = 20.0
calls: list[str] = []


def charge(amount: int, fee: int = 0) -> tuple[str, int]:
    calls.append(penstock.current_job().step_id("charge"))
    return "paid", amount + fee


@penstock.task(queue="work")
def order(amount: int, failures: int) -> list[Any]:
    job = penstock.current_job()
    paid = job.step("charge", charge, amount, fee=1)
    mailed = job.step("mail", calls.append, "mail")
    before = job.saved
    job.save({"attempt": job.attempt})
    if job.attempt <= failures:
        raise OSError("the next attempt goes on here")
    return [paid, mailed, before, job.saved]


@penstock.task(queue="work")
async def fetch() -> int:
    job = penstock.current_job()
    found = await job.step("fetch", fetched, 7)
    if job.attempt == 1:
        raise OSError("the answer is saved")
    return int(found)


async def fetched(value: int) -> int:
    await asyncio.sleep(0)
    calls.append("fetch")
    return value


@penstock.task(queue="work")
def unsavable() -> None:
    penstock.current_job().step("read", object)


@pytest.fixture
def broker() -> Iterator[Broker]:
    calls.clear()
    with Broker() as broker:
        broker.connect().create_queue("work", max_failures=2)
        yield broker


def test_a_step_runs_once_and_each_attempt_gets_its_result(broker: Broker) -> None:
    job = order.submit(broker.connect(), amount=5, failures=1)
    assert broker.run_tasks("work", order) == Ran(done=1, failed=1)
    assert job.result(WAIT_S) == [("paid", 6), None, {"attempt": 1}, {"attempt": 2}]
    assert calls == [f"work/0@{job._ref.incarnation}/charge", "mail"]
    assert (job.saved("charge"), job.saved()) == (("paid", 6), {"attempt": 2})
    assert job.describe().saved == ("charge", "mail", "")
    with pytest.raises(penstock.NotFound, match="job work/1 does not exist"):
        broker.connect().job("work/1").saved("charge")


@pytest.mark.slow
def test_steps_outlive_the_primary(broker: Broker) -> None:
    job = order.submit(broker.connect(), amount=5, failures=1)
    assert broker.run_tasks("work", order, limit=1) == Ran(failed=1)
    broker.crash_primary()
    assert broker.run_tasks("work", order) == Ran(done=1)
    assert (job.result(WAIT_S)[0], calls) == (("paid", 6), [f"work/0@{job._ref.incarnation}/charge", "mail"])


@pytest.mark.slow
def test_a_retried_job_goes_on_and_a_fresh_one_begins_anew(broker: Broker) -> None:
    first = order.submit(broker.connect(), amount=5, failures=2)
    assert broker.run_tasks("work", order) == Ran(failed=2)
    second = first.retry()
    assert broker.run_tasks("work", order) == Ran(failed=2)
    assert calls == [f"work/0@{first._ref.incarnation}/charge", "mail"]
    second.retry(fresh=True)
    assert broker.run_tasks("work", order) == Ran(failed=2)
    assert calls == [
        f"work/0@{first._ref.incarnation}/charge",
        "mail",
        f"work/2@{first._ref.incarnation}/charge",
        "mail",
    ]


def test_a_step_may_be_a_coroutine(broker: Broker) -> None:
    job = fetch.submit(broker.connect())
    assert broker.run_tasks("work", fetch) == Ran(done=1, failed=1)
    assert (job.result(WAIT_S), calls) == (7, ["fetch"])


def test_a_step_whose_result_cannot_be_saved_is_not_run_again(broker: Broker) -> None:
    job = unsavable.submit(broker.connect())
    assert broker.run_tasks("work", unsavable) == Ran(failed=1)
    with pytest.raises(penstock.JobFailed, match="did run, but its result cannot be saved"):
        job.result(WAIT_S)


def test_a_step_waits_for_room_to_save_its_result(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [penstock.StorageFull("the storage is 90 % full"), None]

    class Daemon:
        def _run(self, steps: Any) -> None:
            if error := answers.pop(0):
                raise error

    monkeypatch.setattr("penstock.client.connect", lambda *_, **__: Daemon())
    monkeypatch.setattr(saved_values, "RETRY_DELAY_S", 0)
    with Running(JobOrigin(()), [JobMetadata("work", 0, 1, None)]):
        assert penstock.current_job().step("mail", int, 7) == 7
    assert answers == []


def test_a_first_attempt_asks_for_nothing() -> None:
    with Running(JobOrigin(()), [JobMetadata("work", 0, 1, None)]):  # there is no broker
        assert penstock.current_job().saved is None
        with pytest.raises(penstock.InvalidArgument, match="give the step a name"):
            penstock.current_job().step("", bytes)


def test_each_step_of_an_attempt_has_its_own_name(broker: Broker) -> None:
    @penstock.task(queue="work")
    def mail(people: list[str]) -> None:
        for person in people:
            penstock.current_job().step("mail", calls.append, person)

    job = mail.submit(broker.connect(), ["Ada", "Bob"])
    assert broker.run_tasks("work", mail) == Ran(failed=1)
    with pytest.raises(penstock.JobFailed, match="this attempt has done the step 'mail' already"):
        job.result(WAIT_S)
    assert calls == ["Ada"]


def test_steps_at_the_same_time_have_their_own_names(broker: Broker) -> None:
    @penstock.task(queue="work")
    async def fetch_all() -> list[Any]:
        job = penstock.current_job()
        return [
            value if isinstance(value, int) else str(value)
            for value in await asyncio.gather(*(job.step("fetch", fetched, n) for n in (1, 2)), return_exceptions=True)
        ]

    job = fetch_all.submit(broker.connect())
    assert broker.run_tasks("work", fetch_all) == Ran(done=1)
    first, second = job.result(WAIT_S)
    assert (first, calls) == (1, ["fetch"])
    assert "this attempt has done the step 'fetch' already" in second


def test_an_attempt_may_repeat_a_step_that_raised(broker: Broker) -> None:
    @penstock.task(queue="work")
    def patient() -> int:
        job = penstock.current_job()
        with pytest.raises(ValueError, match="invalid literal"):
            job.step("read", int, "x")
        return int(job.step("read", int, "7"))

    job = patient.submit(broker.connect())
    assert broker.run_tasks("work", patient) == Ran(done=1)
    assert job.result(WAIT_S) == 7


def test_a_plain_task_cannot_await_a_step() -> None:
    here = Running(JobOrigin(()), [JobMetadata("work", 0, 1, None)])
    with here, pytest.raises(penstock.InvalidArgument, match="define the task with `async def`"):
        penstock.current_job().step("fetch", fetched, 7)


@pytest.mark.long
@pytest.mark.mpi
@pytest.mark.slow
def test_a_job_keeps_its_steps_when_its_process_dies(client: Client, spawn: Callable[..., PoolProcess]) -> None:
    client.create_queue("work", max_failures=2, exist_ok=True)
    alone, together = resumes.submit(client), resumes_together.submit(client)
    spawn()
    # The numbers of the attempts vary: the pool returns a job to the queue if the other job keeps its ranks busy.
    assert alone.result(timeout=WAIT_S) >= 1
    assert together.result(timeout=WAIT_S) == [[True, 0, 0]] * 2
    assert (alone.describe().failures, together.describe().failures) == (1, 1)


def test_errors_say_why_a_value_was_not_saved(broker: Broker) -> None:
    job = broker.connect().submit("work", 1)
    with (
        closing(JobOrigin(tuple(broker.endpoints))) as origin,
        Running(origin, [JobMetadata("work", 0, 1, None, lease=9)]),
    ):
        with pytest.raises(penstock.InvalidArgument, match=r"the step 'mail' did run, but .* cannot be packed"):
            penstock.current_job().step("mail", object)
        with pytest.raises(penstock.LeaseLost, match="does not hold job"):
            penstock.current_job().save(1)
        job.cancel()
        with pytest.raises(penstock.LeaseLost, match="job work/0 was cancelled"):
            penstock.current_job().save(1)


@pytest.mark.slow
def test_the_results_of_parents_wait_for_the_broker(broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    parent = fetch.submit(broker.connect())
    broker.run_tasks("work", fetch)
    child = JobMetadata("work", 1, 1, {AFTER: [["work", 0, 1]], PARENT_QUEUES: [["work", parent._ref.incarnation]]})
    with (
        closing(JobOrigin(tuple(broker.endpoints))) as origin,
        Running(origin, [child]),
        ThreadPoolExecutor() as threads,
    ):
        broker.crash()
        results = threads.submit(penstock.current_job().parent_results, 0.001)
        try:
            wait_until(lambda: "waiting until the broker is back" in caplog.text, "the warning")
        finally:
            broker.restart()
        assert results.result(WAIT_S) == [7]

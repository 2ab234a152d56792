"""A task that has returned does not run again because its value cannot be stored."""

from dataclasses import dataclass

import pytest

import penstock
from penstock.compute.calls.results import encoder_of_calls
from penstock.compute.tasks.result_error import ResultError, result_error_in
from penstock.testing import Broker


@dataclass(repr=False)  # asyncio calls `repr` on the result of a coroutine.
class Order:
    number: int

    def __getattribute__(self, name):
        if name == "number":
            raise SystemExit("the session is closed")
        return super().__getattribute__(name)


@pytest.mark.slow
@pytest.mark.parametrize("value", [object, lambda: Order(1), lambda: "\ud800"])
@pytest.mark.parametrize("kind", ["plain", "async", "concurrent", "collective", "batch", "shares", "no list"])
def test_the_function_runs_once(kind, value):
    calls = []

    def plain() -> Order:
        calls.append(1)
        return value()

    async def coroutine() -> Order:
        return plain()

    function, options = {
        "plain": (plain, {}),
        "async": (coroutine, {}),
        "concurrent": (coroutine, {"concurrency": 2}),
        "collective": (lambda comm: plain(), {"ranks": 1}),
        "batch": (lambda jobs: [plain() for _ in jobs], {"batch": True}),
        "shares": (lambda comm, jobs: [plain() for _ in jobs], {"batch": True, "ranks": 1}),
        "no list": (lambda jobs: len([plain() for _ in jobs]), {"batch": True}),
    }[kind]
    task = penstock.task(queue="unsendable", name="order", **options)(function)
    with Broker() as broker:
        client = broker.connect()
        client.create_queue("unsendable")
        jobs = [task.submit(client) for _ in range(2)]
        broker.run_tasks("unsendable", task)
        assert (len(calls), [job.status() for job in jobs]) == (2, ["dead"] * 2)
        assert "the function did run" in jobs[0].describe().error["message"]


def test_a_result_that_cannot_be_pickled_stays_final_if_a_hook_replaces_the_error():
    def hook():
        try:
            encoder_of_calls(is_pickled=True).pack(each for each in ())
        except ResultError:
            raise penstock.RetryLater(1) from None

    with pytest.raises(penstock.RetryLater) as raised:
        hook()
    assert "did run" in str(result_error_in(raised.value))
    assert result_error_in(TypeError()) is None


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.mpi
def test_a_list_of_the_wrong_length_on_one_rank_ends_all_jobs_of_the_call(start, caplog):
    run = start([("too_long", {})] * 4, tasks="told_tasks").finish()
    assert {(how, error["type"]) for how, error in run.outcomes.values()} == {("rejected", "ResultError")}
    assert "smaller batches" not in caplog.text

"""No coroutine of a job is dropped or left behind silently. `asyncio.run` for each attempt is the control."""

import asyncio

import pytest

import penstock
from penstock.compute.tasks import leftovers
from penstock.testing import Ran

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("in_loop", [False, True])
def test_a_failed_job_cancels_its_unfinished_steps(broker, capsys, in_loop, monkeypatch):
    monkeypatch.setattr(leftovers, "FINISH_S", 0.01)
    events = []

    async def mail(started, attempt):
        started.set()
        try:
            await asyncio.sleep(3600 if attempt == 1 else 0)
            events.append("sent")
        finally:
            events.append(f"end {attempt}")

    async def book(started, attempt):
        await started.wait()
        return 1 / (attempt - 1)

    @penstock.task(queue="orders")
    async def order():
        job, started = penstock.current_job(), asyncio.Event()
        await asyncio.gather(job.step("mail", mail, started, job.attempt), job.step("book", book, started, job.attempt))

    order.enqueue()
    if in_loop:
        asyncio.run(broker.arun_tasks("orders", order, until_empty=True))
    else:
        broker.run_tasks("orders", order, until_empty=True)
    assert events == ["end 1", "sent", "end 2"]
    printed = capsys.readouterr().err
    assert "unfinished" not in printed
    assert "has cancelled 1 of its steps" in printed


def test_a_short_step_finishes_and_is_saved_although_its_job_has_failed(broker):
    events = []

    async def transfer(has_failed):
        events.append("debit")
        await has_failed.wait()
        await asyncio.sleep(0.01)
        events.append("credit")

    async def notify(has_failed, failures):
        has_failed.set()
        return 1 / failures

    @penstock.task(queue="orders")
    async def order():
        job, event = penstock.current_job(), asyncio.Event()
        await asyncio.gather(job.step("transfer", transfer, event), job.step("notify", notify, event, job.failures))

    order.enqueue()
    assert broker.run_tasks("orders", order, until_empty=True) == Ran(done=1, failed=1)
    assert events == ["debit", "credit"]


def test_another_leftover_is_named_once_and_goes_on(broker, capsys, monkeypatch):
    monkeypatch.setattr(leftovers, "_warned", set())
    started = []

    async def notify():
        await asyncio.sleep(3600)

    @penstock.task(queue="orders")
    async def order():
        asyncio.create_task(asyncio.sleep(3600)).cancel()
        assert not any(each.done() for each in started)
        started.append(asyncio.create_task(notify()))

    order.enqueue()
    order.enqueue()
    assert broker.run_tasks("orders", order).done == 2
    (line,) = [each for each in capsys.readouterr().err.splitlines() if "unfinished" in each]
    assert "notify" in line


def test_a_step_that_returns_a_coroutine_says_what_to_write(broker):
    @penstock.task(queue="orders")
    async def order():
        await penstock.current_job().step("wait", lambda: asyncio.sleep(0))

    job = order.enqueue()
    broker.run_tasks("orders", order)
    with pytest.raises(penstock.JobFailed, match=r"has not run.*async def"):
        job.result(timeout=0)

"""No coroutine of a job is dropped or left behind silently. `asyncio.run` for each attempt is the control."""

import asyncio

import pytest

import penstock
from penstock.compute.tasks import leftovers


@pytest.mark.parametrize("in_loop", [False, True])
def test_a_failed_job_cancels_its_unfinished_steps(broker, capsys, in_loop):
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
    assert "unfinished" not in capsys.readouterr().err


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

"""Deals with the coroutines that a job leaves behind in its worker's event loop, where later jobs would wake them."""

import asyncio
import inspect
import sys
from collections.abc import Collection, Coroutine
from contextvars import copy_context
from typing import Any, Final

FINISH_S: Final = 5  # The time for which a failed job waits for its running steps.
CLEANUP_S: Final = 1  # The time that the `finally` blocks of cancelled steps get.
LEFTOVER_WARNING: Final = (
    "penstock: a job has left the coroutine {} unfinished, which goes on only while later jobs run; unless it serves a "
    "shared connection, await it, or start it in an asyncio.TaskGroup\n"
)
CANCELLED_STEPS_WARNING: Final = (
    "penstock: the job has failed, and has cancelled {} of its steps that were still running after {} seconds\n"
)


_warned: set[str] = set()


async def end_steps(steps: Collection[asyncio.Task[Any]], may_finish: bool) -> None:
    """End the running steps of a failed job, because its next attempt would repeat them.

    A step that is cut in two may leave its work half done, and is not saved. So with `may_finish`, the steps get
    FINISH_S before they are cancelled.
    """
    try:
        if may_finish:
            _, unfinished = await asyncio.wait(steps, timeout=FINISH_S)
            if unfinished:
                sys.stderr.write(CANCELLED_STEPS_WARNING.format(len(unfinished), FINISH_S))
    finally:
        if cancelled := [step for step in steps if step.cancel()]:
            await asyncio.wait(cancelled, timeout=CLEANUP_S)


def run_job[T](runner: asyncio.Runner, job: Coroutine[Any, Any, T]) -> T:
    """Run a job alone in the loop, and return its result. Warn once of each coroutine that it leaves unfinished.

    These coroutines are not cancelled, because they may serve connections that later jobs share.
    """
    loop = runner.get_loop()
    earlier_tasks = asyncio.all_tasks(loop)
    try:
        return runner.run(job, context=copy_context())
    finally:
        for task in asyncio.all_tasks(loop) - earlier_tasks:
            coroutine = task.get_coro()
            if inspect.iscoroutine(coroutine) and not task.cancelling() and coroutine.__qualname__ not in _warned:
                _warned.add(coroutine.__qualname__)
                sys.stderr.write(LEFTOVER_WARNING.format(coroutine.__qualname__))

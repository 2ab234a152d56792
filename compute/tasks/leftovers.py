"""Deals with the coroutines that a job leaves behind in its worker's event loop, where later jobs would wake them."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Coroutine, Iterable
from contextvars import copy_context
from typing import Any, Final, TypeVar

CLEANUP_S: Final = 1  # The time that the `finally` blocks of cancelled steps get.
LEFT: Final = (
    "penstock: a job has left the coroutine {} unfinished, which goes on only while later jobs run; unless it serves a "
    "shared connection, await it, or start it in an asyncio.TaskGroup\n"
)

T = TypeVar("T")

_warned: set[str] = set()


async def cancel_steps(steps: Iterable[asyncio.Task[Any]]) -> None:
    """Cancel the unfinished steps of a failed job, because its next attempt repeats them."""
    if cancelled := [each for each in steps if each.cancel()]:
        await asyncio.wait(cancelled, timeout=CLEANUP_S)


def run_job(runner: asyncio.Runner, job: Coroutine[Any, Any, T]) -> T:
    """Run a job alone in the loop, and warn once of each leftover. Cancelling those would end shared connections."""
    loop = runner.get_loop()
    before = asyncio.all_tasks(loop)
    try:
        return runner.run(job, context=copy_context())
    finally:
        for task in asyncio.all_tasks(loop) - before:
            coroutine = task.get_coro()
            if inspect.iscoroutine(coroutine) and not task.cancelling() and coroutine.__qualname__ not in _warned:
                _warned.add(coroutine.__qualname__)
                sys.stderr.write(LEFT.format(coroutine.__qualname__))

"""Concurrent tasks that the tests of the pool run."""

import asyncio
import os
import threading
import time

from penstock.compute.tasks.current_job import current_job
from penstock.compute.tasks.task import task

QUEUE = "work"
running = 0


@task(queue=QUEUE, name="fetch", concurrency=50, time_limit=1)
async def fetch(seconds: float, exit_code: int | None = None) -> int:
    """Returns how many of these jobs ran in this process when it began."""
    global running
    running += 1
    count = running
    try:
        if exit_code is not None:
            os._exit(exit_code)
        await asyncio.sleep(seconds)
    finally:
        running -= 1
    return count


@task(queue=QUEUE, name="blocks", concurrency=50, time_limit=0.3)
async def blocks(seconds: float) -> float:
    time.sleep(seconds)
    return seconds


@task(queue=QUEUE, name="polls", concurrency=50)
async def polls() -> None:
    """Runs until it is cancelled."""
    current_job().progress(0.5, "polls")
    await asyncio.sleep(60)


meeting = threading.Barrier(8)


@task(queue=QUEUE, name="meet", concurrency=8)
def meet() -> str:
    """Ends when all eight threads have come."""
    current_job().progress(0.5, "waits")
    meeting.wait(20)
    return current_job().id


@task(queue=QUEUE, name="hang", concurrency=8, time_limit=0.5)
def hang(seconds: float) -> float:
    time.sleep(seconds)
    return seconds


@task(queue=QUEUE, name="add")
def add(a: int, b: int) -> int:
    return a + b

"""Runs the coroutine of a Django task in its worker's event loop, so that connections to services outlive the job."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable
from typing import Any

from asgiref.sync import SyncToAsync, async_to_sync

from ...compute.tasks.current_job import cancellable


def run_in(loop: asyncio.AbstractEventLoop, awaitable: Awaitable[Any]) -> Any:
    """Return the value of an awaitable. Its `sync_to_async` calls, and so its queries, run in the calling thread."""
    over = threading.Event()
    thread = None if loop.is_running() else threading.Thread(target=_drive, args=[loop, over], daemon=True)
    # `async_to_sync` uses the loop that has called this thread, and otherwise creates a loop for this call alone.
    caller, before = SyncToAsync.threadlocal, {**vars(SyncToAsync.threadlocal)}
    caller.main_event_loop, caller.main_event_loop_pid = loop, os.getpid()
    if thread is not None:
        loop.call_soon((started := threading.Event()).set)
        thread.start()
        started.wait()
    try:
        return async_to_sync(cancellable)(awaitable)
    finally:
        vars(caller).clear()
        vars(caller).update(before)
        if thread is not None:
            loop.call_soon_threadsafe(over.set)
            loop.call_soon_threadsafe(loop.stop)
            thread.join()


def _drive(loop: asyncio.AbstractEventLoop, over: threading.Event) -> None:
    while not over.is_set():  # A task may stop the loop itself, or raise SystemExit through it.
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt):
            continue  # The task keeps its exception, which its awaiter gets.

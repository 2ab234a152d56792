"""Tracks the subprocesses and threads that a coroutine's attempt starts, because cancelling it does not stop them."""

from __future__ import annotations

import gc
import os
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, wraps
from typing import Any, Final
from weakref import WeakSet

from ..process.process_table import GONE, kill_family

_OWN_THREADS: Final = ("penstock", "asyncio-waitpid")  # These threads do none of a job's work.


class AttemptWork:
    """What one attempt has started. Create it in the attempt's asyncio task."""

    def __init__(self) -> None:
        self._processes: list[subprocess.Popen[Any]] = []
        self.killed = WeakSet[subprocess.Popen[Any]]()
        self._threads: list[threading.Thread] = []
        self._calls: set[Future[Any]] = set()  # The unfinished calls in thread pools, as from `asyncio.to_thread`.
        _watch()
        _current.set(self)

    @property
    def has_threads(self) -> bool:
        return bool(self._calls) or any(thread.is_alive() for thread in self._threads)

    @property
    def has_dead_handles(self) -> bool:
        """Whether anything still refers to a killed subprocess, as a global does that other jobs use too."""
        if self.killed:
            gc.collect()
        return bool(self.killed)

    def kill_subprocesses(self) -> None:
        """Kill the subprocesses and their descendants, except for those that are in a session of their own."""
        while self._processes:
            process = self._processes.pop()
            with suppress(*GONE):
                if process.returncode is None and os.getsid(process.pid) == os.getsid(0):
                    kill_family(process.pid)
                    self.killed.add(process)


_current: ContextVar[AttemptWork | None] = ContextVar("penstock-attempt-work", default=None)


def _call_for(work: AttemptWork | None, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    token = _current.set(work)
    try:
        return function(*args, **kwargs)
    finally:
        _current.reset(token)


@cache
def _watch() -> None:
    """Wrap the methods that start work. Audit events cannot replace that, since they name no process or thread."""
    create, start = subprocess.Popen.__init__, threading.Thread.start
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @wraps(create)
    def create_process(self: subprocess.Popen[Any], /, *args: Any, **kwargs: Any) -> None:
        create(self, *args, **kwargs)
        if (work := _current.get()) is not None:
            work._processes = [*(each for each in work._processes if each.returncode is None), self]

    @wraps(start)
    def start_thread(self: threading.Thread) -> None:
        start(self)
        if (work := _current.get()) is not None and not self.name.startswith(_OWN_THREADS):
            work._threads = [*(each for each in work._threads if each.is_alive()), self]

    @wraps(submit)
    def submit_call(self: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        if (work := _current.get()) is None:
            return submit(self, function, *args, **kwargs)
        # The pool's threads serve all attempts, so only the call belongs to this one.
        future = _call_for(None, submit, self, _call_for, work, function, *args, **kwargs)
        work._calls.add(future)
        future.add_done_callback(work._calls.discard)
        return future

    setattr(subprocess.Popen, "__init__", create_process)  # noqa: B010
    setattr(threading.Thread, "start", start_thread)  # noqa: B010
    setattr(ThreadPoolExecutor, "submit", submit_call)  # noqa: B010

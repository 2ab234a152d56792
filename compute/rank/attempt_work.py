"""Tracks the subprocesses and threads that a coroutine's attempt starts, because cancelling it does not stop them.

The workers of a thread pool or a process pool may serve all attempts, so only a call in them belongs to one attempt.
"""

import gc
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, wraps
from multiprocessing.process import BaseProcess
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet, ref

from ..process.process_table import GONE, kill_family, started_ticks
from ..process.worker_exit import EXECUTOR_MODULES

_OWN_THREADS: Final = ("penstock", "asyncio-waitpid")  # These threads do none of a job's work.
# A process whose target is in one of these modules may serve other jobs too.
_SHARED_TARGETS: Final = (*EXECUTOR_MODULES, "multiprocessing.pool", "multiprocessing.managers")


class AttemptWork:
    """What one attempt has started. Create it in the attempt's asyncio task."""

    def __init__(self) -> None:
        """Start tracking the work that is started in the current context."""
        self._processes: list[subprocess.Popen[Any]] = []
        # The pid and start time of each `multiprocessing` process. Polling one would disturb a thread that joins it.
        self._children = WeakKeyDictionary[BaseProcess, tuple[int, int]]()
        self.killed = WeakSet[subprocess.Popen[Any] | BaseProcess]()  # The handles of the killed subprocesses.
        self._threads: list[threading.Thread] = []
        self._calls: set[Future[Any]] = set()  # The unfinished calls in executors, as from `asyncio.to_thread`.
        self._results = set[ref[Any]]()  # The results from a `multiprocessing.Pool`, which keeps the unfinished ones.
        _install_wrappers()
        _current.set(self)

    @property
    def is_running(self) -> bool:
        """Whether a thread or a call in a pool is unfinished. Neither can be stopped on its own."""
        if self._calls or any(thread.is_alive() for thread in self._threads):
            return True
        return any(_is_pending(reference()) for reference in [*self._results])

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
            if process.returncode is None:
                self._kill(process, process.pid)
        while self._children:
            child, (pid, ticks) = self._children.popitem()
            if started_ticks(pid) == ticks:  # Otherwise the child has exited, and its pid may have been reused.
                self._kill(child, pid)
        for handle in self.killed:
            if isinstance(handle, BaseProcess):
                with suppress(ValueError):  # The task has closed the handle.
                    handle.is_alive()  # `multiprocessing` keeps the handle until it has seen the exit.

    def _kill(self, handle: subprocess.Popen[Any] | BaseProcess, pid: int) -> None:
        with suppress(*GONE):
            if os.getsid(pid) == os.getsid(0):
                kill_family(pid)
                self.killed.add(handle)


_current: ContextVar[AttemptWork | None] = ContextVar("penstock-attempt-work", default=None)


def _call_for(work: AttemptWork | None, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    token = _current.set(work)
    try:
        return function(*args, **kwargs)
    finally:
        _current.reset(token)


@cache
def _install_wrappers() -> None:
    """Wrap the methods that start subprocesses, threads and calls in pools, so that the current attempt tracks them.

    Audit events cannot replace the wrappers, since they name no process or thread.
    """
    original_init = subprocess.Popen.__init__
    original_thread_start = threading.Thread.start
    original_process_start = BaseProcess.start

    @wraps(original_init)
    def create_process(self: subprocess.Popen[Any], /, *args: Any, **kwargs: Any) -> None:
        """Create the subprocess, add it to the current attempt, and forget the subprocesses that have exited."""
        original_init(self, *args, **kwargs)
        if (work := _current.get()) is not None:
            work._processes = [*(process for process in work._processes if process.returncode is None), self]

    @wraps(original_thread_start)
    def start_thread(self: threading.Thread) -> None:
        """Start the thread, add it to the current attempt, and forget the threads that have finished."""
        original_thread_start(self)
        if (work := _current.get()) is not None and not self.name.startswith(_OWN_THREADS):
            work._threads = [*(thread for thread in work._threads if thread.is_alive()), self]

    @wraps(original_process_start)
    def start_child(self: BaseProcess) -> None:
        """Start a `multiprocessing` process, and add it to the current attempt unless it may serve other jobs too."""
        is_shared = getattr(getattr(self, "_target", None), "__module__", None) in _SHARED_TARGETS
        original_process_start(self)
        if is_shared:
            _watch_process_pools()
        elif (work := _current.get()) is not None and self.pid and (ticks := started_ticks(self.pid)) is not None:
            work._children[self] = self.pid, ticks

    setattr(subprocess.Popen, "__init__", create_process)  # noqa: B010
    setattr(threading.Thread, "start", start_thread)  # noqa: B010
    setattr(BaseProcess, "start", start_child)  # noqa: B010
    _watch_calls(ThreadPoolExecutor)
    _watch_process_pools()


def _watch_process_pools() -> None:
    """Watch the kinds of process pools that have been imported so far.

    This misses a call that is just starting the first pool of its kind, but that pool's thread then counts instead.
    """
    for name in EXECUTOR_MODULES:
        if executor := getattr(sys.modules.get(name), "ProcessPoolExecutor", None):
            _watch_calls(executor)
    for name in ("ApplyResult", "IMapIterator"):
        if result := getattr(sys.modules.get("multiprocessing.pool"), name, None):
            _watch_results(result)


@cache
def _watch_calls(executor_class: Any) -> None:
    """Wrap the `submit` method of an executor class, so that the current attempt tracks its unfinished calls."""
    submit = executor_class.submit

    @wraps(submit)
    def submit_call(self: object, /, *args: Any, **kwargs: Any) -> Any:
        if (work := _current.get()) is None:
            return submit(self, *args, **kwargs)
        if _shares_objects(self):
            # Run the call as part of the attempt, so that what the call starts is tracked too.
            args = _call_for, work, *args
        # `submit` may start a worker of the pool, which belongs to no attempt.
        future = _call_for(None, submit, self, *args, **kwargs)
        work._calls.add(future)
        future.add_done_callback(work._calls.discard)
        return future

    executor_class.submit = submit_call


def _shares_objects(executor: object) -> bool:
    """Return whether an executor runs its calls in this interpreter, and so does not pickle them."""
    isolated = getattr(sys.modules.get("concurrent.futures.interpreter"), "InterpreterPoolExecutor", ())
    return isinstance(executor, ThreadPoolExecutor) and not isinstance(executor, isolated)


@cache
def _watch_results(result_class: Any) -> None:
    """Wrap a result class of `multiprocessing.Pool`, so that the current attempt tracks each new result."""
    create = result_class.__init__

    @wraps(create)
    def create_result(self: object, /, *args: Any, **kwargs: Any) -> None:
        create(self, *args, **kwargs)
        if (work := _current.get()) is not None:
            work._results.add(ref(self, work._results.discard))

    result_class.__init__ = create_result


def _is_pending(result: Any) -> bool:
    """Return whether a `multiprocessing.Pool` is still working on this result."""
    pool = getattr(result, "_pool", None)
    return pool is not None and pool._state != "TERMINATE" and result._job in pool._cache

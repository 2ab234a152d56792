"""Does at the end of an MPI job what the end of its processes would do under mpiexec.

Existing programs rely on Python to wait for their threads, run their exit handlers and close their files. They also
redirect their output and their logging without ever undoing that.
"""

import atexit
import logging
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from ...sources.modules import is_own
from .printing import flush_output
from .unflushed import OpenFiles

log = logging.getLogger("penstock")

THREADS_S = 10.0  # The wait for threads is limited, because a task may start one that serves all later jobs.
POLL_S = 0.005
_FINALIZERS: dict[Any, Any] = vars(weakref.finalize)["_registry"]
_LOG_HANDLERS: list[Any] = vars(logging)["_handlerList"]  # The logging module keeps a weak reference to each handler.


class ProgramEnd:
    """Create only one in a process, before the tasks are imported.

    `is_spoiled` becomes true when a job has changed something that cannot be undone for the next job.
    """

    def __init__(self) -> None:
        self.is_spoiled = False
        self._files = OpenFiles()
        self._handlers: list[partial[Any]] | None = None  # The exit handlers of the running job.
        self._wrappers: list[object] = []  # These streams would close stdout or stderr if they were collected.
        self._register = atexit.register
        self._unregister = atexit.unregister
        vars(atexit).update(register=self._add_handler, unregister=self._remove_handler)

    @contextmanager
    def running(self, limit_s: float) -> Iterator[None]:
        """Run a job with the time limit `limit_s` in the block, and then clean up as if its process had exited.

        That means waiting for its threads, running its exit handlers, flushing its output, and restoring the standard
        streams and `sys.argv`. Set `is_spoiled` if something cannot be undone. The block of the job's hooks may enclose
        this block.
        """
        # Remember the state before the job, and collect its exit handlers in `handlers`.
        streams = (sys.stdin, sys.stdout, sys.stderr)
        arguments = sys.argv[:]
        stream_identities = _identify_streams()
        threads = threading.enumerate()
        half_limit_deadline_s = time.monotonic() + limit_s / 2
        handlers: list[partial[Any]] = []
        outer_handlers = self._handlers
        self._handlers = handlers
        log_handlers = _LOG_HANDLERS[:]
        finalizers = {*_FINALIZERS}

        try:
            yield
            # Wait for at most THREADS_S, and not beyond half of the job's time limit.
            _wait_for_threads(threads, min(half_limit_deadline_s, time.monotonic() + THREADS_S))
        finally:
            self._handlers = outer_handlers
            # Run the exit handlers, newest first. The script's `weakref.finalize` callbacks count as handlers too.
            handlers += (partial(_call_handler, finalizer, (), {}) for finalizer in _finalizers_of_script(finalizers))
            # The handlers may tear down what a module has cached for later jobs.
            self.is_spoiled |= bool(handlers)
            try:
                while handlers:
                    handlers.pop()()
            finally:
                flush_output()
                # Keep the job's own wrappers of the standard streams alive, because collecting one would close its
                # descriptor.
                self._wrappers += (
                    stream
                    for stream in (sys.stdin, sys.stdout, sys.stderr)
                    if stream not in streams and _is_standard(stream)
                )
                sys.stdin, sys.stdout, sys.stderr = streams
                sys.argv = arguments

                # Redirected streams and new log handlers would affect the next job.
                self.is_spoiled |= bool(self._wrappers) or _identify_streams() != stream_identities
                for log_handler in _find_new_log_handlers(log_handlers):
                    self.is_spoiled = True
                    with suppress(ValueError):  # The job has closed the handler's file.
                        log_handler.flush()
                self._files.flush()

    def _add_handler(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        if self._handlers is None or _is_library(sys._getframe(1).f_globals):
            return self._register(function, *args, **kwargs)
        self._handlers.append(partial(_call_handler, function, args, kwargs))
        return function

    def _remove_handler(self, function: Callable[..., Any], /) -> None:
        self._unregister(function)
        if self._handlers:
            self._handlers[:] = [handler for handler in self._handlers if handler.args[0] != function]


def _call_handler(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    try:
        function(*args, **kwargs)
    except Exception:  # Python also only reports the exception of an exit handler.
        log.exception("an exit handler of the job has failed")


def _finalizers_of_script(old_finalizers: set[Any]) -> list[Any]:
    """Return the `weakref.finalize` objects that are new, run at exit, and call a function of `__main__`.

    Such a function keeps the script's objects alive. `old_finalizers` are those that existed before the job.
    """
    new_finalizers = [
        (finalizer, info) for finalizer, info in _FINALIZERS.copy().items() if finalizer not in old_finalizers
    ]
    return [
        finalizer
        for finalizer, info in new_finalizers
        if info.atexit and getattr(info.func, "__module__", "") == "__main__"
    ]


def _is_library(namespace: dict[str, Any]) -> bool:
    name = namespace.get("__name__", "")
    path = namespace.get("__file__") or ""
    return name != "__main__" and not is_own(name, path, "")


def _is_standard(stream: Any) -> bool:
    with suppress(AttributeError, OSError, ValueError):
        return bool(stream.fileno() <= 2)
    return False


def _find_new_log_handlers(old_references: list[Any]) -> list[logging.Handler]:
    """Return the log handlers that the job has created and attached to a logger.

    `old_references` has weak references to the earlier handlers. Null handlers and handlers for the standard streams
    are left out, because they would suit the next job too.
    """
    if not (new_handlers := {reference() for reference in _LOG_HANDLERS if reference not in old_references}):
        return []

    loggers = logging.root, *logging.root.manager.loggerDict.values()
    attached = new_handlers.intersection(handler for logger in loggers for handler in getattr(logger, "handlers", ()))
    return [
        handler
        for handler in attached
        if not isinstance(handler, logging.NullHandler) and not _is_standard(getattr(handler, "stream", None))
    ]


def _identify_streams() -> list[object]:
    """Return a value that changes if a standard stream is closed or leads somewhere else."""
    identities: list[object] = []
    with suppress(AttributeError, OSError, ValueError):  # A closed stream makes the list shorter.
        identities += (os.fstat(stream.fileno())[1:3] for stream in (sys.stdout, sys.stderr, sys.stdin))
    return identities


def _wait_for_threads(old_threads: list[threading.Thread], deadline_s: float) -> None:
    """Wait until the non-daemon threads that the job has started are finished or idle. Warn at `deadline_s`."""
    # A thread pool's worker looks idle just before it takes its next call, so all must look idle twice.
    was_idle = False
    while new_threads := [
        thread for thread in threading.enumerate() if not thread.daemon and thread not in old_threads
    ]:
        busy_names = [thread.name for thread in new_threads if _is_busy(thread)]
        if was_idle and not busy_names:
            return
        if busy_names and time.monotonic() > deadline_s:
            log.warning("the job is done, but its threads are still running (%s): join them", ", ".join(busy_names))
            return
        was_idle = not busy_names
        time.sleep(POLL_S)


def _is_busy(thread: threading.Thread) -> bool:
    """Return False for the threads of an executor that has nothing to do."""
    if hasattr(thread, "pending_work_items"):
        return bool(thread.pending_work_items)
    frame = sys._current_frames().get(thread.ident or 0)
    return frame is not None and frame.f_globals.get("__name__") != "concurrent.futures.thread"

"""Turns the outcomes of an executor's calls into their values and exceptions, at once or on request.

A large result is stored apart, and its outcome has only a *stub* that refers to it. A private broker keeps such results
in files, which are *durable* in a study. `classes` finds the program's own classes that a reused result refers to.
"""

import logging
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, BinaryIO

from ...capture.objects import bytecode, namesakes
from ...client.connection.connection import Connection
from ...client.connection.steps import Steps
from ...client.jobs.first_errors import FirstError
from ...client.jobs.outcomes import JobOutcome
from ...client.large.files import files_of
from ...client.large.stubs import open_pickle, read_inline, read_saved_inline
from ...client.types.job_errors import INITIALIZER_FAILED, SAVED_ERROR, is_crash, kind_of, rebuild_exception
from ...client.types.job_ids import parse_id
from ...common.errors import JobFailed, NoQuorum, PenstockError, SessionExpired, Timeout
from ...protocol import values
from ...protocol.large_values import MARK, MARK_OFFSET, is_stub
from ..client_access import warn_of_other_code
from .old_slots import load_result

log = logging.getLogger("penstock")

OPEN_FILES_MAX = 200  # the most results of a closed executor that are kept as open files


def make_broken_pool_error(cause: Exception) -> Exception:
    """Return the exception that `ProcessPoolExecutor` raises when it cannot run any call."""
    from concurrent.futures.process import BrokenProcessPool  # imported here because importing it is slow

    error = BrokenProcessPool(str(cause))
    error.__cause__ = cause
    return error


def make_process_lost_error(message: str, traceback: str = "", rank: int | None = None) -> JobFailed:
    """Return an exception that is both a `JobFailed` and a `BrokenProcessPool`."""
    from .crashes import ProcessLost

    return ProcessLost(message, traceback=traceback, rank=rank)


def _unpickle(classes: namesakes.Reached | None, load: Callable[..., Any], *arguments: Any) -> Any:
    """Return `load(*arguments)`, which unpickles an outcome, using `classes` to find the program's own classes.

    An exception such as SystemExit must not end the calling thread, so it is converted. Only Ctrl-C gets through.
    """
    token = namesakes.reached.set(classes)  # `namesakes.using` is too slow to use for every result.
    try:
        return load(*arguments)
    except BaseException as error:
        is_ctrl_c = isinstance(error, KeyboardInterrupt) and threading.current_thread() is threading.main_thread()
        if isinstance(error, Exception) or is_ctrl_c:
            raise
        raise make_process_lost_error(f"unpickling the outcome of a call raised {error!r}") from error
    finally:
        namesakes.reached.reset(token)


def exception_of(outcome: JobOutcome, error: Exception, pickled: bool, classes: namesakes.Reached | None) -> Exception:
    """Return the exception that a future raises for an outcome with this `error`. Unpickling can raise anything."""
    raised = _rebuild_exception(outcome, error, pickled, classes)
    if outcome.data and kind_of(outcome.data) and (path := values.unpack(outcome.data).get("log")):
        raised.add_note(f"The output of the call, including its subprocesses and compiled code, is in {path}")
    return raised


def _rebuild_exception(
    outcome: JobOutcome, error: Exception, pickled: bool, classes: namesakes.Reached | None
) -> Exception:
    """Return the call's original exception, with `error` as its cause, if it can be rebuilt.

    Otherwise return a `BrokenProcessPool` for a failed initializer or a crash, and `error` itself in all other cases.
    """
    raised: Exception | None = _unpickle(classes, rebuild_exception, outcome.data, bytecode.loads if pickled else None)
    if raised is not None:
        raised.__cause__ = error
        return raised
    if kind_of(outcome.data) == INITIALIZER_FAILED:
        return make_broken_pool_error(error)
    if isinstance(error, JobFailed) and is_crash(outcome.data, outcome.reason):
        return make_process_lost_error(error.message, error.traceback, error.rank)
    return error


class Unloaded:
    """A result that is loaded only on request, because usually only a later call needs it."""

    __slots__ = ("__weakref__", "_error", "_lock", "_value", "load")

    def __init__(self, load: Callable[[], Any]) -> None:
        self.load: Callable[[], Any] | None = load
        self._lock = threading.RLock()
        self._value: Any = None
        self._error: Exception | None = None

    def error(self) -> Exception | None:
        """Load the result, and return the exception that this has raised, if any."""
        with self._lock:
            if self.load is not None:
                try:
                    self._value = self.load()
                except Exception as error:  # Unpickling can raise anything.
                    self._error = error
                self.load = None
        return self._error

    def value(self) -> Any:
        if (error := self.error()) is not None:
            raise error
        return self._value


class ResultLoader:
    """Loads the results of the calls in one queue. Thread-safe."""

    def __init__(self, connection: Connection, queue: str) -> None:
        self._connection = connection
        self._queue = queue
        self._late_connection: Connection | None = None
        # The results that are not loaded, and that disappear with a private broker.
        self._in_broker: weakref.WeakKeyDictionary[Unloaded, tuple[Any, ...]] = weakref.WeakKeyDictionary()

    def exception_of_stage(self, first_error: FirstError, pickled: bool) -> Exception:
        """Return the exception of the call that has failed first in a pipeline."""
        outcome = JobOutcome(*parse_id(first_error.id), first_error.status, first_error.data, first_error.reason)
        assert outcome.error is not None
        error = exception_of(self.with_whole_error(outcome, pickled), outcome.error, pickled, None)
        error.add_note(f"This exception comes from {first_error.name}, whose result the call needs.")
        return error

    def value_of(self, outcome: JobOutcome, pickled: bool, classes: namesakes.Reached | None) -> Any:
        """Return the value of a job that is done. `classes` is set if the outcome comes from another call."""
        # A small result is in the outcome itself. A large one is stored separately, and the outcome has only a stub,
        # which is recognized by MARK.
        if outcome.data is None or not outcome.data.startswith(MARK, MARK_OFFSET):
            if pickled:
                return _unpickle(classes, load_result, outcome.value)
            return outcome.value

        stub = outcome.data
        # Work on a copy, because the stub is replaced with the downloaded data.
        outcome = copy(outcome)
        if not pickled:
            outcome.data = self._download(partial(read_inline, self._queue, outcome.offset, stub))
            return outcome.value

        # A large pickle is read as a file, after the same check of the code's version that reading a small value makes.
        warn_of_other_code(outcome)
        files = files_of(self._connection)
        is_old = classes is not None
        with open_pickle(self._download, files, self._queue, outcome.offset, stub, is_old) as file:
            return _unpickle(classes, load_result, file)

    def with_whole_error(self, outcome: JobOutcome, pickled: bool) -> JobOutcome:
        """Return a dead job's outcome with the whole pickle of its exception, which the job saves if it is large."""
        marker = SAVED_ERROR.encode()  # If the whole pickle was saved, the pickle in the outcome ends with this.
        if not (pickled and outcome.data and marker in outcome.data):
            return outcome
        error = values.unpack(outcome.data)
        if not bytes(error.get("pickle") or b"").endswith(marker):
            return outcome

        saved = self._download(partial(read_saved_inline, outcome.queue, outcome.offset, SAVED_ERROR))
        outcome = copy(outcome)
        if saved:
            outcome.data = values.pack(error | {"pickle": values.unpack(saved)})
        return outcome

    def defer_loading(self, outcome: JobOutcome, pickled: bool, classes: namesakes.Reached | None) -> Unloaded:
        """Return the value of a job that is done, in a form that loads it on request."""
        value = Unloaded(partial(self.value_of, outcome, pickled, classes))
        files = files_of(self._connection)
        if files is not None and is_stub(outcome.data or b""):
            outlives_broker = pickled and files.is_durable
            if not outlives_broker:
                self._in_broker[value] = outcome, pickled, classes
        return value

    def detach(self) -> None:
        """Let the results that are not loaded outlive a private broker.

        Up to OPEN_FILES_MAX pickled results are kept as open files, which need no memory. All others are loaded now.
        """
        files = files_of(self._connection)
        for number, (value, (outcome, pickled, classes)) in enumerate([*self._in_broker.items()]):
            with suppress(PenstockError, OSError):  # The future then raises the error when it loads the result.
                if value.load is not None and pickled and number < OPEN_FILES_MAX:
                    file = open_pickle(self._download, files, self._queue, outcome.offset, outcome.data, is_old=False)
                    value.load = partial(_load_and_close, file, classes)
                    weakref.finalize(value, file.close)
                    continue
            value.error()  # This loads the result, and keeps any exception for later.

    def _download[T](self, steps: Callable[[], Steps[T]]) -> T:
        """Read a part of a large result. Keep trying during an outage, as for the outcomes themselves."""
        while True:
            try:
                if self._connection.dead is None:
                    return self._connection.run(steps())
                return self._run_after_close(steps())
            except (Timeout, NoQuorum, SessionExpired) as error:
                if not threading.main_thread().is_alive():
                    raise
                log.warning("a result of %r cannot be read: %s; trying again", self._queue, error)

    def _run_after_close[T](self, steps: Steps[T]) -> T:
        """Read from a shared broker with a new connection, because a future outlives its executor."""
        closed_connection = self._connection
        if closed_connection.session.files is not None:  # A private broker has ended with its executor.
            return self._connection.run(steps)
        if self._late_connection is None:
            self._late_connection = closed_connection.open_another()
            weakref.finalize(self, self._late_connection.close)
        return self._late_connection.run(steps)


def _load_and_close(file: BinaryIO, classes: namesakes.Reached | None) -> Any:
    file.seek(0)
    value = _unpickle(classes, load_result, file)
    file.close()
    return value

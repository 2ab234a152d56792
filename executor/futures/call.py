"""What the executor knows about one call, and how the outcome of its job resolves its future.

A call's *inputs* are the calls whose futures are among its arguments. It *joins* a job that was submitted for an equal
call, and calls that wait for the same job are *twins*. An *incarnation* tells a queue from an earlier queue with the
same name.
"""

import threading
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError, wait
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

from ...capture.objects import namesakes
from ...client.connection.connection import Connection
from ...client.jobs.inputs import Source
from ...client.jobs.outcomes import JobOutcome, Unpacker
from ...client.messages.receipt import Receipt
from ...common.errors import PenstockError
from ...common.warnings import warn_once
from ...protocol.job_status import JobStatus
from ...protocol.refusal_texts import CANCELLED
from ..client_access import first_error_of, incarnation_of, set_unpacker
from .loading import ResultLoader, exception_of

COPIED_BYTES = 1 << 10  # a future keeps a smaller result in its packed form too, in case it becomes an argument


class KnownJob(NamedTuple):
    """A stand-in for the receipt of a job that is already stored."""

    offset: int
    log_index: int
    incarnation: str | None = None

    def wait(self) -> int:
        return self.offset


class Unread:
    """Counts the results of a series of equal calls that the submitting thread has not read."""

    __slots__ = ("count", "group", "is_repeated", "length", "thread")

    def __init__(self, group: object, thread: int, is_repeated: bool) -> None:
        self.group = group
        self.thread = thread
        self.is_repeated = is_repeated
        self.count = self.length = 0


class Sample:
    """A call that may belong to a series of equal calls. `unread` is that series until the result has been read."""

    __slots__ = ("unread",)
    unread: Unread | None

    def mark_read(self) -> None:
        if (series := self.unread) is not None and series.thread == threading.get_ident():
            self.unread = None
            series.count -= 1


class Reader(Protocol):
    """What a call needs from the `FutureReader` of its queue, which documents these members."""

    queue: str
    connection: Connection
    loader: ResultLoader
    refusals: dict[str, Exception]

    def withdraw(self, calls: Iterable[Call], running: bool = False) -> int: ...
    def let_calls_save(self, only: Iterable[Call] | None = None) -> None: ...
    def is_leased(self, call: Call) -> bool: ...
    def keep_as_input(self, call: Call) -> bool: ...


class Call(Sample):
    """The executor's side of a `JobFuture`.

    A call refers to its future only until it has resolved that future. A result is therefore freed as soon as the
    program drops the future, without waiting for the garbage collector.
    """

    header: Any = None  # the headers of the job, unless this call has only joined it
    unpack: Unpacker | None = None
    classes: namesakes.Reached | None = None  # set if the outcome comes from another call
    ended: Counter[str] | None = None  # counts the final statuses of the calls of this function
    twin: Call | None = None  # the next call that waits for the same job
    code: Sequence[Collection[Any]] = ()  # what the call has sent, including the classes that its result may have
    versioned: Collection[Any] = ()  # see `Source`
    has_inputs = False  # true if the call takes the results of other calls
    is_joined = False  # true if the job belongs to another call, so that this call must not cancel it
    is_streamed = False  # true if the result is read only once, so that the broker need not keep it for long
    is_input = False  # true if a later call takes the result, which the program then loads only on request
    is_spent = False  # true if the broker may delete the result as soon as the future has it
    is_of_map = False  # true if the program never sees the future, so that it cannot become an argument
    is_read = False  # true once the program has the result, and may change it
    is_withdrawn = False  # true once the program has tried to cancel the call
    _original: JobOutcome | None = None  # the outcome, if keeping it costs little memory

    def __init__(self, future: Future[Any], reader: Reader, receipt: Receipt | KnownJob, is_pickled: bool) -> None:
        self.reader = reader
        self.receipt = receipt
        self.unread = None
        self.is_pickled = is_pickled  # whether the caller has asked for a pickled result, so that it may be unpickled
        self._future: Future[Any] | None = future
        self._cancel_notified = threading.Lock()  # never released, so waiters are notified of a cancellation only once

    @property
    def incarnation(self) -> str:
        """The incarnation of the job's queue. The job must be stored."""
        receipt = self.receipt
        if isinstance(receipt, KnownJob):
            return receipt.incarnation or ""
        return incarnation_of(receipt) or ""

    def is_done(self) -> bool:
        return (future := self._future) is None or future.done()

    def is_stored(self) -> bool:
        """Wait for the broker's answer, and return whether it has accepted the job."""
        with suppress(PenstockError):
            self.receipt.wait()
        return self.receipt.offset is not None

    def with_twins(self) -> Iterator[Call]:
        call: Call | None = self
        while call is not None:
            yield call
            call = call.twin

    def source(self) -> Source:
        """Return where this call's result is, for a later call that takes it as an argument.

        Wait until the job is stored.

        The result includes the script's classes that the call has sent, because its pickled result may refer to them.
        """
        classes = [
            definition
            for definitions in self.code
            for definition in definitions
            if isinstance(definition, type) and _is_script_class(definition)
        ]
        reader = self.reader
        spans = [(self.receipt.wait(), 1)]  # A span is an offset and a number of jobs.
        return Source(
            reader.connection,
            reader.queue,
            spans,
            is_array=False,
            is_pickled=self.is_pickled,
            classes=classes,
            versioned=self.versioned,
            incarnation=self.incarnation,
        )

    def as_argument(self, future: Future[Any]) -> Any:
        """Return this call's future, and keep its result in the broker for a later call.

        If a temporary executor has deleted the result, return the value itself.
        """
        if self.reader.keep_as_input(self):
            return future

        wait([future])
        if future.cancelled() or future.exception() is not None:
            return future
        return self.get_original_result(future)

    def get_original_result(self, future: Future[Any]) -> Any:
        """Return the result as the call has returned it, or warn if only the copy that the program has read is left."""
        # The program may have changed a result that it has read, so decode the outcome again if it was kept.
        if self._original is not None and self.is_read:
            with suppress(PenstockError):  # A large result may have been deleted.
                return self.reader.loader.value_of(self._original, self.is_pickled, self.classes)

        # `result` marks the call as read, but this is not a read by the program, so the flag is restored below.
        was_read = self.is_read
        value = future.result()
        if was_read and type(value) not in (str, bytes):
            warn_once(
                "a call gets this program's copy of a future's result, with any changes, because the original is gone: "
                "pass future.result() to say that you want this"
            )
        self.is_read = was_read
        return value

    def settle(self, outcome: JobOutcome) -> None:
        """Resolve the future with the outcome of its job. An outcome that cannot be decoded fails only this future."""
        if self.ended is not None:
            self.ended[outcome.status] += 1

        # `first_error` describes the first of this call's inputs that did not succeed, if there is one.
        first_error = first_error_of(outcome) if self.has_inputs else None
        # If the executor has itself cancelled an input, for example for lack of nodes, raise the reason for that.
        refusals = self.reader.refusals
        if refusals and (cause := first_error_of(outcome)) and cause.id in refusals:
            self.fail(refusals[cause.id])
            return
        # The future is cancelled if its own job, or one of its inputs, was cancelled on request.
        is_cancelled = outcome.status == JobStatus.CANCELLED and outcome.reason == CANCELLED
        if is_cancelled or (first_error is not None and first_error.reason == CANCELLED):
            self.end_cancelled()
            return

        if self.unpack is not None:
            set_unpacker(outcome, self.unpack)
        # Keep the outcome in case the future becomes an argument later, if it is one already or the outcome is small.
        if not self.is_of_map and (self.is_input or len(outcome.data or b"") < COPIED_BYTES):
            self._original = outcome

        # Decode the value, the exception of the earlier call that has failed, or this call's own exception.
        loader = self.reader.loader
        is_pickled = self.is_pickled
        try:
            error: Exception | None = outcome.error
            if error is None:
                load = loader.defer_loading if self.is_input else loader.value_of
                value = load(outcome, is_pickled, self.classes)
            elif first_error is not None and first_error.status == JobStatus.DEAD:
                # The input's exception may be unpickled only if it comes from the same queue.
                may_unpickle = is_pickled and first_error.id.startswith(f"{outcome.queue}/")
                error = loader.exception_of_stage(first_error, may_unpickle)
            else:
                error = exception_of(loader.with_whole_error(outcome, is_pickled), error, is_pickled, self.classes)
        except Exception as exception:  # Unpickling can raise anything.
            self.fail(exception)
            return

        if error is None:
            self.succeed(value)
        else:
            self.fail(error)

    def succeed(self, value: Any) -> None:
        if (future := self._future) is not None:
            try:
                future.set_result(value)
            except InvalidStateError:  # The future was cancelled at the same moment.
                pass
            except PenstockError as error:  # A block could not submit its remaining calls.
                self.fail(error)
            self._future = None

    def fail(self, error: Exception) -> None:
        if (future := self._future) is not None:
            with suppress(InvalidStateError):
                future.set_exception(error)
            self._future = None

    def end_cancelled(self) -> None:
        """Cancel the future, and wake up `concurrent.futures.wait`. The job itself is not cancelled here."""
        if (future := self._future) is not None:
            if Future.cancel(future) and self._cancel_notified.acquire(blocking=False):
                future.set_running_or_notify_cancel()
            self._future = None

    def on_fork(self, error: Exception) -> None:
        """Fail the future in the child of a fork. A thread of the parent may have held the future's lock."""
        if self._future is not None:
            self._future._condition = threading.Condition()  # noqa: SLF001  # The standard library has no other way.
        self.fail(error)


def _is_script_class(cls: type) -> bool:
    return cls.__module__ == "__main__" or "<locals>" in cls.__qualname__

"""The futures that an executor returns, and a cheaper stand-in for results that were reused.

With reuse, equal calls run separately as long as the result of an earlier one is *unread*, as `reuse/samples.py`
explains. That is why these classes call `mark_read`.
"""

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, ClassVar

from ...capture.objects import namesakes
from ...client.connection.queue_ref import QueueRef
from ...client.jobs.inputs import Handle, Source
from ...client.jobs.outcomes import JobOutcome, Unpacker
from ...client.messages.receipt import Receipt
from ...common.moved import keep_stored_names
from .call import Call, KnownJob, Reader, Sample
from .light_future import LightFuture
from .loading import Unloaded


class JobFuture(Handle, LightFuture):
    """A `concurrent.futures.Future` for the result of a job. `Executor.submit` returns one.

    It works with `concurrent.futures.wait` and `concurrent.futures.as_completed`, and it can be an argument of another
    call.

    That call gets the stored result, without any changes that you have made to your copy.
    """

    _call_class: ClassVar[type[Call]] = Call

    def __init__(self, reader: Reader, receipt: Receipt | KnownJob, pickled: bool = False) -> None:
        super().__init__()
        self._call = self._call_class(self, reader, receipt, pickled)

    @property
    def job_id(self) -> str:
        """The id of the job, `QUEUE/OFFSET`.

        Reading this property waits until the job is stored. If the broker refused the job, it raises the broker's
        error.
        """
        return f"{self._call.reader.queue}/{self._call.receipt.wait()}"

    def result(self, timeout: float | None = None) -> Any:
        """Wait for the call, and return its result or raise its exception, as `concurrent.futures.Future` does."""
        try:
            value = super().result(timeout)
            self._call.is_read = True
            return value.value() if type(value) is Unloaded else value
        finally:
            del self  # The exception's traceback would otherwise keep this future alive.

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait for the call, and return the exception that `result` raises, or `None`."""
        error = super().exception(timeout)
        if error is None and type(self._result) is Unloaded:  # Loading the result may still fail.
            return self._result.error()
        return error

    def __repr__(self) -> str:
        job = "" if self._call.receipt.offset is None else f" {self._call.reader.queue}/{self._call.receipt.offset}"
        if self.cancelled():
            state = "cancelled"
        elif self._exception is not None:
            state = f"raised {type(self._exception).__name__}"
        elif self.done():
            state = "done"
        else:
            state = "pending"
        return f"<JobFuture{job} {state}>"

    def _source(self) -> Source:
        return self._call.source()

    def cancel(self) -> bool:
        """Cancel the call, and return whether it is cancelled. This fails once a pool has leased the job.

        A pool leases about 0.2 seconds of work in advance. To stop a leased or running call, use
        `client.job(future.job_id).cancel()`.
        """
        if not self.done() and self._call.reader.withdraw([self._call]):
            self._call.end_cancelled()
            self._call.mark_read()
        return self.cancelled()

    def running(self) -> bool:
        """Ask the broker whether a pool has leased the job, and return the answer."""
        return not self.done() and self._call.reader.is_leased(self._call)

    def settle(self, outcome: JobOutcome) -> None:
        """Resolve the future with the outcome of its job. Applications do not need this."""
        self._call.settle(outcome)

    def fail(self, error: Exception) -> None:
        """Resolve the future with an exception. Applications do not need this."""
        self._call.fail(error)


class AdoptedFuture(JobFuture):
    """The future of a call that may be reused. It notes when its outcome is read."""

    def result(self, timeout: float | None = None) -> Any:
        try:
            return super().result(timeout)
        finally:
            if self._call.unread is not None and self.done():
                self._call.mark_read()
            del self  # The exception's traceback would otherwise keep this future alive.

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if (error := super().exception(timeout)) is not None:
            self._call.mark_read()
        return error

    def add_done_callback(self, fn: Callable[[Future[Any]], object]) -> None:
        # The moment at which a callback reads the result differs between runs, so it never counts.
        self._call.unread = None
        super().add_done_callback(fn)


def call_of(future: JobFuture) -> Call:
    """Return the executor's side of a future. It is no attribute, because every attribute would be a public name."""
    return future._call  # noqa: SLF001


class StoredResult(Sample):
    """A stand-in for the future of a call whose result was reused. It is several times cheaper than a future."""

    __slots__ = ("_classes", "_outcome", "_pickled", "_reader", "_ref", "_unpack")

    def __init__(
        self, reader: Reader, ref: QueueRef, outcome: JobOutcome, pickled: bool, unpack: Unpacker | None
    ) -> None:
        """Keep a reused `outcome` from the queue `ref`, with what is needed to decode it later."""
        self._reader = reader
        self._ref = ref
        self._outcome = outcome
        self._pickled = pickled
        self._unpack = unpack
        # This finds the program's classes that the pickled result refers to.
        self._classes = namesakes.reached.get()
        self.unread = None

    @property
    def receipt(self) -> KnownJob:
        return KnownJob(self._outcome.offset, 0, self._ref.incarnation)

    def result(self, timeout: float | None = None) -> Any:
        self.mark_read()
        return self._reader.loader.value_of(self._outcome, self._pickled, self._classes)

    def future(self) -> JobFuture:
        """Return a real future that has this result."""
        future = AdoptedFuture(self._reader, self.receipt, self._pickled)
        call = call_of(future)
        call.unpack = self._unpack
        call.classes = self._classes
        # The future takes over the duty of noting when the result is read.
        call.unread = self.unread
        self.unread = None
        call.is_input = True  # Load the result only on request. Often only the last stage of a pipeline is read.
        call.settle(self._outcome)
        return future


type Begun = deque[JobFuture | StoredResult]  # the calls of a `map` whose results have not been read


def as_call(begun: JobFuture | StoredResult) -> Call | StoredResult:
    return begun if isinstance(begun, StoredResult) else call_of(begun)


def as_future(call: JobFuture | StoredResult) -> JobFuture:
    return call.future() if isinstance(call, StoredResult) else call


keep_stored_names(__name__)

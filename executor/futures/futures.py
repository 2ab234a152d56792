"""`concurrent.futures` futures for jobs, and the thread that resolves all futures of one queue.

A `FutureReader` reads the queue's outcomes as a stream, so any number of futures needs only one request at a time. Its
thread runs only while a future is pending. A program therefore waits for its futures at exit, but not for an idle
executor.
"""

from __future__ import annotations

import logging
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError, wait
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple, TypeAlias, TypeVar

from ...capture.objects import namesakes
from ...client.connection.operations import cancel_jobs
from ...client.connection.queue_ref import QueueRef
from ...client.connection.steps import Steps
from ...client.jobs.completions import WAIT_MS, OutcomeStream, ended_without_outcome, statuses
from ...client.jobs.first_errors import FirstError
from ...client.jobs.functions import VERSIONED_CALL
from ...client.jobs.idle import PATIENCE_S, first_untaken, what_is_wrong
from ...client.jobs.inputs import Handle, Source
from ...client.jobs.keeping import keep_together
from ...client.jobs.outcomes import REASON_OF_CANCEL, JobOutcome, Unpacker, explain_cancelled
from ...client.jobs.spec import PackedJob
from ...client.large.stubs import least_spread, with_stubs
from ...client.messages.producer import Producer
from ...client.messages.receipt import Receipt
from ...client.types.job_ids import spans_of
from ...client.types.message_options import Shape
from ...common.errors import NoQuorum, NotFound, PenstockError, SessionExpired, Timeout
from ...common.moved import keep_stored_names
from ...common.warnings import warn_once
from ...protocol.headers import CALL, FROM_PARENTS, TASK
from ...protocol.incarnations import INCARNATION
from ...protocol.job_status import IN_HAND, UNFINISHED, JobStatus
from ...protocol.large_values import is_stub
from ...protocol.version import PROTOCOLS, TASKS_PROTOCOL
from .loading import ResultLoader, Unloaded, exception_of, process_lost
from .printed import LogPrinter
from .spent import SpentResults

log = logging.getLogger("penstock")

NOT_LEASED = UNFINISHED - IN_HAND
# When this many requests for outcomes in a row have returned nothing, check whether any pool takes the calls. There are
# several thresholds, because a pool can stop at any time.
LOOKS = {PATIENCE_S * 1000 // WAIT_MS * 10**times for times in range(5)}
LOOK_EACH = 5  # check the pools' Python versions each time that this many requests for outcomes return nothing
PRINT_S = 1.0
COPIED_BYTES = 1 << 10  # a future keeps a smaller result in its packed form too, in case it becomes an argument
FILTER_REVISION = PROTOCOLS[TASKS_PROTOCOL].revision  # Such a broker can send outcomes without their results.

T = TypeVar("T")


def _is_of_script(cls: type) -> bool:
    return cls.__module__ == "__main__" or "<locals>" in cls.__qualname__


class _Known(NamedTuple):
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
        self.group, self.thread, self.is_repeated = group, thread, is_repeated
        self.count = self.length = 0


def _mark_read(call: JobFuture | StoredResult) -> None:
    if (series := call._unread) is not None and series.thread == threading.get_ident():
        call._unread = None
        series.count -= 1


class JobFuture(Handle, Future[Any]):
    """A `concurrent.futures.Future` for the result of a job. `Executor.submit` returns one.

    It works with `concurrent.futures.wait` and `concurrent.futures.as_completed`, and it can be an argument of another
    call.
    """

    _unread: Unread | None = None
    _is_streamed = False  # true if the result is read only once, so that the broker need not keep it for long
    _is_input = False  # true if a later call takes the result, which the program then loads only on request
    _is_spent = False  # true if the broker may delete the result as soon as the future has it
    _is_of_map = False  # true if the program never sees this future, so that it cannot become an argument
    _original: JobOutcome | None = None  # the outcome, if keeping it costs little memory
    _is_read = False  # true once the program has the result, and may change it
    _versioned: Collection[Any] = ()  # see `Source`
    _has_inputs = False  # true if the call takes the results of other calls
    _code: Sequence[Collection[Any]] = ()  # what the call has sent, including the classes that its result may have
    _is_withdrawn = False  # true once the program has tried to cancel the call
    _rest: Sequence[JobFuture] = ()  # for a block of calls, the futures of the calls that it has left to single jobs

    def __init__(self, reader: FutureReader, receipt: Receipt | _Known, pickled: bool = False) -> None:
        super().__init__()
        self._pickled = pickled  # whether the caller has asked for a pickled result, so that it may be unpickled
        self._header: Any = None  # the headers of the job, unless this future has only joined it
        self._is_joined = False  # true if the job belongs to another call, so that this future must not cancel it
        self._twin: JobFuture | None = None  # the next future that waits for the same job
        self._unpack: Unpacker | None = None
        self._classes: namesakes.Reached | None = None  # set if the outcome comes from another call
        self._reader = reader
        self._receipt = receipt
        self._cancel_notified = threading.Lock()  # never released, so waiters are notified of a cancellation only once

    @property
    def job_id(self) -> str:
        """The id of the job, `QUEUE/OFFSET`.

        Reading this property waits until the job is stored. If the broker refused the job, it raises the broker's
        error.
        """
        return f"{self._reader.queue}/{self._receipt.wait()}"

    def result(self, timeout: float | None = None) -> Any:
        """Wait for the call, and return its result or raise its exception, as `concurrent.futures.Future` does."""
        try:
            value, self._is_read = super().result(timeout), True
            return value.value() if type(value) is Unloaded else value
        finally:
            del self  # The exception's traceback would otherwise keep this future alive.

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait for the call, and return the exception that `result` raises, or `None`."""
        error = super().exception(timeout)
        return self._result.error() if error is None and type(self._result) is Unloaded else error

    def __repr__(self) -> str:
        job = "" if self._receipt.offset is None else f" {self._reader.queue}/{self._receipt.offset}"
        failed = self._exception is not None and f"raised {type(self._exception).__name__}"
        state = "cancelled" if self.cancelled() else (failed or "done") if self.done() else "pending"
        return f"<JobFuture{job} {state}>"

    def _source(self) -> Source:
        classes = [it for some in self._code for it in some if isinstance(it, type) and _is_of_script(it)]
        reader, spans = self._reader, [(self._receipt.wait(), 1)]
        return Source(
            reader._producer._connection, reader.queue, spans, False, self._pickled, classes, self._versioned,
            self._incarnation,
        )  # fmt: skip

    @property
    def _incarnation(self) -> str:
        """The incarnation of the job's queue. The job must be stored."""
        receipt = self._receipt
        return (receipt.incarnation if isinstance(receipt, _Known) else receipt._batch.answer.get(INCARNATION)) or ""

    def _as_argument(self) -> Any:
        """Return this future, and keep its result in the broker for a later call.

        If a temporary executor has deleted the result, return the value itself.
        """
        with self._reader._changed:
            self._is_input = self._is_input or not self._is_spent
        if self._is_input:
            return self
        wait([self])
        return self if self.cancelled() or self.exception() is not None else self._unchanged_result()

    def _unchanged_result(self) -> Any:
        """Return the result as the call has returned it, or warn if only the copy that the program has read is left."""
        if self._original is not None and self._is_read:
            with suppress(PenstockError):  # A large result may have been deleted.
                return self._reader.loader.value_of(self._original, self._pickled, self._classes)
        was_read, value = self._is_read, self.result()
        if was_read and type(value) not in (str, bytes):
            warn_once(
                "a call gets this program's copy of a future's result, with any changes, because the original is gone: "
                "pass future.result() to say that you want this"
            )
        self._is_read = was_read
        return value

    def cancel(self) -> bool:
        """Cancel the call, and return whether it is cancelled. This fails once a pool has leased the job.

        To stop a running call, use `client.job(future.job_id).cancel()`.
        """
        if not self.done() and self._reader.withdraw([self]):
            self._end_cancelled()
            _mark_read(self)
        return self.cancelled()

    def running(self) -> bool:
        """Ask the broker whether a pool has leased the job, and return the answer."""
        return not self.done() and self._reader.is_leased(self)

    def settle(self, outcome: JobOutcome) -> None:
        """Resolve the future with the outcome of its job. The executor calls this; applications do not."""
        if outcome.status == JobStatus.CANCELLED and outcome.reason == REASON_OF_CANCEL:
            self._end_cancelled()
            return
        first = outcome._first[0] if outcome._first and self._has_inputs else None
        if first is not None and first.reason == REASON_OF_CANCEL:
            self._end_cancelled()
            return
        outcome._unpack = self._unpack
        if not self._is_of_map and (self._is_input or len(outcome.data or b"") < COPIED_BYTES):
            self._original = outcome
        error: Exception | None = outcome.error
        try:
            if error is None:
                load = self._reader.loader.unloaded if self._is_input else self._reader.loader.value_of
                value = load(outcome, self._pickled, self._classes)
            elif first is not None and first.status == JobStatus.DEAD:
                error = self._reader.loader.exception_of_stage(
                    first, self._pickled and first.id.startswith(f"{outcome.queue}/")
                )
            else:
                error = exception_of(
                    self._reader.loader.with_whole_error(outcome, self._pickled), error, self._pickled, self._classes
                )
        except Exception as exception:  # unpickling can raise anything
            self.fail(exception)
            return
        if error is None:
            with suppress(InvalidStateError):  # the future was cancelled at the same moment
                self.set_result(value)
        else:
            self.fail(error)

    def fail(self, error: Exception) -> None:
        """Resolve the future with an exception. The executor calls this; applications do not."""
        self._reader.has_failures = True
        with suppress(InvalidStateError):
            self.set_exception(error)

    def _end_cancelled(self) -> None:
        if super().cancel() and self._cancel_notified.acquire(blocking=False):
            self.set_running_or_notify_cancel()


class _AdoptedFuture(JobFuture):
    """The future of a call that may be reused. It notes when its outcome is read."""

    def result(self, timeout: float | None = None) -> Any:
        try:
            return super().result(timeout)
        finally:
            if self._unread is not None and self.done():
                _mark_read(self)
            del self  # The exception's traceback would otherwise keep this future alive.

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if (error := super().exception(timeout)) is not None:
            _mark_read(self)
        return error

    def add_done_callback(self, fn: Callable[[Future[Any]], object]) -> None:
        self._unread = None  # The moment at which a callback reads the result differs between runs, so it never counts.
        super().add_done_callback(fn)


class StoredResult:
    """A stand-in for the future of a call whose result was reused. It is several times cheaper than a future."""

    __slots__ = ("_classes", "_outcome", "_pickled", "_reader", "_ref", "_unread")

    def __init__(self, reader: FutureReader, ref: QueueRef, outcome: JobOutcome, pickled: bool) -> None:
        self._reader, self._ref, self._outcome, self._pickled = reader, ref, outcome, pickled
        self._classes = namesakes.reached.get()
        self._unread: Unread | None = None

    def result(self, timeout: float | None = None) -> Any:
        _mark_read(self)
        return self._reader.loader.value_of(self._outcome, self._pickled, self._classes)

    def future(self) -> JobFuture:
        """Return a real future that has this result."""
        future = _AdoptedFuture(self._reader, _Known(self._outcome.offset, 0, self._ref.incarnation), self._pickled)
        future._unpack, future._classes = self._outcome._unpack, self._classes
        future._unread, self._unread = self._unread, None
        future._is_input = True  # Often only the last stage of a pipeline is read.
        _settle(future, self._outcome)
        return future


Begun: TypeAlias = deque[JobFuture | StoredResult]  # the calls of a `map` whose results have not been read


def as_future(call: JobFuture | StoredResult) -> JobFuture:
    return call.future() if isinstance(call, StoredResult) else call


def _with_twins(future: JobFuture | None) -> Iterator[JobFuture]:
    while future is not None:
        yield future
        future = future._twin


def _is_call(job: PackedJob) -> bool:
    """Return whether a job is a pickled call, whose maker has already decided which values to store."""
    return str((job.header or {}).get(TASK)).startswith(CALL)


def _settle(future: JobFuture, outcome: JobOutcome) -> None:
    try:
        future.settle(outcome)
    except PenstockError as error:  # an undecodable result fails only its own future
        future.fail(error)


def _ctrl_c_has_ended_this() -> bool:
    """Return whether Ctrl-C has ended the main thread, so that the program is only waiting for its calls."""
    return not threading.main_thread().is_alive() and isinstance(getattr(sys, "last_value", None), KeyboardInterrupt)


def withdraw(futures: Collection[JobFuture | StoredResult], running: bool = False) -> None:
    """Cancel the calls that no pool has leased yet. After Ctrl-C, pass `running` to stop the leased calls too.

    All futures must belong to one queue. Errors from the broker are ignored.
    """
    for future in futures:  # Nobody will read these results, so an equal call need not be another sample.
        _mark_read(future)
    waiting = [it for each in futures if isinstance(each, JobFuture) for it in (each, *each._rest) if not it.done()]
    if waiting:
        with suppress(PenstockError):
            if running:
                waiting[0]._reader.let_calls_save(waiting)
            waiting[0]._reader.withdraw(waiting, running)


class FutureReader:
    """Submits jobs to one queue, and resolves their futures in a background thread."""

    def __init__(self, producer: Producer, prints: bool = True, is_patient: bool = False) -> None:
        """Create a reader for the queue of `producer`.

        If `prints` is true, the reader prints the jobs' logs. If `is_patient` is true, it never warns that no pool
        takes the calls.
        """
        self.queue = producer.queue
        self.has_failures = False  # true once a future has failed; its job may run again, so the stored code must stay
        # A function that returns an error if no pool has the Python version that the pickled calls need.
        self.why_never: Callable[[], Exception | None] = lambda: None
        # the error for all futures, set when the broker of `Executor.local` has exited
        self.lost: Exception | None = None
        self.interrupt_study: Callable[[], None] | None = None  # `LocalBroker.interrupt`, if this is a study
        self.loader = ResultLoader(producer._connection, self.queue)
        self._ref = QueueRef(self.queue)  # the queue of the jobs in `_waiting`
        self.spent = SpentResults(producer._connection, self._ref)
        self._least_spread = least_spread(producer._connection)
        self._printer = LogPrinter(self.queue, prints)
        self._is_patient = is_patient
        self._printed_s = 0.0
        self._producer = producer
        self._shape = Shape({})  # the options of the latest job
        self._run = producer._run
        self._changed = threading.Condition()
        self._sent: list[JobFuture] = []  # futures of submitted jobs whose offsets are not known yet
        self._waiting: dict[int, JobFuture] = {}  # pending futures by the offset of their job
        self._rewind: int | None = None  # the earliest log position from which adopted jobs need outcomes
        self._arrays: deque[list[Receipt | _Known]] = deque()  # the jobs of each `map` that is not declared yet
        self._reading = False
        self._thread: threading.Thread | None = None
        self._first_errors: dict[str, FirstError] = {}
        self._idle_reads = 0  # the number of consecutive requests for outcomes that returned none

    def submit(
        self,
        job: PackedJob,
        pickled: bool = False,
        begun: Begun | None = None,
        unpack: Unpacker | None = None,
        make: Callable[[FutureReader, Receipt, bool], JobFuture] = JobFuture,
    ) -> JobFuture:
        """Submit a job, and return its future.

        The future is appended to `begun` before this method can block, so that the caller can cancel it after Ctrl-C.
        """
        if len(job.body) >= self._least_spread and not (
            _is_call(job) and len(job.body) < self._producer._connection.session.max_message // 2
        ):
            return self._submit_large(job, pickled, begun, unpack, make)
        return self._submit(job, pickled, begun, unpack, make)

    def _submit(
        self,
        job: PackedJob,
        pickled: bool,
        begun: Begun | None,
        unpack: Unpacker | None,
        make: Callable[..., JobFuture],
    ) -> JobFuture:
        # Hold the lock, or the reader thread could read the job's outcome before its future is in `_sent`.
        with self._changed:
            if self._shape.args is not job.args:
                self._shape = Shape(job.args)
            receipt = self._producer._gather_at_once(job.body, job.header, self._shape)
            future = self._add(make(self, receipt, pickled), job, unpack, begun)
        self._producer._wait_if_crowded()
        return future

    def _submit_large(self, job: PackedJob, *arguments: Any) -> JobFuture:
        """Store the large arguments in a job's body, and then submit the job."""

        def send(bodies: list[bytes]) -> Steps[JobFuture]:
            future = self._submit(job._replace(body=bodies[0]), *arguments)
            self._producer.send_open()  # The job must reach the broker before its values are released.
            yield from ()
            return future

        return self._run(with_stubs(self._producer._connection, self.queue, [job.body], send))

    def will_progress(self) -> bool:
        """Return whether futures are pending, and can finish while the calling thread waits."""
        return self._reading and threading.current_thread() is not self._thread

    def adopt(
        self, ref: QueueRef, offset: int, cursor: int, job: PackedJob | None, pickled: bool, unpack: Unpacker | None
    ) -> JobFuture:
        """Return a future for a stored job that was unfinished at the log position `cursor`.

        `job` is None if the job was submitted for another call, which this future only joins.
        """
        future = _AdoptedFuture(self, _Known(offset, cursor + 1, ref.incarnation), pickled)
        future._is_joined = job is None
        future._classes = namesakes.reached.get() if job is None else None
        with self._changed:
            self._rewind = cursor if self._rewind is None else min(cursor, self._rewind)
            return self._add(future, job, unpack, None)

    def _add(self, future: JobFuture, job: PackedJob | None, unpack: Unpacker | None, begun: Begun | None) -> JobFuture:
        """Hand a future to the reader thread, and start that thread if needed. The caller holds the lock."""
        future._unpack = unpack
        future._has_inputs = job is None or FROM_PARENTS in (job.header or ())
        future._header = job and job.header
        self._sent.append(future)
        if begun is not None:
            future._is_of_map = True
            begun.append(future)
        self._start()
        return future

    def _start(self) -> None:
        if not self._reading:
            self._reading = True
            self._printed_s = time.monotonic()
            self._thread = threading.Thread(target=self._read, name=f"futures of {self.queue}")
            self._thread.start()

    def keep(self, calls: Begun) -> None:
        """Let the reader thread declare the calls of a `map` as one array, once their jobs are stored."""
        jobs = [it._receipt if isinstance(it, JobFuture) else _Known(it._outcome.offset, 0) for it in calls]
        with self._changed:
            self._arrays.append(jobs)
            self._start()

    def _declare(self, jobs: list[Receipt | _Known]) -> None:
        offsets = []
        for job in jobs:
            try:
                offsets.append(job.wait())
            except PenstockError:  # The job's future reports the refusal.
                continue
        self._run(keep_together(self._producer._connection, self.queue, spans_of(offsets)))

    def withdraw(self, futures: Iterable[JobFuture], running: bool = False) -> int:
        """Cancel the jobs that no pool has leased yet, and return their number.

        If `running` is true, leased jobs are cancelled too. A job that a pool leases at this very moment is cancelled
        in any case, and its result is refused. A future that has only joined a job is cancelled without that job.
        """
        futures = [*futures]
        for future in futures:
            future._is_withdrawn = True
        joined = [future for future in futures if future._is_joined and not future.done()]
        for future in joined:
            future._end_cancelled()
        own, count = [it for it in futures if not it._is_joined and self._is_durable(it)], len(joined)
        for incarnation in {it._incarnation for it in own}:
            tie = QueueRef(self.queue, incarnation).tie
            offsets = [it._receipt.wait() for it in own if it._incarnation == incarnation]
            with suppress(NotFound):  # The queue was deleted, and the reader thread fails its futures.
                infos = self._run(tie(statuses(self.queue, offsets)))
                free = [info.offset for info in infos if info.status in (UNFINISHED if running else NOT_LEASED)]
                count += self._run(tie(cancel_jobs(self.queue, spans_of(free))))
        return count

    def withdraw_all(self, running: bool = False) -> None:
        with self._changed:
            futures = dict.fromkeys(self._pending())  # `_admit` can have a future in both
        self.withdraw(futures, running)

    def abort(self, fails_leased: bool) -> None:
        """Cancel all jobs. With `fails_leased`, the futures of leased jobs fail as if their processes had crashed."""
        futures = self.pending()
        if futures and fails_leased:
            offsets = sorted({it._receipt.wait() for it in futures if self._is_durable(it)})
            leased = {info.offset for info in self._run(statuses(self.queue, offsets)) if info.status in IN_HAND}
            for future in futures:
                if future._receipt.offset in leased:
                    future.fail(process_lost("the program has stopped the worker process that ran this call"))
        if futures:
            self.withdraw(futures, running=True)

    def let_calls_save(self, only: Iterable[JobFuture] | None = None) -> None:
        """In a study, give the running calls time to save their state or to return, and then cancel all calls.

        With `only`, do nothing if other calls are unfinished, because the program may still need those.
        """
        if self.interrupt_study is not None:
            with self._changed:
                futures = self._pending()
            if only is not None and any(not it.done() for it in {*futures} - {*only}):
                return
            offsets = sorted({it._receipt.wait() for it in futures if self._is_durable(it)})
            if any(info.status in UNFINISHED for info in self._run(statuses(self.queue, offsets))):
                self.interrupt_study()

    def is_leased(self, future: JobFuture) -> bool:
        offset, ref = future._receipt.wait(), QueueRef(self.queue, future._incarnation)
        return self._run(ref.tie(statuses(self.queue, [offset])))[0].status in IN_HAND

    def join(self) -> None:
        """Wait until all futures are done."""
        with self._changed:
            self._changed.wait_for(lambda: not self._reading)

    def forked(self, error: Exception) -> None:
        """Fail all futures in the child of a fork, which has no reader thread.

        The locks are replaced, because a thread of the parent may have held them.
        """
        self._changed, self._reading = threading.Condition(), False
        for future in self._pending():
            future._condition = threading.Condition()
            future.fail(error)
        self._waiting, self._sent = {}, []

    def pending(self) -> list[JobFuture]:
        """Return the futures that are not done."""
        with self._changed:
            return [future for future in dict.fromkeys(self._pending()) if not future.done()]

    def _pending(self) -> list[JobFuture]:
        return [*(each for future in self._waiting.values() for each in _with_twins(future)), *self._sent]

    def _is_durable(self, future: JobFuture) -> bool:
        with suppress(PenstockError):
            future._receipt.wait()
        return future._receipt.offset is not None

    def _read(self) -> None:
        """Resolve futures as their outcomes arrive. Runs in the reader thread."""
        stream: OutcomeStream | None = None
        while self._is_needed():
            try:
                if _ctrl_c_has_ended_this():
                    self.let_calls_save()
                    self.withdraw_all(running=True)
                while self._arrays:
                    self._declare(self._arrays.popleft())
                if not self._waiting and self._follow_queue():
                    stream = None
                first = self._admit()
                if stream is None and first is not None:
                    stream = OutcomeStream(self.queue, first - 1)  # a job can finish in the log entry that creates it
                if stream is not None and self._rewind is not None:
                    with self._changed:
                        stream.cursor, self._rewind = min(stream.cursor, self._rewind), None
                if stream is not None and self._waiting:
                    self._settle(stream)
            except (Timeout, NoQuorum, SessionExpired) as error:
                # The jobs are safe, so keep trying; callers can limit their wait with `result(timeout=...)`. But a
                # program that is exiting must not hang until the broker is back.
                if threading.main_thread().is_alive():
                    log.warning("no results of %r can be read: %s; trying again", self.queue, error)
                else:
                    self._fail_all(error)
            except NotFound as error:  # The queue was deleted, but the latest calls may be in a new one.
                self._fail_all(error, keeps_sent=bool(self._waiting))
            except Exception as error:  # the client is closed, so tell the waiters
                self._fail_all(error)

    def _is_needed(self) -> bool:
        with self._changed:
            self._reading = bool(self._sent or self._waiting or self._arrays)
            if not self._reading:
                self._changed.notify_all()
            return self._reading

    def _follow_queue(self) -> bool:
        """Turn to the queue of the oldest job in `_sent`, and return whether that is another queue than before."""
        for future in self._sent[:1]:
            if self._is_durable(future) and future._incarnation != self._ref.incarnation:
                self._ref, self._first_errors = QueueRef(self.queue, future._incarnation), {}
                self.spent.start_over(self._ref)
                return True
        return False

    def _admit(self) -> int | None:
        """Wait for the offsets of newly sent jobs, and move their futures from `_sent` to `_waiting`.

        Returns the log index at which the earliest of these jobs was stored, or None if there is no such job. Jobs
        in a new queue with the same name stay in `_sent` until the futures of the deleted queue have failed.
        """
        with self._changed:
            sent = [*self._sent]  # copy the list, because `withdraw_all` must still find the futures in `_sent`
        stored = []
        for at, future in enumerate(sent):
            try:
                offset = future._receipt.wait()
            except PenstockError as error:
                future.fail(error)
                continue
            if future._incarnation != self._ref.incarnation:
                del sent[at:]
                break
            stored.append((offset, future))
        with self._changed:
            for offset, future in stored:
                future._twin, self._waiting[offset] = self._waiting.get(offset), future
            del self._sent[: len(sent)]
        return min([future._receipt.log_index for _, future in stored], default=None)

    def _settle(self, stream: OutcomeStream) -> None:
        may_filter = not self._is_patient and self._producer._connection.session.revision >= FILTER_REVISION
        outcomes = self._run(self._ref.tie(stream.read_own(WAIT_MS, self._own, may_filter)))
        self._idle_reads = 0 if outcomes else self._idle_reads + 1
        if self._idle_reads % LOOK_EACH == 1:
            self._fail_for_other_python()
        if self._idle_reads in LOOKS and self._waiting and not self._is_patient:
            self._warn_if_not_taken()
        self._print(stream.logged)
        saved = {*stream.saved}
        self._explain([it for it in outcomes if it.reason and it.offset in self._waiting])
        self.spent.add_abandoned()
        for outcome in outcomes or self._run(self._ref.tie(ended_without_outcome(self.queue, list(self._waiting)))):
            with self._changed:
                future = self._waiting.pop(outcome.offset, None)
                is_spent = future is not None and (future._is_streamed or self.spent.takes_all)
                is_spent = is_spent and future is not None and self._spend(future, outcome, outcome.offset in saved)
            while future is not None:
                _settle(future, outcome)
                future._twin, future = None, future._twin
            if is_spent:
                self.spent.add(outcome, outcome.offset in saved)
        if not outcomes:
            with self._changed:  # Stop waiting for other programs' jobs if all futures that joined them are cancelled.
                for offset in [at for at, it in self._waiting.items() if all(map(Future.done, _with_twins(it)))]:
                    del self._waiting[offset]

    def _spend(self, future: JobFuture, outcome: JobOutcome, has_saved: bool) -> bool:
        """Return whether the broker may delete a result once its future has it. The caller holds the lock."""
        data = outcome.data or b""
        may_be_needed = not future._is_of_map and (len(data) >= COPIED_BYTES or is_stub(data))
        if future._is_input or (may_be_needed and self.spent.has_room(outcome)):
            self.spent.keep_for(future, outcome, has_saved)
        else:
            future._is_spent = True
        return future._is_spent

    def _explain(self, outcomes: Sequence[JobOutcome]) -> None:
        try:
            if outcomes:
                self._run(explain_cancelled(outcomes, self._first_errors))
        except PenstockError as error:  # do not raise, or the outcomes just read would be lost
            log.warning("the errors of earlier stages cannot be read: %s", error)

    def _own(self) -> Container[int]:
        self._admit()  # some of the outcomes just read may belong to jobs that were sent during the read
        return self._waiting

    def _print(self, logged: Iterable[int]) -> None:
        """Print the logs of jobs that have just finished and, once a second, the new lines of running jobs."""
        try:
            self._run(self._printer.show([offset for offset in logged if offset in self._waiting]))
            if time.monotonic() >= self._printed_s + PRINT_S:
                self._printed_s = time.monotonic()
                self._run(self._printer.show_running(self._waiting.keys() - {*logged}))
        except PenstockError as error:  # do not raise, or the outcomes just read would be lost
            log.warning("the output of some calls cannot be read: %s", error)

    def _fail_for_other_python(self) -> None:
        """Cancel and fail the calls with bytecode if all pools have another version of Python."""
        why_never = cache(self.why_never)
        self.fail_unstarted(lambda it: why_never() if str((it or {}).get(TASK)).startswith(VERSIONED_CALL) else None)

    def fail_unstarted(self, error_of: Callable[[Any], Exception | None]) -> None:
        """Cancel and fail the queued calls for whose headers `error_of` returns an exception."""
        with self._changed:
            calls = [(it._receipt.offset, it) for it in self._pending()]
        errors = {at: error for at, it in calls if at is not None and (error := error_of(it._header)) is not None}
        infos = self._run(self._ref.tie(statuses(self.queue, errors))) if errors else ()
        free = {info.offset for info in infos if info.status == JobStatus.QUEUED}
        for offset, future in calls:  # The futures come first, because the reader thread would mark them as cancelled.
            if offset in free:
                future.fail(errors[offset])
        if free:
            self._run(self._ref.tie(cancel_jobs(self.queue, spans_of(sorted(free)))))

    def _warn_if_not_taken(self) -> None:
        """Warn if no pool takes the calls, since a waiting program otherwise looks busy.

        If the pools accept all calls, the newest is checked, because it is the least likely to be running.
        """
        untaken = self._run(first_untaken(self.queue, spans_of(sorted(self._waiting))))
        offset = max(self._waiting) if untaken is None else untaken
        if why := self._run(what_is_wrong(self.queue, offset)):
            calls = f"{len(self._waiting)} calls wait" if len(self._waiting) > 1 else "1 call waits"
            log.warning("%s, and %s/%d %s", calls, self.queue, offset, why)

    def _fail_all(self, error: Exception, keeps_sent: bool = False) -> None:
        with self._changed:
            kept, self._sent = (self._sent, []) if keeps_sent else ([], self._sent)
            futures = self._pending()
            self._arrays.clear()
            self._waiting, self._sent = {}, kept
        for future in futures:
            future.fail(self.lost or error)


keep_stored_names(__name__)

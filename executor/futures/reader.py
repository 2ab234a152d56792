"""The thread that resolves all futures of one queue.

A `FutureReader` reads the queue's outcomes as a stream, so any number of futures needs only one request at a time. Its
thread runs only while a future is pending. A program therefore waits for its futures at exit, but not for an idle
executor.

These terms are used below:

- A `Call` is the executor's side of a future. Its "receipt" gives the job's offset once the broker has stored the job.
- A call "joins" a job that was submitted for an equal call. Calls that wait for the same job are "twins".
- The reader "adopts" a job that the code for reuse has found or submitted, and which therefore has no real receipt.
- An "incarnation" tells a queue from an earlier queue with the same name. `QueueRef.tie` adds it to requests, so that
  they raise NotFound if the queue was deleted.
- A result is "spent" if the broker may delete it, because its future has it and nothing else needs it.
- A new Raft "term" starts with each election, and with a restore from a backup, which can lose jobs.
- A "study" is a directory in which an executor keeps results for later runs of the program.
"""

import logging
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from typing import Any

from ...capture.objects import namesakes
from ...client.connection.operations import cancel_jobs
from ...client.connection.queue_ref import QueueRef
from ...client.connection.steps import Steps
from ...client.jobs.completions import WAIT_MS, OutcomeStream, fetch_statuses, find_ended_without_outcome
from ...client.jobs.first_errors import FirstError
from ...client.jobs.functions import VERSIONED_CALL
from ...client.jobs.idle import WARN_AFTER_S, describe_problem, find_first_untaken
from ...client.jobs.keeping import keep_together
from ...client.jobs.outcomes import JobOutcome, Unpacker, explain_outcomes
from ...client.jobs.spec import PackedJob
from ...client.large.stubs import stub_threshold, with_stubs
from ...client.messages.receipt import Receipt
from ...client.types.job_ids import spans_of
from ...common.errors import NoQuorum, NotFound, PenstockError, SessionExpired, Timeout
from ...protocol.headers import CALL, FROM_PARENTS, TASK
from ...protocol.job_status import IN_HAND, UNFINISHED, JobStatus
from ...protocol.large_values import is_stub
from ..client_access import QueueAccess
from .call import COPIED_BYTES, Call, KnownJob, Reader
from .futures import AdoptedFuture, Begun, JobFuture, as_call, call_of
from .loading import ResultLoader, make_process_lost_error
from .printed import LogPrinter
from .spent import SpentResults

log = logging.getLogger("penstock")

NOT_LEASED = UNFINISHED - IN_HAND
# When this many requests for outcomes in a row have returned nothing, check whether any pool takes the calls. There are
# several thresholds, because a pool can stop at any time.
WARN_AT_IDLE_READS = {WARN_AFTER_S * 1000 // WAIT_MS * 10**times for times in range(5)}
# Check the pools' Python versions each time that this many requests for outcomes return nothing.
VERSION_CHECK_READS = 5
PRINT_INTERVAL_S = 1.0
HOLD_BACK_S = 0.02


def _count_terms(call: Call, current: int) -> int:
    """Return how many changes of the term the client had seen when it sent a call, or `current` for an adopted job."""
    if isinstance(call.receipt, KnownJob):
        return current
    return call.receipt._batch.terms  # noqa: SLF001


def _is_exiting_after_ctrl_c() -> bool:
    """Return whether Ctrl-C has ended the main thread, so that the program is only waiting for its calls."""
    return not threading.main_thread().is_alive() and isinstance(getattr(sys, "last_exc", None), KeyboardInterrupt)


class FutureReader:
    """Submits jobs to one queue, and resolves their futures in a background thread."""

    def __init__(self, access: QueueAccess, prints: bool = True, is_patient: bool = False) -> None:
        """Create a reader for a queue.

        If `prints` is true, the reader prints the jobs' logs. If `is_patient` is true, it never warns that no pool
        takes the calls.
        """
        self.access = access
        self.queue = access.name
        self.connection = access.connection
        self.refusals: dict[str, Exception] = {}  # By job id, why a call was cancelled for lack of nodes.
        # A function that returns an error if no pool has the Python version that the pickled calls need.
        self.find_version_mismatch: Callable[[], Exception | None] = lambda: None
        # the error for all futures, set when the broker of `Executor.local` has exited
        self.broker_lost_error: Exception | None = None
        self.interrupt_study: Callable[[], None] | None = None  # `LocalBroker.interrupt`, if this is a study
        self.loader = ResultLoader(self.connection, self.queue)
        self._ref = QueueRef(self.queue)  # the queue of the jobs in `_waiting`
        self.spent = SpentResults(self.connection, self._ref)
        self._least_spread = stub_threshold(self.connection)  # the body size from which arguments are stored apart
        self._printer = LogPrinter(self.queue, prints)
        self._is_patient = is_patient
        self._printed_s = 0.0  # when the logs of running jobs were last printed
        self._hold_until_s = 0.0  # Inside `hold_back`, jobs are held back until this time.
        self._run = self.connection.run
        self._changed = threading.Condition()  # "the lock", which is notified when the reader thread stops
        self._sent: list[Call] = []  # the submitted calls whose offsets are not known yet
        self._waiting: dict[int, Call] = {}  # the pending calls by the offset of their job
        self._rewind_cursor: int | None = None  # the earliest log position from which adopted jobs need outcomes
        self._arrays: deque[list[Receipt | KnownJob]] = deque()  # the jobs of each `map` that is not declared yet
        self._is_reading = False  # whether the reader thread is running
        self._thread: threading.Thread | None = None
        self._first_errors: dict[str, FirstError] = {}  # the errors of earlier stages that have cancelled jobs
        # The number of term changes that have been checked for lost jobs. See `client/jobs/restores.py`.
        self._terms = self.connection.session.terms.count
        self._idle_reads = 0  # the number of consecutive requests for outcomes that returned none

    def submit(
        self,
        job: PackedJob,
        pickled: bool = False,
        begun: Begun | None = None,
        unpack: Unpacker | None = None,
        make: Callable[[Reader, Receipt, bool], JobFuture] = JobFuture,
    ) -> JobFuture:
        """Submit a job, and return its future.

        `pickled` says whether the result is a pickle, and `make` creates the future. `begun` collects the futures of a
        `map`. The future is appended to it before this method can block, so that the caller can cancel it after Ctrl-C.
        """
        if len(job.body) >= self._least_spread and not self._fits_as_it_is(job):
            return self._submit_large(job, pickled, begun, unpack, make)
        return self._submit(job, pickled, begun, unpack, make)

    def _fits_as_it_is(self, job: PackedJob) -> bool:
        """Return whether a job is a pickled call that fits easily into a message.

        The maker of such a call has already decided which values to store apart.
        """
        is_call = str((job.header or {}).get(TASK)).startswith(CALL)
        return is_call and len(job.body) < self.connection.session.max_message // 2

    def _submit(
        self,
        job: PackedJob,
        pickled: bool,
        begun: Begun | None,
        unpack: Unpacker | None,
        make_future: Callable[..., JobFuture],
    ) -> JobFuture:
        """Send a job as it is, and return its future.

        Wait afterwards if too many jobs are on their way to the broker.
        """
        # Hold the lock, or the reader thread could read the job's outcome before its call is in `_sent`.
        with self._changed:
            future = self._add(make_future(self, self.access.send(job), pickled), job, unpack, begun)
        self.access.wait_if_crowded()
        return future

    def _submit_large(self, job: PackedJob, *arguments: Any) -> JobFuture:
        """Store the large arguments in a job's body, and then submit the job."""

        def send(bodies: list[bytes]) -> Steps[JobFuture]:
            future = self._submit(job._replace(body=bodies[0]), *arguments)
            self.access.producer.send_open()  # The job must reach the broker before its values are released.
            yield from ()  # `with_stubs` expects a generator.
            return future

        return self._run(with_stubs(self.connection, self.queue, [job.body], send))

    @contextmanager
    def hold_back(self) -> Iterator[None]:
        """Send the jobs that the block submits in one request, unless submitting them takes long."""
        try:
            with self._changed:
                self._hold_until_s = time.monotonic() + HOLD_BACK_S
                self.access.expect_more(True)
            yield
        finally:
            self._send_now()

    def _send_now(self) -> None:
        """Stop holding jobs back, and send those that have been held."""
        with self._changed:
            if self._hold_until_s:
                self._hold_until_s = 0.0
                try:
                    self.access.expect_more(False)
                finally:
                    self._start_thread()

    def will_progress(self) -> bool:
        """Return whether futures are pending, and can finish while the calling thread waits."""
        self._send_now()
        return self._is_reading and threading.current_thread() is not self._thread

    def adopt(
        self, ref: QueueRef, offset: int, cursor: int, job: PackedJob | None, pickled: bool, unpack: Unpacker | None,
        ended: Counter[str] | None = None,
    ) -> JobFuture:  # fmt: skip
        """Return a future for a stored job that was unfinished at the log position `cursor`.

        `job` is None if the job was submitted for another call, which this future only joins. `ended` counts the final
        statuses of the calls of one function.
        """
        future = AdoptedFuture(self, KnownJob(offset, cursor + 1, ref.incarnation), pickled)
        call = call_of(future)
        call.is_joined = job is None
        call.ended = ended
        # A joined result comes from another call, so remember which classes of this program it may contain.
        if call.is_joined:
            call.classes = namesakes.reached.get()

        with self._changed:
            self._rewind_to(cursor)  # The job may have finished since.
            return self._add(future, job, unpack, None)

    def _rewind_to(self, cursor: int) -> None:
        """Make the reader thread read the outcomes from this log position on again. The caller holds the lock."""
        if self._rewind_cursor is None or cursor < self._rewind_cursor:
            self._rewind_cursor = cursor

    def _add(self, future: JobFuture, job: PackedJob | None, unpack: Unpacker | None, begun: Begun | None) -> JobFuture:
        """Hand a future to the reader thread, and start that thread if needed. The caller holds the lock."""
        call = call_of(future)
        call.unpack = unpack
        # `has_inputs` means that the call takes the results of other calls. That is assumed if its job is unknown.
        call.has_inputs = job is None or FROM_PARENTS in (job.header or ())
        # `call.header` is None if the job is unknown.
        call.header = job and job.header
        self._sent.append(call)
        if begun is not None:
            call.is_of_map = True
            begun.append(future)
        # Inside `hold_back`, the calls of a `map` wait to be sent together, until the time is up.
        if not self._hold_until_s:
            self._start_thread()
        elif begun is None or time.monotonic() >= self._hold_until_s:  # Another thread's single call must not wait.
            self._send_now()
        return future

    def _start_thread(self) -> None:
        if not self._is_reading and (self._sent or self._arrays):
            self._is_reading = True
            self._printed_s = time.monotonic()
            self._thread = threading.Thread(target=self._read_outcomes, name=f"futures of {self.queue}")
            self._thread.start()

    def add_array(self, calls: Begun) -> None:
        """Let the reader thread declare the calls of a `map` as one array, once their jobs are stored."""
        jobs = [as_call(call).receipt for call in calls]
        with self._changed:
            self._arrays.append(jobs)
            self._start_thread()

    def _declare_array(self, jobs: list[Receipt | KnownJob]) -> None:
        offsets = []
        for job in jobs:
            try:
                offsets.append(job.wait())
            except PenstockError:  # The job's future reports the refusal.
                continue
        self._run(keep_together(self.queue, spans_of(offsets)))

    def withdraw(self, calls: Iterable[Call], running: bool = False) -> int:
        """Cancel the jobs that no pool has leased yet, and return their number.

        If `running` is true, leased jobs are cancelled too. A job that a pool leases at this very moment is cancelled
        in any case, and its result is refused. A future that has only joined a job is cancelled without that job.
        """
        calls = [*calls]
        for call in calls:
            call.is_withdrawn = True

        joined = [call for call in calls if call.is_joined and not call.is_done()]
        for call in joined:
            call.end_cancelled()

        own_calls = [call for call in calls if not call.is_joined and call.is_stored()]
        count = len(joined)
        cancellable_statuses = UNFINISHED if running else NOT_LEASED
        # Cancel the other calls' jobs at the broker, separately for each incarnation of the queue.
        for incarnation in {call.incarnation for call in own_calls}:
            tie = QueueRef(self.queue, incarnation).tie
            offsets = [call.receipt.wait() for call in own_calls if call.incarnation == incarnation]
            with suppress(NotFound):  # The queue was deleted, and the reader thread fails its futures.
                infos = self._run(tie(fetch_statuses(self.queue, offsets)))
                cancellable = [info.offset for info in infos if info.status in cancellable_statuses]
                count += self._run(tie(cancel_jobs(self.queue, spans_of(cancellable))))
        return count

    def withdraw_all(self, running: bool = False) -> None:
        with self._changed:
            calls = dict.fromkeys(self._collect_calls())  # `_admit` can have a call in both
        self.withdraw(calls, running)

    def abort(self, fails_leased: bool) -> None:
        """Cancel all jobs. With `fails_leased`, the futures of leased jobs fail as if their processes had crashed."""
        calls = self.pending()
        if not calls:
            return

        if fails_leased:  # IN_HAND has the statuses of jobs that a pool has leased.
            offsets = sorted({call.receipt.wait() for call in calls if call.is_stored()})
            infos = self._run(fetch_statuses(self.queue, offsets))
            leased_offsets = {info.offset for info in infos if info.status in IN_HAND}
            for call in calls:
                if call.receipt.offset in leased_offsets:
                    call.fail(make_process_lost_error("the program has stopped the worker process that ran this call"))

        self.withdraw(calls, running=True)

    def let_calls_save(self, only: Iterable[Call] | None = None) -> None:
        """In a study, give the running calls time to save their state or to return, and then cancel all calls.

        With `only`, do nothing if other calls are unfinished, because the program may still need those.
        """
        if self.interrupt_study is None:
            return

        with self._changed:
            calls = self._collect_calls()
        if only is not None and any(not call.is_done() for call in {*calls} - {*only}):
            return

        # Interrupt the study only if one of its jobs is still unfinished.
        offsets = sorted({call.receipt.wait() for call in calls if call.is_stored()})
        if any(info.status in UNFINISHED for info in self._run(fetch_statuses(self.queue, offsets))):
            self.interrupt_study()

    def is_leased(self, call: Call) -> bool:
        offset = call.receipt.wait()
        ref = QueueRef(self.queue, call.incarnation)
        infos = self._run(ref.tie(fetch_statuses(self.queue, [offset])))
        return infos[0].status in IN_HAND

    def keep_as_input(self, call: Call) -> bool:
        """Keep a call's result in the broker for a later call. Return false if it may already have been deleted."""
        with self._changed:
            call.is_input = call.is_input or not call.is_spent
        return call.is_input

    def count_pending(self) -> int:
        return len(self._waiting) + len(self._sent)

    def join(self) -> None:
        """Wait until all futures are done."""
        with self._changed:
            self._send_now()
            self._changed.wait_for(lambda: not self._is_reading)

    def on_fork(self, error: Exception) -> None:
        """Fail all futures in the child of a fork, which has no reader thread.

        The locks are replaced, because a thread of the parent may have held them.
        """
        self._changed = threading.Condition()
        self._is_reading = False
        self._hold_until_s = 0.0
        for call in self._collect_calls():
            call.on_fork(error)
        self._waiting = {}
        self._sent = []

    def pending(self) -> list[Call]:
        """Return the calls that are not done."""
        with self._changed:
            return [call for call in dict.fromkeys(self._collect_calls()) if not call.is_done()]

    def _collect_calls(self) -> list[Call]:
        return [*(twin for call in self._waiting.values() for twin in call.with_twins()), *self._sent]

    def _read_outcomes(self) -> None:
        """Resolve futures as their outcomes arrive. Runs in the reader thread."""
        stream: OutcomeStream | None = None
        while self._is_needed():
            try:
                if _is_exiting_after_ctrl_c():
                    self.let_calls_save()
                    self.withdraw_all(running=True)

                # Declare new arrays. Once no call waits, follow the newest calls if their queue was created again.
                while self._arrays:
                    self._declare_array(self._arrays.popleft())
                if not self._waiting and self._follow_queue():
                    stream = None

                # Start to wait for the newly sent jobs. The stream begins before the earliest of them.
                first_index = self._admit()
                if stream is None and first_index is not None:
                    # A job can finish in the log entry that creates it.
                    stream = OutcomeStream(self.queue, first_index - 1)
                if stream is None:
                    continue

                # Go back in the stream if an adopted job or a restore requires that, and then read the next outcomes.
                if self._rewind_cursor is not None:
                    with self._changed:
                        stream.cursor = min(stream.cursor, self._rewind_cursor)
                        self._rewind_cursor = None
                if self._waiting:
                    self._settle_outcomes(stream)
            except (Timeout, NoQuorum, SessionExpired) as error:
                self._handle_outage(error)
            except NotFound as error:
                self._handle_missing_queue(error)
            except Exception as error:  # the client is closed, so tell the waiters
                self._fail_all(error)

    def _handle_outage(self, error: Exception) -> None:
        """Warn that the broker cannot be reached, or fail all futures if the program is exiting."""
        # The jobs are safe, so keep trying; callers can limit their wait with `result(timeout=...)`. But a program that
        # is exiting must not hang until the broker is back.
        if threading.main_thread().is_alive():
            log.warning("no results of %r can be read: %s; trying again", self.queue, error)
        else:
            self._fail_all(error)

    def _handle_missing_queue(self, error: NotFound) -> None:
        """Fail the futures of a deleted queue. The latest calls may be in a new queue with the same name."""
        has_new_term = self._terms != self.connection.session.terms.count
        if has_new_term and self._waiting:  # After a restore, the next pass finds out which calls are lost.
            return
        self._fail_all(error, keeps_sent=bool(self._waiting))

    def _is_needed(self) -> bool:
        """Return whether the reader thread has work left. If not, wake up the threads that wait for its end."""
        with self._changed:
            self._is_reading = bool(self._sent or self._waiting or self._arrays)
            if not self._is_reading:
                self._changed.notify_all()
            return self._is_reading

    def _follow_queue(self) -> bool:
        """Turn to the queue of the oldest job in `_sent`, and return whether that is another queue than before."""
        for call in self._sent[:1]:  # This is the oldest call, if there is one.
            if call.is_stored() and call.incarnation != self._ref.incarnation:
                self._ref = QueueRef(self.queue, call.incarnation)
                self._first_errors = {}
                self.spent.start_over(self._ref)
                return True
        return False

    def _admit(self) -> int | None:
        """Wait for the offsets of newly sent jobs, and move their calls from `_sent` to `_waiting`.

        Returns the log index at which the earliest of these jobs was stored, or None if there is no such job. Jobs
        in a new queue with the same name stay in `_sent` until the futures of the deleted queue have failed.
        """
        with self._changed:
            sent = [*self._sent]  # copy the list, because `withdraw_all` must still find the calls in `_sent`

        stored = []  # pairs of offset and call
        for index, call in enumerate(sent):
            try:
                offset = call.receipt.wait()
            except PenstockError as error:
                call.fail(error)
                continue
            # Stop at the first job of a new queue. It and all later calls stay in `_sent`.
            if call.incarnation != self._ref.incarnation:
                del sent[index:]
                break
            stored.append((offset, call))

        if self.connection.session.terms.count:  # The term has changed at some time, so a restore may have lost jobs.
            self._fail_lost()
            stored = self._drop_lost(stored)

        with self._changed:
            for offset, call in stored:
                call.twin = self._waiting.get(offset)  # Calls that wait for the same job form a linked list.
                self._waiting[offset] = call
            del self._sent[: len(sent)]
        return min([call.receipt.log_index for _, call in stored], default=None)

    def _drop_lost(self, calls: list[tuple[int, Call]]) -> list[tuple[int, Call]]:
        """Fail the calls of earlier terms whose jobs a restore has lost. Return the other pairs of offset and call."""
        terms = self.connection.session.terms
        earlier_counts = {_count_terms(call, terms.count) for _, call in calls} - {terms.count}
        for term_count in earlier_counts:
            same_term = [(offset, call) for offset, call in calls if _count_terms(call, terms.count) == term_count]
            lost = self._fail_if_lost(term_count, same_term)
            calls = [(offset, call) for offset, call in calls if call not in lost]
        return calls

    def _fail_lost(self) -> None:
        """After a change of the primary, fail the waiting calls whose jobs a restore has lost."""
        terms = self.connection.session.terms
        term_count = terms.count
        if term_count == self._terms:
            return

        lost = self._fail_if_lost(self._terms, [*self._waiting.items()])
        with self._changed:
            self._waiting = {offset: call for offset, call in self._waiting.items() if call not in lost}
            self._rewind_to(terms.find_next(self._terms).start - 1)  # The stream may be beyond the restored log.
            self._terms = term_count

    def _fail_if_lost(self, term_count: int, calls: list[tuple[int, Call]]) -> set[Call]:
        """Fail the calls whose jobs a restore has lost, together with their twins, and return these calls.

        `calls` has pairs of offset and call. They were sent when the client had seen `term_count` changes of the term.
        """
        from ...client.jobs.restores import find_lost, make_error  # imported here because few programs need it

        term = self.connection.session.terms.find_next(term_count)
        # `find_lost` needs the log index at which each job was stored. For an adopted job, only an upper bound is
        # known, so it gets 0.
        indexes = {
            offset: 0 if isinstance(call.receipt, KnownJob) else call.receipt.log_index for offset, call in calls
        }

        lost_offsets = set[int]()
        with suppress(NotFound):  # The queue is gone, which the next read reports.
            lost_offsets.update(self._run(find_lost(self.queue, term, indexes)))

        for offset, call in calls:
            if offset in lost_offsets:
                for twin in call.with_twins():
                    twin.fail(make_error(self.queue, offset))
        return {call for offset, call in calls if offset in lost_offsets}

    def _settle_outcomes(self, stream: OutcomeStream) -> None:
        """Read the next outcomes, print the jobs' logs, and resolve the futures of the finished jobs.

        If nothing arrives for a while, check whether any pool can run the calls.
        """
        # Read outcomes for up to WAIT_MS. With `may_filter`, the broker may send outcomes without their results.
        may_filter = not self._is_patient
        outcomes = self._run(self._ref.tie(stream.read_own(WAIT_MS, self._admit_and_list_offsets, may_filter)))
        self._fail_lost()

        if outcomes:
            self._idle_reads = 0
        else:
            self._count_idle_read()

        self._print_logs(stream.logged)
        saved_offsets = {*stream.saved}  # the jobs that have saved values
        self._explain_cancellations(
            [outcome for outcome in outcomes if outcome.reason and outcome.offset in self._waiting]
        )
        self.spent.add_abandoned()

        # If no outcome has arrived, look for jobs that have ended without one, for example because they expired.
        ended = outcomes or self._run(self._ref.tie(find_ended_without_outcome(self.queue, list(self._waiting))))
        for outcome in ended:
            has_saved = outcome.offset in saved_offsets
            is_spent = False
            with self._changed:
                call = self._waiting.pop(outcome.offset, None)
                # Only a result that is streamed, or whose queue nothing else can read, may be deleted early.
                if call is not None and (call.is_streamed or self.spent.takes_all):
                    is_spent = self._mark_if_spent(call, outcome, has_saved)

            # Resolve the call and all its twins, and unlink them.
            while call is not None:
                call.settle(outcome)
                call.twin, call = None, call.twin
            if is_spent:
                self.spent.add(outcome, has_saved)

        if not outcomes:
            self._forget_abandoned_jobs()

    def _count_idle_read(self) -> None:
        """Count a read that has returned no outcome. At certain counts, check whether any pool can run the calls."""
        self._idle_reads += 1
        if self._idle_reads % VERSION_CHECK_READS == 1:
            self._fail_for_other_python()
        if self._idle_reads in WARN_AT_IDLE_READS and self._waiting and not self._is_patient:
            self._warn_if_not_taken()

    def _forget_abandoned_jobs(self) -> None:
        """Stop waiting for other programs' jobs if all futures that have joined them are cancelled."""
        with self._changed:
            for offset, call in [*self._waiting.items()]:
                if all(map(Call.is_done, call.with_twins())):
                    del self._waiting[offset]

    def _mark_if_spent(self, call: Call, outcome: JobOutcome, has_saved: bool) -> bool:
        """Return whether the broker may delete a result once its future has it. The caller holds the lock."""
        data = outcome.data or b""
        may_be_needed = not call.is_of_map and (len(data) >= COPIED_BYTES or is_stub(data))
        if call.is_input or (may_be_needed and self.spent.has_room(outcome)):
            self.spent.keep_for(call, outcome, has_saved)
        else:
            call.is_spent = True
        return call.is_spent

    def _explain_cancellations(self, outcomes: Sequence[JobOutcome]) -> None:
        """Add to each cancelled outcome the error of the earlier stage that has caused the cancellation."""
        try:
            if outcomes:
                self._run(explain_outcomes(outcomes, self._first_errors))
        except PenstockError as error:  # do not raise, or the outcomes just read would be lost
            log.warning("the errors of earlier stages cannot be read: %s", error)

    def _admit_and_list_offsets(self) -> Container[int]:
        self._admit()  # some of the outcomes just read may belong to jobs that were sent during the read
        return self._waiting

    def _print_logs(self, logged: Iterable[int]) -> None:
        """Print the logs of jobs that have just finished and, once a second, the new lines of running jobs."""
        try:
            self._run(self._printer.show([offset for offset in logged if offset in self._waiting]))
            if time.monotonic() >= self._printed_s + PRINT_INTERVAL_S:
                self._printed_s = time.monotonic()
                self._run(self._printer.show_running(self._waiting.keys() - {*logged}))
        except PenstockError as error:  # do not raise, or the outcomes just read would be lost
            log.warning("the output of some calls cannot be read: %s", error)

    def _fail_for_other_python(self) -> None:
        """Cancel and fail the calls with bytecode if all pools have another version of Python."""
        find_mismatch = cache(self.find_version_mismatch)

        def find_error(header: Any) -> Exception | None:
            has_bytecode = str((header or {}).get(TASK)).startswith(VERSIONED_CALL)
            return find_mismatch() if has_bytecode else None

        self.fail_unstarted(find_error)

    def fail_unstarted(self, error_of: Callable[[Any], Exception | None]) -> None:
        """Cancel and fail the queued calls for whose headers `error_of` returns an exception."""
        with self._changed:
            calls = [(call.receipt.offset, call) for call in self._collect_calls()]
        errors = {
            offset: error
            for offset, call in calls
            if offset is not None and (error := error_of(call.header)) is not None
        }

        if not errors:
            return

        infos = self._run(self._ref.tie(fetch_statuses(self.queue, errors)))
        queued = {info.offset for info in infos if info.status == JobStatus.QUEUED}
        # Fail only the calls that are still queued, and remember why, for the calls that depend on them.
        for offset, call in calls:  # The futures come first, because the reader thread would mark them as cancelled.
            if offset in queued:
                self.refusals[f"{self.queue}/{offset}"] = errors[offset]
                call.fail(errors[offset])

        if queued:
            self._run(self._ref.tie(cancel_jobs(self.queue, spans_of(sorted(queued)))))

    def _warn_if_not_taken(self) -> None:
        """Warn if no pool takes the calls, since a waiting program otherwise looks busy.

        If the pools accept all calls, the newest is checked, because it is the least likely to be running.
        """
        untaken = self._run(find_first_untaken(self.queue, spans_of(sorted(self._waiting))))
        offset = max(self._waiting) if untaken is None else untaken
        if reason := self._run(describe_problem(self.queue, offset)):
            count_text = f"{len(self._waiting)} calls wait" if len(self._waiting) > 1 else "1 call waits"
            log.warning("%s, and %s/%d %s", count_text, self.queue, offset, reason)

    def _fail_all(self, error: Exception, keeps_sent: bool = False) -> None:
        """Fail all pending calls. With `keeps_sent`, spare those whose offsets are not known yet."""
        with self._changed:
            retained: list[Call] = []
            if keeps_sent:
                retained = self._sent
                self._sent = []  # This hides them from `_collect_calls`.
            calls = self._collect_calls()
            self._arrays.clear()
            self._waiting = {}
            self._sent = retained
        for call in calls:
            call.fail(self.broker_lost_error or error)

"""Handles the end of every call: charges its time to its queue, and applies the verdict from `verdicts.py`.

A *chunk* is a range of jobs that were sent to a rank together, and `chunk.chunk` is its number. A *group* describes
the leased jobs that the chunk comes from. A *fault* is the failure of one job, and a *culprit* is a job that made a
whole call of a batch task fail. A *sizer* chooses the sizes of a batch task's calls, and is None for other tasks.
"""

import logging
import math
from collections.abc import Callable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from ...client.types.job_errors import reason_of
from ...protocol.large_values import total_inline_size
from ..protocol.frames import EndedJob, Fault, unpack
from ..protocol.job_errors import as_shared
from .batch_sizes import BatchSizer
from .pool_jobs import PoolJobs
from .rank_load import Assignment
from .verdicts import EndKind, Sizing, Verdict, decide, have_all_failed

log = logging.getLogger("penstock")

LOG_INTERVAL_S = 10.0  # The minimum interval between log lines about failed calls.
WRONG_COUNT_WARNING = (
    "the batch task {task} did not return one result for each of {size} jobs, so they run again and its calls stay "
    "small: return a list as long as the input, or set a limit such as batch={proven}"
)


class CallEnd(NamedTuple):
    """How a call of the `size` jobs from index `first` has ended. It may also stand for several calls that returned."""

    kind: EndKind
    chunk: Assignment
    first: int
    size: int
    seconds: float = 0.0  # The time in the task's function, if it is known.
    faults: Sequence[Fault] = ()  # The errors of the jobs, or the error of the whole call.
    results: Sequence[bytes | None] = ()
    record: Callable[[], None] = lambda: None  # Notes the runs of the jobs. It is called only if they leave the pool.
    transfer_s: float = 0.0  # The time for scattering and gathering, which are fixed costs of a batch too.
    wait_s: float = 0.0  # The time for which the average rank has waited for the slowest rank.
    earlier: Sequence[Assignment] = ()  # Further chunks of concurrent jobs that ran in the same process.

    @property
    def jobs_per_process(self) -> int:
        return math.ceil(self.size / len(self.chunk.processes))


class CallEnds:
    """Receives the reports of all strategies about calls that have ended."""

    def __init__(self, jobs: PoolJobs) -> None:
        self._jobs = jobs
        self._scheduler = jobs.scheduler
        self._in_flight = jobs.in_flight
        self._logged_s = -math.inf

    def report(self, end: CallEnd) -> None:
        """Charge a call, and settle or requeue its jobs. Unless the call has returned, its chunk leaves its ranks."""
        chunk = end.chunk
        sizer = self._find_sizer(end)
        seconds = end.seconds
        if end.kind is not EndKind.RETURNED:  # This includes the wait for a new process, which failures make necessary.
            seconds = max(seconds, self._scheduler.get_uncounted_s(chunk.chunk, self._jobs.clock.now_s()))
        # Chunks that ran in the same process share its time equally.
        self._charge(chunk, end.size, seconds / (1 + len(end.earlier)))
        for earlier_chunk in end.earlier:
            shared_s = self._scheduler.get_uncounted_s(earlier_chunk.chunk, self._jobs.clock.now_s())
            self._charge(earlier_chunk, earlier_chunk.size, shared_s / (1 + len(end.earlier)))

        match decide(end.kind, end.size, end.faults, end.seconds, self._describe_size(end, sizer)):
            case Verdict.ACCEPT:
                self._accept(end, sizer)
            case Verdict.FAIL:
                self._fail(end, seconds)
            case Verdict.REPEAT:
                self._jobs.requeue([*end.earlier, chunk])
            case Verdict.HALVE:
                self._record_failure(end, sizer)
                unfinished = [
                    (assignment.chunk, *span)
                    for assignment in (*end.earlier, chunk)
                    for span in self._jobs.find_unfinished(assignment)
                ]
                self._scheduler.requeue_halves(unfinished, is_suspect=end.kind is EndKind.SUSPECTED)
            case Verdict.RUN_SINGLY:
                self._record_failure(end, sizer)
                self._scheduler.requeue(chunk.chunk, self._jobs.find_unfinished(chunk), single=True)
            case Verdict.SHRINK:
                self._record_failure(end, sizer)
                self._jobs.requeue([chunk])
            case Verdict.STOP_GROWING:
                assert sizer is not None
                self._stop_growing(end, sizer)
                self._jobs.requeue([chunk])

    def report_concurrent(
        self, ended_jobs: Sequence[EndedJob], results: Sequence[bytes | None], faults: Sequence[Fault]
    ) -> None:
        """Charge and settle concurrent jobs, each of which had its own call. `faults` indexes `ended_jobs`."""
        # Learn from the jobs that have succeeded.
        for job, result in zip(ended_jobs, results, strict=True):
            if result is not None:
                group = self._in_flight.group(job.batch)
                # `job.seconds` is the job's share of a rank that runs several jobs at once, so scale it back to a
                # duration.
                self._jobs.time_left.record_run(group.task, job.seconds * self._scheduler.concurrency[group.task])
                self._jobs.renewals.record_success(group)

        # Charge each chunk for its jobs.
        for chunk, chunk_jobs in groupby(ended_jobs, attrgetter("chunk")):
            times = [job.seconds for job in chunk_jobs]
            self._charge(self._scheduler.assignment(chunk), len(times), sum(times))
            for seconds in times:
                self._scheduler.record_end(chunk, 1, seconds)

        messages = [self._in_flight.settle(job.batch, job.job_index, 1)[0] for job in ended_jobs]
        self._jobs.settlement.settle(messages, results, faults, 0)

    def _charge(self, chunk: Assignment, count: int, seconds: float) -> None:
        """Add the time of a call of `count` jobs to its queue's share of the pool, and to the pool's time estimates."""
        now_s = self._jobs.clock.now_s()
        work_s = seconds * len(chunk.ranks)
        queue = self._in_flight.group(chunk.batch).queue
        self._jobs.shares.add(queue, count, work_s, now_s)
        self._jobs.next_lease.record_run(queue, work_s / count)
        self._jobs.ahead.record_run(work_s / count)
        self._jobs.renewals.record_call(
            chunk.ranks[0], self._scheduler.assigned_at_ms(chunk.chunk) / 1000, seconds, now_s
        )

    def _find_sizer(self, end: CallEnd) -> BatchSizer | None:
        """Return the sizer of a batch task, unless the report is not about one call of a size that it could choose."""
        if end.chunk.single or (end.kind is EndKind.RETURNED and end.size < end.chunk.size):
            return None
        return self._scheduler.batches.sizer_of(end.chunk.chunk)

    def _describe_size(self, end: CallEnd, sizer: BatchSizer | None) -> Sizing:
        if sizer is None:
            return Sizing()
        per_process = end.jobs_per_process
        is_on_mpi = self._scheduler.is_on_mpi(end.chunk.chunk)
        return Sizing(
            sizer.is_grown(per_process), per_process <= sizer.ceiling.proven_size, sizer.shortest_s, is_on_mpi
        )

    def _accept(self, end: CallEnd, sizer: BatchSizer | None) -> None:
        """Learn from a call in which each job has its own result or error, and settle its jobs."""
        chunk = end.chunk
        faults = end.faults
        group = self._in_flight.group(end.chunk.batch)
        if len(faults) < end.size:
            self._jobs.renewals.record_success(group)
        if not faults:
            self._jobs.time_left.record_run(group.task, end.seconds)

        if sizer is not None:
            self._jobs.ahead.lower_estimate(end.seconds * len(chunk.ranks) / end.size)
            # Track the size of a result. The estimate rises at once, but at most halves with each call.
            if results := [*filter(None, end.results)]:
                sizer.result_bytes = max(total_inline_size(results) / len(results), sizer.result_bytes / 2)
            # The size has worked if some job has succeeded. But if the jobs are divided unevenly among processes, the
            # failures may be all jobs of a process with a larger share, so there must be fewer failures than that.
            if len(faults) < (end.jobs_per_process if end.size % len(chunk.processes) else end.size):
                sizer.record_success(end.jobs_per_process, end.seconds + end.transfer_s, end.wait_s)
            # MPI ranks that fail together may have just one job each, so that no rank has seen a whole list fail.
            if len(chunk.processes) > 1 and have_all_failed(faults, end.size):
                faults = [*map(as_shared, faults)]

        self._settle(end, end.seconds, end.results, faults)

    def _fail(self, end: CallEnd, seconds: float) -> None:
        (fault,) = end.faults
        chunk = end.chunk
        is_culprit = bool(self._in_flight.group(chunk.batch).batch_max) and not fault.interrupted
        faults = [fault._replace(job_index=end.first + offset, is_culprit=is_culprit) for offset in range(end.size)]
        self._settle(end, seconds, [None] * end.size, faults)
        if self._jobs.find_unfinished(chunk):
            self._jobs.requeue([chunk])

    def _settle(self, end: CallEnd, seconds: float, results: Sequence[bytes | None], faults: Sequence[Fault]) -> None:
        """Record the end of a call with the scheduler, and report the outcomes of its jobs to the broker."""
        group = self._in_flight.group(end.chunk.batch)
        # If the last attempts of a batch task have failed in a shared call, they run again instead of dying.
        is_last_failure = group.is_last and group.batch_max and faults
        if is_last_failure and (spared := self._choose_spared(end, faults)):
            self._spare(end, spared, seconds, results, faults)
            return

        # Update the records and the estimates.
        culprits = [fault for fault in faults if fault.is_culprit]
        end.record()
        if is_last_failure and not culprits:
            self._scheduler.batches.record_last_failure(end.chunk.chunk)
        else:
            self._scheduler.batches.record_end(end.chunk.chunk, end.size, bool(culprits))
        self._scheduler.record_end(end.chunk.chunk, end.size, seconds)

        # Take the jobs out of the pool, and remember the culprits that will be retried.
        in_delivery_order = self._in_flight.find_delivery_order(end.chunk.batch, end.first, end.size)
        messages = self._in_flight.settle(end.chunk.batch, end.first, end.size)
        for fault in culprits:
            if not fault.final:
                self._jobs.culprits.add(messages[fault.job_index - end.first])
        # Reorder the jobs and their results as they were delivered, because consecutive jobs are reported as one range.
        if in_delivery_order and not faults:
            by_job = dict(zip(map(id, messages), results, strict=True))
            messages = in_delivery_order
            results = [by_job[id(message)] for message in in_delivery_order]
        self._jobs.settlement.settle(messages, results, faults, end.first)

    def _choose_spared(self, end: CallEnd, faults: Sequence[Fault]) -> list[int]:
        """Return the indexes of the failed jobs whose last attempt does not count, because they have shared a call.

        Jobs that were interrupted, put back or cancelled are not included.
        """
        group = self._in_flight.group(end.chunk.batch)
        is_cancelled = self._jobs.settlement.cancelled.holds
        if end.chunk.is_alone:
            return []
        # If the call has returned, each job has its own error. Only errors of the task itself may come from the
        # sharing.
        if end.kind is EndKind.RETURNED:
            faults = [fault for fault in faults if fault.is_of_task]
        failed_indexes = (
            fault.job_index for fault in faults if not (fault.interrupted or fault.is_put_back or fault.is_cancelled)
        )
        return [index for index in failed_indexes if not is_cancelled(group.messages[index])]

    def _spare(
        self, end: CallEnd, spared: list[int], seconds: float, results: Sequence[bytes | None], faults: Sequence[Fault]
    ) -> None:
        """Let the jobs at the indexes `spared` run again in halves, and settle the other jobs of the call."""
        chunk = end.chunk.chunk
        batch = end.chunk.batch
        in_flight = self._in_flight
        group = in_flight.group(batch)

        # Move the spared jobs into a batch of their own, which the scheduler runs in halves.
        spared_group = group._replace(messages=[in_flight.settle(batch, index, 1)[0] for index in spared])
        self._scheduler.search_among(chunk, in_flight.add(spared_group), len(spared))
        unsettled = in_flight.find_unfinished(batch, end.first, end.size)
        if unsettled:
            end.record()
        self._scheduler.record_end(chunk, end.size, seconds)

        # Settle each range of the other jobs with its own results and faults.
        fault_by_index = {fault.job_index: fault for fault in faults}
        for first, size in unsettled:
            range_faults = [fault_by_index[index] for index in range(first, first + size) if index in fault_by_index]
            range_results = results[first - end.first : first - end.first + size]
            self._jobs.settlement.settle(in_flight.settle(batch, first, size), range_results, range_faults, first)

    def _record_failure(self, end: CallEnd, sizer: BatchSizer | None) -> None:
        """Limit the size of the next calls after a batch has failed and its jobs run again.

        The error is logged, at most once in LOG_INTERVAL_S, because no job records it if the jobs then succeed.
        """
        if sizer is None or end.kind in (EndKind.CANCELLED, EndKind.SUSPECTED):
            return
        sizer.ceiling.record_failure(end.jobs_per_process)
        if self._jobs.clock.now_s() - self._logged_s >= LOG_INTERVAL_S:
            self._logged_s = self._jobs.clock.now_s()
            log.warning(
                "a call of the task %s with %d jobs has failed, so they run again in smaller batches: %s",
                self._in_flight.group(end.chunk.batch).task,
                end.size,
                reason_of(unpack(end.faults[0].error)),
            )

    def _stop_growing(self, end: CallEnd, sizer: BatchSizer) -> None:
        if sizer.may_grow:
            group = self._in_flight.group(end.chunk.batch)
            line = WRONG_COUNT_WARNING.format(
                task=group.task, size=end.jobs_per_process, proven=sizer.ceiling.proven_size
            )
            log.warning("%s", line)
            self._jobs.settlement.log_to_job(group.messages[end.first + end.size - 1], line)
        sizer.stop_growing()

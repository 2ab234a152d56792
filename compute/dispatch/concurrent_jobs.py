"""Runs the jobs of concurrent tasks, of which a worker process runs several at once.

A worker process starts these jobs as soon as it receives them, and does not record them individually in its running
slot. So the scheduler's chunks show which jobs are running. The slot only shows when the process became ready for
concurrent jobs (a new process first has to import the tasks).

The worker process itself stops cancelled coroutines and jobs that exceed their time limit. It cannot do that while a
job blocks the event loop or the whole interpreter. In that case the supervisor kills the process, and identifies the
responsible job as it does after a crash.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from ...protocol.job_needs import NOTHING, Needs
from ..protocol.frames import EndedJob, Fault, Frame, Jobs, Kind, unpack, unpack_ended
from ..protocol.job_errors import format_timeout
from ..protocol.running_slots import CONCURRENT, Running
from ..tasks.task import Task
from .call_ends import CallEnd, CallEnds
from .concurrent_load import Doubt
from .in_flight import Call, Group
from .pool_jobs import PoolJobs
from .processes import Death
from .rank_load import Assignment
from .strategy import DispatchStrategy
from .verdicts import EndKind

LATE_S = 2.0  # How long a job may continue past its time limit, so that a coroutine can clean up.


class _Chunk(NamedTuple):
    """A chunk of concurrent jobs that has started.

    `unfinished` lists the unfinished jobs as (first index, count) ranges.
    """

    assignment: Assignment
    unfinished: list[tuple[int, int]]
    since_s: float
    process: Running  # The status that the chunk's worker process has published in shared memory.

    @property
    def rank(self) -> int:
        return self.assignment.ranks[0]


class ConcurrentJobs(DispatchStrategy):
    def __init__(self, jobs: PoolJobs, ends: CallEnds) -> None:
        super().__init__(jobs, ends)
        # The chunks that had long-running jobs at the last call of `check_running`.
        self._long_chunks: set[int] = set()
        # For each rank that is being killed because of a time limit: its process, and the jobs that it had when that
        # was decided, as (chunk, (first index, count)).
        self._jobs_at_kill: dict[int, tuple[Running, list[tuple[Assignment, tuple[int, int]]]]] = {}
        # For each rank, the jobs whose threads have exceeded their time limits. They keep their leases until the
        # process is dead, so that they can save while they clean up.
        self._stuck: dict[int, list[tuple[EndedJob, Fault]]] = {}

    @staticmethod
    def can_run(task: Task[..., Any], needs: Needs) -> bool:
        return task.concurrency > 1 and needs == NOTHING  # A job that declares resource needs runs alone.

    def start(self, assignment: Assignment, group: Group, jobs: Jobs) -> None:
        self._jobs.send(Kind.CONCURRENT, assignment, group, jobs)

    def handle_frame(self, frame: Frame) -> None:
        """Handle a frame in which a worker process reports concurrent jobs that have ended."""
        ended_jobs, results, faults, runs = unpack_ended(frame.payload)
        # If the process is suspected of being broken, its record of doubt learns how each job has ended.
        if (doubt := self._jobs.scheduler.doubts.get(frame.rank)) is not None:
            for job, result in zip(ended_jobs, results, strict=True):
                task = self._jobs.in_flight.group(job.batch).task
                # `job.seconds` is the job's share of the rank's time, so scale it back to a duration.
                doubt.record_call(task, job.seconds * self._jobs.scheduler.concurrency[task], result is not None)

        for batch, run in runs:
            self._jobs.record(batch, run, (frame.rank,))

        # A stuck job has exceeded its time limit in a thread, which cannot be stopped. Restart the process, and settle
        # such jobs only after its death.
        if stuck := [(ended_jobs[fault.job_index], fault) for fault in faults if ended_jobs[fault.job_index].stuck_s]:
            self._stuck.setdefault(frame.rank, []).extend(stuck)
            for job, fault in stuck:
                call = Call((frame.rank,), job.batch, job.job_index, 1, self._jobs.clock.now_s() - job.stuck_s)
                self._jobs.spans.record_aborted([call], fault.error)
            self._jobs.workers.restart(frame.rank)
            # Go on with the other jobs. Each fault refers to its job by position, so renumber the faults.
            unstuck_indexes = [index for index, job in enumerate(ended_jobs) if not job.stuck_s]
            faults = [
                fault._replace(job_index=unstuck_indexes.index(fault.job_index))
                for fault in faults
                if fault.job_index in unstuck_indexes
            ]
            ended_jobs = [ended_jobs[index] for index in unstuck_indexes]
            results = [results[index] for index in unstuck_indexes]

        if ended_jobs:
            self._ends.report_concurrent(ended_jobs, results, faults)

    def record_doubts(self, frame: Frame) -> None:
        """Record the tasks whose last attempts a process refuses because it may be broken.

        The frame's payload lists these tasks, and is empty once the doubts are over. If the frame names a chunk, the
        process has just refused its jobs from `frame.first` on, so they wait again.
        """
        doubts = self._jobs.scheduler.doubts
        tasks = unpack(frame.payload)
        if frame.chunk:
            doubts.setdefault(frame.rank, Doubt(self._jobs.in_flight.group(frame.batch)._replace(messages=())))
            self._jobs.scheduler.cut(frame.chunk, frame.first)
        if tasks:
            doubts[frame.rank].tasks = tasks
        else:
            del doubts[frame.rank]

    def list_running(self) -> Iterator[Call]:
        for chunk in self._iter_started_chunks():
            yield from self._iter_calls(chunk.assignment, chunk.since_s)

    def check_running(self, now_s: float, long_s: float) -> int:
        """Kill the processes with overdue jobs, and report the jobs that have run for `long_s`.

        Return the number of ranks that are full.
        """
        chunks = [*self._iter_started_chunks()]
        if chunks:
            self._jobs.schedule_check(long_s)
        # For each rank, the time at which it last started new jobs.
        last_start_s = {chunk.rank: chunk.since_s for chunk in chunks}

        self._kill_overdue(chunks, now_s)
        self._report_newly_long(chunks, now_s, long_s)

        # A rank counts as full if it has started no job for `long_s` although jobs are waiting.
        full_ranks = [
            rank for rank, since_s in last_start_s.items() if now_s - since_s >= long_s and self._jobs.scheduler.waiting
        ]
        if full_ranks:
            # The ranks cannot keep up, so raise the estimated run time to stop the pool from leasing jobs in advance.
            self._jobs.ahead.raise_estimate(self._jobs.scheduler.ranks)
        return len(full_ranks)

    def _kill_overdue(self, chunks: Sequence[_Chunk], now_s: float) -> None:
        """Kill each process with a job beyond its time limit, and remember which jobs it had, for `handle_death`."""
        overdue = {}
        for chunk in chunks:
            limit_s = self._jobs.in_flight.group(chunk.assignment.batch).time_limit_s
            if limit_s is not None and now_s - chunk.since_s > limit_s + LATE_S:
                overdue[chunk.rank] = chunk.process, limit_s
        for rank, (process, limit_s) in overdue.items():
            # Keep the first record for a process, because the kill is repeated at each check until the process is dead.
            if rank not in self._jobs_at_kill or self._jobs_at_kill[rank][0] != process:
                unfinished = [
                    (chunk.assignment, span) for chunk in chunks if chunk.rank == rank for span in chunk.unfinished
                ]
                self._jobs_at_kill[rank] = process, unfinished
            self._jobs.workers.kill(rank, process, "Timeout", format_timeout(limit_s))

    def _report_newly_long(self, chunks: Sequence[_Chunk], now_s: float, long_s: float) -> None:
        """Tell the broker that the jobs of a chunk are running, once the chunk has run for `long_s`."""
        already_long = self._long_chunks
        self._long_chunks = {chunk.assignment.chunk for chunk in chunks if now_s - chunk.since_s >= long_s}
        jobs_by_rank: Counter[int] = Counter()
        for chunk in chunks:
            jobs_by_rank[chunk.rank] += sum(size for _, size in chunk.unfinished)
        for chunk in chunks:
            if chunk.assignment.chunk in self._long_chunks and chunk.assignment.chunk not in already_long:
                self._jobs.report_running(self._iter_calls(chunk.assignment, chunk.since_s), jobs_by_rank[chunk.rank])

    def stop(self, batch: int, index: int) -> None:
        for chunk in self._iter_started_chunks():
            if chunk.assignment.batch == batch and any(0 <= index - first < size for first, size in chunk.unfinished):
                self._jobs.workers.restart(chunk.rank)

    def handle_death(self, death: Death, chunks: Sequence[Assignment]) -> bool:
        """Handle the death of a worker process, and return whether it was running jobs.

        If it was running several jobs, none of them fails. They run again in halves until the crashing job is found.
        """
        running = death.running
        scheduler = self._jobs.scheduler
        # Fail the jobs that were stuck beyond their time limit, with their own error if they had raised one.
        if stuck := self._stuck.pop(death.rank, None):
            for job, timeout in stuck:
                (fault,) = self._jobs.in_flight.take_failures(job.batch, job.job_index, 1) or [timeout]
                self._ends.report_concurrent([job], [None], [fault._replace(job_index=0)])
            chunks = [*scheduler.chunks_of(death.rank)]

        # Settle the jobs whose tasks had already raised. Settling changes the rank's chunks, so read them again.
        since_s = 0.0 if running is None else running.started_ns / 1e9
        if has_failed_jobs := self._settle_failed(chunks, since_s):
            chunks = [*scheduler.chunks_of(death.rank)]
        calls = (call for chunk in chunks for call in self._iter_calls(chunk, since_s))
        self._jobs.spans.record_aborted(calls, death.error)

        # Report the remaining jobs as one call. `has_crashed` means that the process died while it ran concurrent jobs.
        # Each item of `unfinished` is (chunk, (first index, count)).
        unfinished = [(chunk, span) for chunk in chunks for span in self._jobs.find_unfinished(chunk)]
        has_crashed = running is not None and running.batch == CONCURRENT
        if not unfinished:
            return has_crashed

        chunk, (index, _) = unfinished[-1]
        end = CallEnd(EndKind.SUSPECTED, chunk, index, sum(size for _, (_, size) in unfinished), earlier=chunks[:-1])
        # Blame a job only if it was the only one. After a kill, it must also have been the only one when the kill was
        # decided, because the job that caused the kill may have finished since, and left an innocent job behind.
        killed_process, jobs_at_kill = self._jobs_at_kill.pop(death.rank, (None, unfinished))
        if not has_crashed:
            end = end._replace(kind=EndKind.STOPPED)
        elif end.size == 1 and not has_failed_jobs and (killed_process != running or jobs_at_kill == unfinished):
            record = partial(self._jobs.record_aborted, next(self._iter_calls(chunk, since_s)))
            end = end._replace(kind=EndKind.CRASHED, faults=[Fault(index, death.error)], record=record)
        self._ends.report(end)
        return has_crashed

    def _settle_failed(self, chunks: Sequence[Assignment], process_s: float) -> bool:
        """Settle the jobs whose tasks had raised before their process died, and return whether there were any.

        `process_s` is when the process became ready for concurrent jobs.
        """
        in_flight = self._jobs.in_flight
        failed = [
            (chunk, fault)
            for chunk in chunks
            for fault in in_flight.take_failures(chunk.batch, chunk.first, chunk.size)
        ]
        for chunk, fault in failed:
            call = Call(chunk.ranks, chunk.batch, fault.job_index, 1, self._get_start_s(chunk, process_s))
            self._jobs.spans.record_aborted([call], fault.error)
            self._jobs.record_aborted(call)

            concurrency = self._jobs.scheduler.concurrency[in_flight.group(chunk.batch).task]
            # The job has shared its rank, so it is charged only its part of the time.
            seconds = (self._jobs.clock.now_s() - call.since_s) / concurrency
            job = EndedJob(chunk.chunk, chunk.batch, fault.job_index, seconds, 0.0)
            self._ends.report_concurrent([job], [None], [fault._replace(job_index=0)])
        return bool(failed)

    def take_back(self) -> None:
        """Do nothing, because concurrent jobs start immediately and are never queued on a rank."""

    def _iter_started_chunks(self) -> Iterator[_Chunk]:
        """Yield the chunks that have started, in the order in which they were assigned to each rank."""
        for rank in self._jobs.scheduler.all_ranks:
            process = self._jobs.slots.read(rank)
            if process is not None and process.batch == CONCURRENT:
                for chunk in self._jobs.scheduler.chunks_of(rank):
                    if unfinished := self._jobs.find_unfinished(chunk):
                        yield _Chunk(chunk, unfinished, self._get_start_s(chunk, process.started_ns / 1e9), process)

    def _get_start_s(self, chunk: Assignment, process_s: float) -> float:
        """Return when the chunk started. `process_s` is when its process became ready for concurrent jobs."""
        return max(process_s, self._jobs.scheduler.assigned_at_ms(chunk.chunk) / 1e3)

    def _iter_calls(self, chunk: Assignment, process_s: float) -> Iterator[Call]:
        since_s = self._get_start_s(chunk, process_s)
        for first, size in self._jobs.find_unfinished(chunk):
            for index in range(first, first + size):
                yield Call(chunk.ranks, chunk.batch, index, 1, since_s)

"""The jobs of collective tasks: several MPI ranks run one together.

All members of a job answer, and the lowest rank has the result. Three things can only be stopped by the end of all
ranks (`overdue_ranks`): a job beyond its time limit; one that was cancelled and does not end; and one in which a member
has raised, while the others wait for it in an MPI call. It is known then which job is the cause: it fails, and the
others run again on new ranks, in the same attempt.

If the ranks die by themselves, a job that ran alone is the cause. If several ran, nobody knows which of them it was. So
they run again one after the other, as suspects, and none of them is charged.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from ...peers.job_needs import Needs
from ..protocol.frames import Fault, Frame, Jobs, Kind, pack, unpack, unpack_results
from ..protocol.job_errors import Stacks, job_cancelled, pack_error, with_stacks
from ..tasks.task import Task
from .chunks import Assignment
from .in_flight import Call, Group
from .pool_jobs import PoolJobs
from .processes import Processes
from .way import Way

MEMBERS_END_S = 2.0  # how long the other members of a failed job may take to end
COMMUNICATORS_MAX = 256  # that the ranks keep; MPI has room for about 2,000. Others are made and freed for each job


@dataclass(slots=True)
class _Running:
    assignment: Assignment
    limit_s: float | None
    deadline_s: float  # when the ranks are ended because of this job
    waiting: set[int]  # the ranks that have not answered
    since_s: float
    is_long: bool = False
    result: bytes | None = None
    seconds: float = 0.0
    faults: list[tuple[int, Fault]] = field(default_factory=list)

    @property
    def fault(self) -> Fault | None:
        """If several members have failed, that of the lowest rank counts."""
        return min(self.faults, key=lambda each: each[0])[1] if self.faults else None


class CollectiveJobs(Way):
    """`ranks` is set while the MPI ranks can run jobs."""

    def __init__(self, jobs: PoolJobs) -> None:
        super().__init__(jobs)
        self.ranks: Processes | None = None
        self._running: dict[int, _Running] = {}  # by chunk
        self._communicators: set[tuple[int, ...]] = set()  # that the ranks keep

    @staticmethod
    def runs(task: Task[..., Any], needs: Needs) -> bool:
        return task.collective

    def start(self, assignment: Assignment, group: Group, jobs: Jobs) -> None:
        chunk, ranks, batch, first, size, *_ = assignment
        if self._jobs.settlement.cancelled.holds(group.messages[first]):
            # Its members could see the flag at different times.
            self._jobs.ended(chunk, batch, first, 0.0, [None], [Fault(first, job_cancelled(ranks[0]))])
            return
        assert self.ranks is not None
        members, now_s = assignment.processes, time.monotonic()
        deadline_s = math.inf if group.time_limit_s is None else now_s + group.time_limit_s
        self._running[chunk] = _Running(assignment, group.time_limit_s, deadline_s, set(members), now_s)
        keep = members in self._communicators or len(self._communicators) < COMMUNICATORS_MAX
        if keep:
            self._communicators.add(members)
        metadata = self._jobs.spans.begin(batch, first, jobs.metadata, ranks[0])
        payload = pack([*jobs._replace(metadata=metadata), members, keep])
        for rank in members:
            self.ranks.send(Frame(Kind.COLLECTIVE, chunk, batch, first, size, rank, payload=payload))

    def ended(self, frame: Frame) -> None:
        """A member has answered."""
        job = self._running[frame.chunk]
        results, faults = unpack_results(frame.payload)
        job.waiting.remove(frame.rank)
        job.seconds = max(job.seconds, frame.seconds)
        job.faults += [(frame.rank, fault) for fault in faults]
        if frame.rank == job.assignment.ranks[0]:
            job.result = results[0]
        if not job.waiting:
            self._end(job)
        elif faults:
            job.deadline_s = min(job.deadline_s, time.monotonic() + MEMBERS_END_S)
            self._jobs.look_again(MEMBERS_END_S)

    def _end(self, job: _Running) -> None:
        """All members have answered."""
        (chunk, _, batch, first, *_), members, fault = job.assignment, job.assignment.processes, job.fault
        del self._running[chunk]
        self._jobs.spans.end(batch, first, fault)
        if fault is None:
            self._jobs.ended(chunk, batch, first, job.seconds, [job.result], [])
            return
        self._communicators.discard(members)
        if self.ranks is not None:
            for rank in members:
                self.ranks.send(Frame(Kind.FREE_COMMUNICATOR, rank=rank, payload=pack(members)))
        self._jobs.ended(chunk, batch, first, job.seconds, [None], [fault])

    def running(self) -> Iterator[Call]:
        for job in self._running.values():
            _, ranks, batch, first, *_ = job.assignment
            if self._jobs.in_flight.holds(batch, first):
                yield Call(ranks, batch, first, 1, job.since_s)

    def look(self, now_s: float, long_s: float) -> int:
        for job in self._running.values():
            if not job.is_long and now_s - job.since_s >= long_s:
                job.is_long = True
                self._jobs.report_running(job.assignment.batch, job.assignment.first, 1)
            self._jobs.look_again(min(job.deadline_s - now_s, math.inf if job.is_long else long_s))
        return sum(len(job.assignment.ranks) for job in self._running.values() if job.is_long)

    def stop(self, batch: int, place: int) -> None:
        for job in self._running.values():
            if (job.assignment.batch, job.assignment.first) == (batch, place):
                job.deadline_s = 0.0

    def take_back(self) -> None:
        """They begin at once."""

    @property
    def is_running(self) -> bool:
        """Does a job run?"""
        return bool(self._running)

    def overdue_ranks(self) -> list[int]:
        """The ranks of the jobs that only the end of all ranks can stop."""
        overdue = _overdue(self._running.values())
        return sorted({rank for job in overdue for rank in job.assignment.ranks})

    def ranks_died(self, rank: int | None, cause: str, stacks: Stacks, is_outside: bool = False) -> bool:
        """The ranks have ended, this one first. `is_outside`: no job can have done it. Returns whether a job may be the
        cause."""
        self.ranks = None
        running, self._running = [*self._running.values()], {}
        self._communicators.clear()
        # If the fault is outside, even a job beyond its time limit may have waited for a lost rank.
        faults = {} if is_outside else _faults_of(running, rank, cause, stacks)
        is_suspect = not faults and not is_outside  # which of them was it?
        for job in reversed(running):
            chunk, _, batch, first, *_ = job.assignment
            fault = faults.get(chunk)
            self._jobs.spans.end(batch, first, fault, f"the MPI ranks have ended: {cause}")
            if fault is not None:
                self._jobs.fail(batch, fault)
            left = self._jobs.in_flight.left(batch, first, 1)
            self._jobs.scheduler.requeue(chunk, left, single=True, is_suspect=is_suspect)
        return bool(running) and not is_outside


def _faults_of(running: list[_Running], rank: int | None, cause: str, stacks: Stacks) -> Mapping[int, Fault]:
    """The jobs that have ended the ranks, by chunk. {}: nobody knows."""
    if overdue := _overdue(running):
        return {job.assignment.chunk: _known_fault(job, stacks) for job in overdue}
    if len(running) != 1:
        return {}
    message = f"the job ended its MPI ranks: {cause}"
    error = pack_error("WorkerDied", message, rank, with_stacks(f"WorkerDied: {message}\n", stacks))
    return {running[0].assignment.chunk: Fault(running[0].assignment.first, error)}


def _overdue(running: Iterable[_Running]) -> list[_Running]:
    now_s = time.monotonic()
    return [job for job in running if job.deadline_s <= now_s]


def _known_fault(job: _Running, stacks: Stacks) -> Fault:
    members = {rank: stacks[rank] for rank in sorted(job.waiting) if rank in stacks}
    if job.fault is not None:
        known = unpack(job.fault.error)
        text = with_stacks(known["traceback"] + "The other ranks still ran, and were ended.\n", members)
        error = pack_error(known["type"], known["message"], known["rank"], text, known["arguments"])
        return job.fault._replace(error=error)
    message = f"the job ran longer than its time limit of {job.limit_s or 0.0:g} s: the ranks were ended"
    error = pack_error("Timeout", message, None, with_stacks(f"Timeout: {message}\n", members))
    return Fault(job.assignment.first, error)

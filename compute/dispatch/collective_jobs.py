"""Runs collective jobs, in which several MPI ranks work on one job and the lowest rank returns the result.

`mpi_calls.py` explains what happens when a collective job fails, hangs or crashes.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from ...protocol.job_needs import Needs
from ..process.job_meter import Used
from ..protocol.frames import Fault, Frame, Jobs, Kind, pack, unpack_results
from ..protocol.job_errors import make_cancelled_fault
from ..tasks.task import Task
from .call_ends import CallEnd
from .in_flight import Call, Group
from .mpi_calls import MEMBER_GRACE_S, MpiCall, MpiStrategy
from .processes import Team
from .rank_load import Assignment
from .verdicts import EndKind


@dataclass(slots=True, eq=False)
class _Job(MpiCall):
    result: bytes | None = None


class CollectiveJobs(MpiStrategy):
    @staticmethod
    def can_run(task: Task[..., Any], needs: Needs) -> bool:
        return task.collective

    def _send(self, assignment: Assignment, group: Group, jobs: Jobs, team: Team) -> None:
        """Send one job to all MPI ranks of `team`, unless the job has been cancelled.

        `first` is the job's index in its batch of leased jobs, which `group` describes.
        """
        chunk, ranks, batch, first, size, *_ = assignment
        if self._jobs.settlement.cancelled.holds(group.messages[first]):
            # Handle the cancellation here, because the job's ranks could each see the cancel flag at a different time.
            self._ends.report(
                CallEnd(EndKind.CANCELLED, assignment, first, 1, faults=[make_cancelled_fault(first, ranks[0])])
            )
            return

        members = [*team.ranks]
        self._calls.add(_Job(self, assignment, group.time_limit_s, team, set(members)))
        # Start the job's tracing span, whose context goes to the ranks in the metadata.
        metadata = self._jobs.spans.begin(batch, first, jobs.metadata, ranks[0])
        payload = pack([*jobs._replace(metadata=metadata), members])
        for rank in members:
            team.world.send(Frame(Kind.COLLECTIVE, chunk, batch, first, size, rank, payload=payload))

    def handle_frame(self, frame: Frame) -> None:
        """Handle a frame from one rank of a collective job, and end the job once all its ranks have replied.

        The frame has the rank's result or error. A CHECKED frame instead reports what the call has left behind in the
        MPI processes.
        """
        job = self._calls[frame.chunk]
        assert isinstance(job, _Job)
        if frame.kind is Kind.CHECKED:
            self._on_checked(job, frame)
        else:
            results, faults, runs = unpack_results(frame.payload)
            used = Used(runs[0].cpu_us, runs[0].memory_bytes) if runs else Used()
            # After a failure, the other ranks get MEMBER_GRACE_S to finish, since they may be waiting for the failed
            # rank. But if the function has returned and only its value is at fault, nobody is waiting, so there is no
            # limit.
            self._record_reply(
                job, frame, faults, used, math.inf if faults and faults[0].has_returned else MEMBER_GRACE_S
            )
            job.result = job.result or results[0]  # Only the first rank sends one.

        if job.is_over:
            self._calls.remove(job)
            self._end(job)

    def _end(self, job: _Job) -> None:
        """Report the outcome of a job after all of its ranks have replied."""
        (_, _, batch, first, *_) = job.assignment
        fault = job.fault
        self._jobs.spans.end(batch, first, fault)
        if fault is None:
            self._ends.report(self._describe_end(job, EndKind.RETURNED, [])._replace(results=[job.result]))
        else:
            self._ends.report(self._describe_end(job, EndKind.RAISED, [fault]))

    def list_running(self) -> Iterator[Call]:
        for job in self._list_calls():
            if self._jobs.in_flight.holds(job.assignment.batch, job.assignment.first):
                yield from job.parts()

    def stop(self, batch: int, index: int) -> None:
        for job in self._list_calls():
            if (job.assignment.batch, job.assignment.first) == (batch, index):
                job.cancel()

    def take_back(self) -> None:
        """Do nothing, because collective jobs are never queued on a rank."""

    def handle_aborted(self, call: MpiCall, fault: Fault | None, cause: str, is_suspect: bool) -> None:
        assert isinstance(call, _Job)
        if not call.waiting:  # The task had finished on all ranks.
            self._end(call)
            return
        _, _, batch, first, *_ = call.assignment
        self._jobs.spans.end(batch, first, fault, f"the MPI ranks have ended: {cause}")
        self._report_loss(call, fault, is_suspect)

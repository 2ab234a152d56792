"""Runs this rank's part of a collective job: one call of a task on several ranks, which may use MPI among them.

The task runs in the MPI process itself, so a crash ends all ranks. The supervisor then starts new ones, and the jobs in
the worker processes go on. `compute/dispatch/mpi_calls.py` explains how it handles failures.
"""

from __future__ import annotations

import time
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

from ...peers.errors import Interrupted, InvalidArgument
from ..protocol.frames import Fault, Frame, Kind, pack_results, unpack
from ..protocol.job_errors import pack_exception
from ..tasks.current_job import Running
from ..tasks.forks import OnlyParent
from ..tasks.job_metadata import BatchMetadata
from ..tasks.saved_values import JobOrigin
from ..tasks.task import Task
from ..tasks.task_module import Tasks
from .communicators import Communicators
from .progress_reporter import JobReporter
from .supervisor_link import SupervisorLink
from .task_caller import checked_arguments, pack_result

if TYPE_CHECKING:
    from ...client.tracing import Tracing


class CollectiveMember:
    """This rank's part in collective jobs. `origin` has no tracing, because the supervisor makes the span of the job.
    `tracing` makes the span of this rank below it."""

    def __init__(
        self,
        tasks: Tasks,
        origin: JobOrigin,
        tracing: Tracing | None,
        communicators: Communicators,
        link: SupervisorLink,
    ) -> None:
        self._tasks = tasks
        self._origin = origin
        self._tracing = tracing
        self._communicators = communicators
        self._link = link

    def run(self, frame: Frame) -> None:
        """Call the task, and send the result or the exception to the supervisor."""
        name, bodies, metadata, members = unpack(frame.payload)
        began = time.perf_counter()
        comm = self._communicators.for_task(tuple(members))
        results: list[bytes | None] = [None]
        faults: list[Fault] = []
        try:
            reporter = JobReporter(self._link.reports, frame.batch, silent=comm.Get_rank() != 0)
            jobs = tuple(BatchMetadata(*metadata).each())
            part = nullcontext() if self._tracing is None else self._tracing.member(jobs[0].headers)
            with part, Running(self._origin, jobs, reporter, frame.first, comm=comm):
                results = [self._call(self._tasks[name], comm, bodies[0])]
        except BaseException as error:
            final, interrupted = isinstance(error, InvalidArgument), isinstance(error, Interrupted)
            faults = [Fault(frame.first, pack_exception(error, frame.rank), final, interrupted)]
        seconds, payload = time.perf_counter() - began, pack_results(results, faults)
        self._link.send(frame._replace(kind=Kind.MEMBER_RESULT, seconds=seconds, payload=payload))

    def _call(self, task: Task[..., Any], comm: Any, body: bytes) -> bytes | None:
        arguments = checked_arguments(task, body)
        with OnlyParent():
            result = task.function(comm, **arguments)
        return pack_result(result, self._origin) if comm.Get_rank() == 0 else None

"""Collective jobs: one task that runs on several ranks at once and may use MPI among them.

They run in the ranks themselves, since a worker process has no MPI. So a crash here ends all ranks; the supervisor
starts new ones, and the jobs in the worker processes go on.

Each set of ranks gets a communicator of its own, which is kept for the next job, since creating one takes time. After a
job that failed it is freed (`free`): messages of that job may still be under way in it, and the next job would get
them.

If one member raises, the others may be blocked in an MPI call that waits for it, and nothing but the end of the ranks
can stop them. The supervisor does that if they do not end soon (`compute/dispatch/collective_jobs.py`).
"""

from __future__ import annotations

import socket
import time
from contextlib import nullcontext
from functools import partial
from typing import Any

from ...client.trace_choice import tracing_of_pool
from ...peers.errors import Interrupted, InvalidArgument
from ..process.printing import flush_output
from ..protocol.cancel_flags import CancelFlags
from ..protocol.frames import Fault, Frame, Kind, pack_results, unpack, write
from ..protocol.job_errors import pack_exception
from ..protocol.pool_settings import PoolSettings
from ..tasks.current_job import Running
from ..tasks.forks import OnlyParent
from ..tasks.job_metadata import BatchMetadata
from ..tasks.task import Task
from .progress_reporter import JobReporter, ReportSender
from .task_caller import arguments_of, pack_result

_GROUP_TAG = 2


class CollectiveMember:
    """This rank's part in collective jobs. `stream`: to the supervisor."""

    def __init__(self, mpi: Any, settings: PoolSettings, cancel_flags: CancelFlags, stream: socket.socket) -> None:
        self._origin = settings.origin()  # the supervisor makes the spans of collective jobs
        self._mpi = mpi
        self._rank: int = mpi.COMM_WORLD.Get_rank()
        self._report_sender = ReportSender(partial(write, stream), cancel_flags)
        self._tasks = settings.load_tasks()
        self.tracing = tracing_of_pool()
        if self.tracing is not None:
            self.tracing.rank = self._rank
        self._communicators: dict[tuple[int, ...], Any] = {}

    def run(self, frame: Frame) -> Frame:
        """Run this rank's part of the job. Returns the frame with its result."""
        name, bodies, metadata, members, keep = unpack(frame.payload)
        ranks = tuple(members)
        began = time.perf_counter()
        comm = self._communicator(ranks)
        results: list[bytes | None] = [None]
        faults: list[Fault] = []
        try:
            reporter = JobReporter(self._report_sender, frame.batch, silent=comm.Get_rank() != 0)
            jobs = tuple(BatchMetadata(*metadata).each())
            part = nullcontext() if self.tracing is None else self.tracing.member(jobs[0].headers)
            with part, Running(self._origin, jobs, reporter, frame.first, comm=comm):
                results = [self._call(self._tasks[name], comm, bodies[0])]
        except BaseException as error:
            final, interrupted = isinstance(error, InvalidArgument), isinstance(error, Interrupted)
            faults = [Fault(frame.first, pack_exception(error, self._rank), final, interrupted)]
        self._report_sender.flush()
        flush_output()
        if not keep and not faults:  # all members must decide alike, so the supervisor does it for them
            self._free(ranks)
        seconds, payload = time.perf_counter() - began, pack_results(results, faults)
        return frame._replace(kind=Kind.MEMBER_RESULT, rank=self._rank, seconds=seconds, payload=payload)

    def free(self, frame: Frame) -> None:
        """All members of a failed job have ended: free its communicator."""
        self._free(tuple(unpack(frame.payload)))

    def _free(self, ranks: tuple[int, ...]) -> None:
        comm = self._communicators.pop(ranks, None)
        if comm is not None:
            comm.Free()

    def _call(self, task: Task[..., Any], comm: Any, body: bytes) -> bytes | None:
        arguments = arguments_of(body)
        task.check(arguments)
        with OnlyParent():
            result = task.function(comm, **arguments)
        return pack_result(result, self._origin) if comm.Get_rank() == 0 else None

    def _communicator(self, ranks: tuple[int, ...]) -> Any:
        comm = self._communicators.get(ranks)
        if comm is None:
            world = self._mpi.COMM_WORLD
            group = world.Get_group().Incl(ranks)
            comm = self._communicators[ranks] = world.Create_group(group, _GROUP_TAG)
            group.Free()
        return comm

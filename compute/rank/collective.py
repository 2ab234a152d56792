"""Runs this rank's part of a collective job, which is one call of a task on several ranks that may use MPI.

The task runs in the MPI process itself, so a crash kills all ranks of its world. The supervisor then starts new ranks,
and other jobs keep running. `compute/dispatch/mpi_calls.py` explains how failures are handled.
"""

import time
from array import array
from collections.abc import Callable
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

from ...protocol.headers import BUNDLED, pool_option, without_suffix
from ...protocol.large_values import is_stub
from ...protocol.runs import ALONE, Run
from ..process.job_meter import meter
from ..protocol.frames import Fault, Frame, Kind, pack_results, unpack
from ..tasks.current_job import Running
from ..tasks.job_metadata import BatchMetadata, JobMetadata
from ..tasks.saved_values import JobOrigin
from ..tasks.task import Task
from .calling import Calling
from .mpi_waiting import wait
from .progress_reporter import JobReporter
from .supervisor_link import SupervisorLink
from .world_member import WorldMember

if TYPE_CHECKING:
    from ...client.tracing import Tracing

BCAST_BYTES_MAX = 1 << 30  # MPI counts bytes in 32-bit integers.


class CollectiveMember:
    """Runs this rank's part of collective jobs.

    `calling` has tracing disabled, because the supervisor creates the job's span. `tracing` creates this rank's child
    span.
    """

    def __init__(
        self,
        task_of: Callable[[str, Running], Task[..., Any]],
        calling: Calling,
        tracing: Tracing | None,
        world: WorldMember,
        link: SupervisorLink,
    ) -> None:
        self._task_of = task_of
        self._calling = calling
        self._tracing = tracing
        self._world = world
        self._link = link

    def run(self, frame: Frame) -> None:
        """Call the task, and send the result or the exception to the supervisor."""
        name, bodies, metadata, members = unpack(frame.payload)
        meter.start()
        started_s = time.perf_counter()
        # The task gets `comm`. The carrier is a second communicator, for the pool's own messages.
        comm, carrier = self._world.join(tuple(members))
        jobs = BatchMetadata(*metadata)
        if self._world.refuses(frame, name, jobs):  # The job needs new processes.
            return

        results: list[bytes | None] = [None]
        faults: list[Fault] = []
        (job,) = jobs.iter_jobs()
        calling = self._calling
        self._link.running = frame.chunk, self._world.begin(job)
        task = name  # The name is used for the error if the task cannot be loaded.
        try:
            # Only the first rank reports progress and log lines. The exception is an executor's call, because an
            # executor shows what all ranks print, as mpiexec does.
            is_silent = comm.Get_rank() != 0 and (not pool_option(name) or without_suffix(name) == BUNDLED)
            reporter = JobReporter(self._link.reports, frame.batch, is_silent)
            span = nullcontext() if self._tracing is None else self._tracing.member(job.headers)
            # Load the arguments and the task, and make the call. Only the first rank gets a result: the others get
            # `b""`.
            running = Running(calling.origin, (job,), reporter, frame.first, comm=comm, task=name)
            # A stub is a reference to a large body that is stored in the broker.
            body = _broadcast_body(carrier, calling.origin, job, bodies[0]) if is_stub(bodies[0]) else bodies[0]
            task = self._task_of(name, Running(calling.origin, (job,), reporter, frame.first))
            with span, running:
                results = [calling.call(task, body, job.headers, self._world.ranks_for(task, job)) or None]
        except BaseException as error:
            is_cancelled = self._link.reports.cancel_flags.holds(frame.batch, frame.first)
            faults = [calling.handle_error(frame.first, error, frame.rank, task, None if is_cancelled else job)]

        self._link.running = None
        # Record the outcome, because a failure may have broken this process. `b""` counts as a successful result.
        self._world.failures.record_call(name, (job,), faults or [b""], self._world.failures.count)
        seconds = time.perf_counter() - started_s
        # The supervisor fills in the times (0, 0 and None here), because the clocks of the ranks' hosts may differ.
        payload = pack_results(results, faults, [Run(frame.first, 1, 0, 0, ALONE, None, *meter.read_usage())])
        self._world.end(frame._replace(kind=Kind.MEMBER_RESULT, seconds=seconds, payload=payload), bool(faults))


def _broadcast_body(carrier: Any, origin: JobOrigin, job: JobMetadata, stub: bytes) -> Any:
    """Return the large body that `stub` refers to on all ranks. Only the first rank downloads it.

    If the download fails, all ranks raise an exception. `carrier` is the communicator for the pool's own messages.
    """
    size = array("q", [-1])  # -1 tells the other ranks that the download has failed.
    body = b""
    try:
        if carrier.Get_rank() == 0:
            body = origin.fetch_body(job, stub)
            size[0] = len(body)
    finally:
        wait(carrier.Ibcast(size))
    if size[0] < 0:
        raise RuntimeError("the first rank could not read the arguments")

    buffer = body or bytearray(size[0])
    for start in range(0, size[0], BCAST_BYTES_MAX):
        carrier.Bcast(memoryview(buffer)[start : start + BCAST_BYTES_MAX])
    return buffer

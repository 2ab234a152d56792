"""The program of each MPI process: `python -m mpi4py -m penstock.compute.rank`. It runs collective jobs.

A rank waits for a frame of the supervisor, runs its part of one job, and sends the result. Nothing but the jobs
themselves uses MPI: a rank that waits in an MPI call needs a whole core.

`python -m mpi4py` ends all ranks if one of them raises. The supervisor would notice the end of one by itself, but not
every launcher would then end the others.
"""

from __future__ import annotations

import os
import sys

from ..process.mpi_files import unlink_names
from ..process.open_files import close_foreign_pipes, socket_that_closes_first
from ..process.process_state import ProcessState
from ..process.resources import gpus_of_mpi_process
from ..process.startup import prepare_process
from ..protocol.cancel_flags import CancelFlags
from ..protocol.frames import Frame, Kind, pack, read, write
from ..protocol.pool_settings import PoolSettings
from ..protocol.watcher_link import LinkSettings
from .collective import CollectiveMember
from .watcher import become_rank


def main() -> None:
    close_foreign_pipes()
    launcher = os.getppid()
    if link := LinkSettings.from_environment():
        become_rank(link, launcher)
    settings = PoolSettings.from_environment()
    prepare_process(settings.stack_file(os.getpid()))
    os.environ.update(gpus_of_mpi_process(os.environ))
    from mpi4py import MPI  # starts MPI

    unlink_names(MPI, launcher)
    sys.path[:] = settings.sys_path
    # The supervisor has to hear of the end of this process before the launcher does, which then ends all others.
    with socket_that_closes_first() as stream:
        stream.connect(settings.ranks_socket)
        member = CollectiveMember(MPI, settings, CancelFlags(settings.cancel_file), stream)
        state = ProcessState()
        rank, world = MPI.COMM_WORLD.Get_rank(), pack((MPI.COMM_WORLD.Get_size(), MPI.Get_library_version()))
        write(stream, Frame(Kind.READY, rank=rank, size=os.getpid(), payload=world))
        while (frame := read(stream)) is not None:
            if frame.kind is Kind.COLLECTIVE:
                write(stream, member.run(frame))
                state.restore()
            else:
                assert frame.kind is Kind.FREE_COMMUNICATOR, frame
                member.free(frame)
        if member.tracing is not None:
            member.tracing.flush()

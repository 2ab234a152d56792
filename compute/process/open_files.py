"""Checks the open-file limit for a pool, and manages the file descriptors of its MPI processes."""

import fcntl
import os
import resource
import socket
from contextlib import suppress
from math import ceil

from ...common.errors import LimitReached
from ...common.sockets.open_files import RAISE_LIMIT_HINT
from ...common.system import system

BASE_FILES = 100  # The number of file descriptors that the supervisor or the launcher needs regardless of the ranks.
FILES_PER_WORKER = 2  # The number of file descriptors that the supervisor needs per worker process.
# The number of file descriptors that MPICH's launcher needs per local rank. Other launchers need fewer.
FILES_PER_RANK = 5
MPICH_VARIABLE = "PMI_FD"  # An environment variable that MPICH's launcher sets.


def close_foreign_pipes() -> None:
    """Close the pipes that this rank has inherited from MPICH's launcher. Call this before MPI starts.

    Each rank inherits the output pipes of all earlier ranks, which adds up to 4,000 descriptors for 64 ranks.
    """
    if MPICH_VARIABLE not in os.environ:  # Other launchers pass pipes that the rank needs.
        return
    for descriptor in system.descriptors():
        with suppress(OSError):  # The descriptor that was used to list them is already closed.
            if descriptor > 2 and system.is_pipe(descriptor):  # Keep stdin, stdout and stderr.
                os.close(descriptor)


def socket_that_closes_first() -> socket.socket:
    """Return a socket that the kernel closes before all currently open files if this process dies.

    Linux closes the files of a dead process from the highest descriptor down, so the socket gets the highest
    descriptor.
    """
    with socket.socket(socket.AF_UNIX) as temporary:
        highest = max(system.descriptors())
        return socket.socket(fileno=fcntl.fcntl(temporary, fcntl.F_DUPFD_CLOEXEC, highest + 1))


def check_ranks(ranks: int, hosts: int, has_mpi: bool, pid: int = 0) -> None:
    """Raise LimitReached if a pool with this many ranks would exceed the open-file limit of process `pid`.

    A `pid` of 0 means this process. The hard limit is checked, because pools raise their soft limit to it.
    """
    files_per_rank = max(FILES_PER_RANK / hosts, 1) if has_mpi else FILES_PER_WORKER
    needed = BASE_FILES + ceil(files_per_rank * ranks)
    limit = system.file_limit(pid)
    if limit != resource.RLIM_INFINITY and needed > limit:
        raise LimitReached(
            f"{ranks} ranks need {needed} open files, but the limit per process is {limit}",
            f"start pools of at most {max(1, int((limit - BASE_FILES) / files_per_rank))} ranks, or {RAISE_LIMIT_HINT}",
        )

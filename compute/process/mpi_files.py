"""Removes the files that MPI creates outside a pool's directory.

For each MPI world, MPICH creates a 2 MiB shared memory segment in /dev/shm, and its launcher creates a file in /tmp.
MPI removes them only when the world exits cleanly. Killed worlds would leave them behind until the host runs out of
shared memory.

The file names are needed only until all ranks on the host have opened the files. So the ranks unlink them as soon as
MPI has started (`unlink_names`). An unlinked file disappears with the last process that has it open, however that
process exits. Two cases remain: a world that is killed during startup, and Open MPI, which needs the names until it
exits. For these cases, the supervisor suspends the processes, lists their open files, and removes the files after
killing the processes.
"""

import os
import re
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from ...common.system import system
from .process_table import GONE

_MPICH = r"/dev/shm/mpich_shm_[^/ ]+|/tmp/hydra_hwloc_xmlfile_[^/ ]+"
_MPICH_FILE = re.compile(_MPICH)
# Open MPI's launcher also has a directory on each host, in which it maps the file hwloc.sm. Open MPI 5 uses the
# first form of the name, and Open MPI 4 the second.
_SESSION = r"/.*/ompi\.(?:\d+|[^/]+/(?:pid|jf)\.\d+)"
_MPI_FILE = re.compile(
    rf"({_MPICH}|/dev/shm/(?:mpich_shar_tmp|(?:sm|vader)_segment\.)[^/ ]+|{_SESSION})(?:/hwloc\.sm)?"
)


def unlink_names(mpi: Any, launcher: int) -> None:
    """Unlink MPICH's temporary files, so that they cannot be left behind. All ranks call this right after MPI starts.

    `launcher` is the pid of the launcher process on this host, which keeps another of these files open.
    """
    host = mpi.COMM_WORLD.Split_type(mpi.COMM_TYPE_SHARED)
    host.Barrier()  # Wait until every rank has opened the files before unlinking them.
    if host.Get_rank() == 0:
        remove(path for path in files_of([os.getpid(), launcher]) if _MPICH_FILE.fullmatch(path))
    host.Free()


def unlink_lone_segment() -> None:
    """Unlink the segment that MPICH has created when this process started MPI without a launcher."""
    remove(filter(_MPICH_FILE.fullmatch, files_of([os.getpid()])))


def files_of(pids: Iterable[int]) -> set[str]:
    """Return the paths of the MPI files and directories that these processes have open or mapped, unless unlinked."""
    opened = {path for pid in pids for path in system.open_paths(pid)}
    return {match[1] for match in map(_MPI_FILE.fullmatch, opened) if match is not None}


def remove(paths: Iterable[str]) -> None:
    """Remove these files and directories, ignoring any that do not exist."""
    for path in paths:
        if Path(path).is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            with suppress(*GONE):
                os.unlink(path)


def remove_unused(paths: Iterable[str]) -> bool:
    """Remove the MPI files that a dead pool left behind. If any is still in use, remove nothing and return False."""
    paths = set(paths)
    if paths and paths & files_of(system.pids()):
        return False
    remove(path for path in paths if _MPI_FILE.fullmatch(path))
    return True

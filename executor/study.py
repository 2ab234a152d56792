"""Study directories, in which `Executor.local` keeps its broker's data from one run to the next."""

import os
import shlex
import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from ..common.errors import AlreadyExists, InvalidArgument, NotFound, PenstockError
from ..common.system import system
from ..sources.own_files import LOCK, OWN
from .cluster_settings import START_ONCE_HINT, count_script_copies

OPENED: Final = "opened"  # The file that shows that a study is ready for new calls.
DATA: Final = "data"  # the broker's data directory inside OWN
LOGS: Final = "logs"  # the directory for what the batch jobs of `Executor.cluster` print
RUN: Final = "run"  # the directory whose only subdirectory has the keys and settings of `Executor.cluster`
READERS_KEY: Final = "readers.key"  # the file in that subdirectory with which `penstock look` connects
ALLOCATIONS: Final = "allocations"  # a directory with a file for each batch job that may still have to be cancelled
EXIT_TIMEOUT_S: Final = 20.0  # how long the broker of a program that was killed may take to exit
READER_S: Final = 0.2  # how long `user_of` may hold the lock
LOCK_POLL_S: Final = 0.05


def study_in(directory: str | os.PathLike[str], must_exist: bool, mode: int = 0o777) -> Path:
    """Return the absolute path of Penstock's subdirectory of a study, and create it unless it `must_exist`."""
    study = Path(directory).expanduser().absolute() / OWN
    if must_exist and not (study / DATA).is_dir():
        raise NotFound(f"{directory} is not a study directory", 'name the directory of `Executor.local("study")`')
    try:
        study.parent.mkdir(mode, parents=True, exist_ok=True)
        study.mkdir(mode=0o700, exist_ok=True)
        gitignore = study / ".gitignore"
        if not gitignore.exists() or not gitignore.stat().st_size:  # Rewriting the file could fail on a full disk.
            gitignore.write_text("*\n")
        (study / LOCK).touch()
    except OSError as error:
        hint = 'give a directory that you can write to, as in Executor.local("study")'
        raise InvalidArgument(f"{directory} cannot hold a study: {error.strerror}", hint) from error
    return study


def full_disk_error(study: Path) -> PenstockError:
    """Return the error for a study whose broker cannot start because the disk or the user's quota is full."""
    return PenstockError(
        f"the disk of the study in {study.parent} is full, or your quota is used up",
        "no result is lost. To prune the study, free 2 MiB; new calls need more. You can also move the directory to "
        f"another disk, or give up all its results: rm -r {shlex.quote(str(study))}",
    )


def lock(study: Path) -> int:
    """Lock a study, and return the descriptor that holds the lock. Raises AlreadyExists if a program is using it.

    The lock file gets the pid and the host of this process. The lock lasts until all processes that have inherited the
    descriptor exit.
    """
    descriptor = os.open(study / LOCK, os.O_RDWR)
    try:
        _wait_for_lock(study, descriptor)
        size = os.write(descriptor, f"{os.getpid()} {socket.gethostname()}".encode())
        os.ftruncate(descriptor, size)  # A file that is emptied first might not get its space back on a full disk.
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def _wait_for_lock(study: Path, descriptor: int) -> None:
    """Take the lock on the open lock file of a study. Raises AlreadyExists if its holder does not release it soon."""
    import fcntl  # Windows lacks this module.

    started_s = time.monotonic()
    while True:
        with suppress(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return

        pid, _, host = (study / LOCK).read_text().partition(" ")
        # A program on another host cannot be checked, so it is assumed to be alive.
        may_be_alive = host and (host != socket.gethostname() or _is_running(pid))
        # The broker of a dead program needs time to exit. Otherwise wait only in case `user_of` holds the lock.
        timeout_s = READER_S if may_be_alive else EXIT_TIMEOUT_S
        if time.monotonic() > started_s + timeout_s:
            hint = "wait until that program has shut down its executor, or use another directory"
            if count_script_copies() > 1:
                hint = START_ONCE_HINT
            raise AlreadyExists(f"the study in {study.parent} is in use by process {pid} on {host}", hint) from None
        time.sleep(LOCK_POLL_S)


def user_of(study: Path) -> tuple[str, str] | None:
    """Return the pid and the host of the program that holds the lock of a study, or None if the lock is free."""
    import fcntl  # Windows lacks this module.

    with suppress(FileNotFoundError), open(study / LOCK) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            pid, _, host = file.read().partition(" ")
            return pid, host
    return None


def _is_running(pid: str) -> bool:
    return pid.isdecimal() and system.read_start_ticks(int(pid)) is not None

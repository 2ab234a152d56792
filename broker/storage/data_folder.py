"""Guards the data directory.

Only one broker may use the directory at a time, only its owner may access it, and a broker never starts with empty data
by mistake.
"""

import contextlib
import logging
import os
import shlex
import stat
from pathlib import Path
from types import TracebackType
from typing import Self

from ...common.durable_file import make_folder, sync_folder
from ...common.errors import PenstockError
from .disk_reserve import FILE as RESERVE
from .disk_reserve import FULL_ERRNOS, DiskReserve
from .owning_host import HOST, HostRecord, other_owner

if os.name != "nt":  # `penstock.testing` imports the exceptions of this module on Windows too.
    import fcntl
    import pwd

DATA = "data.mdb"  # The LMDB file, which holds the log and the checkpoint.
JOURNAL = "data.journal"  # Holds the latest log entries until they are committed to the LMDB file.
DEFAULT_NAME = "penstock-data"
LOCK = "daemon.lock"  # Contains the PID of the process that is using the directory.
INCOMING = "incoming"  # A subdirectory for a new data file that is not in use yet.
NON_OWNER_BITS = 0o077  # The permission bits for everyone except the owner.
INITIAL_FILES = {LOCK, HOST, INCOMING, "lost+found"}  # The files that a directory may contain before it has any data.
# The files that a node has before its first start, while it founds or joins a cluster.
JOINING_FILES = {
    ".gitignore",
    "curve.key_secret",
    "cluster.toml",
    "address",
    "pools.token",
    "console.key",
    "host.token",
}
FILES_AFTER_USE = {"endpoint", "lock.mdb", RESERVE, JOURNAL}  # Files that show that a directory has held data before.

logger = logging.getLogger("penstock.store")


class StartError(PenstockError):
    """The broker cannot use this data directory."""


class InUse(StartError):
    """Another broker, or `penstock look`, is using this data directory."""


class NoLock(OSError):
    """The file system does not support locking this file or directory."""


def list_damage_hint(directory: Path) -> str:
    """Return a hint on how to list the damage. It includes --data, so that the command checks this directory."""
    return f"penstock check --data {shlex.quote(str(directory))} lists what is damaged"


def give_up_damage_hint(directory: Path) -> str:
    """Return the hint on how a single-node broker can recover from damaged data."""
    return (
        "restore a backup, or give up the damaged data: "
        f"penstock check --set-aside --data {shlex.quote(str(directory))}"
    )


def free_space_hint(directory: Path) -> str:
    """Return the hint for a broker that cannot run because its disk or its user's quota is full."""
    reserve = f" (you may delete {directory / RESERVE})" if (directory / RESERVE).exists() else ""
    return (
        f"keep the data directory: free some space on its disk or in your quota{reserve}, or move the whole directory "
        "to a disk with more room. Then start the broker again"
    )


def refuse_other_host(directory: Path, is_locked_by_us: bool = False) -> None:
    """Raise StartError if a process on another host may be using the directory.

    The file HOST names the host and process that last locked the directory. Pass `is_locked_by_us=True` if this process
    holds the lock.
    """
    if not (directory / HOST).exists():
        return
    if owner := other_owner(directory, is_locked_by_us or _has_only_readers(directory)):
        raise StartError(
            f"the data directory {directory} is in use on the host {owner.host} (pid {owner.pid}), "
            "unless that process has crashed",
            f"run this command on {owner.host}, or stop the broker there. If you are sure that it no longer runs: "
            f"rm {shlex.quote(str(directory / HOST))}",
        )


def rejoin_hint(node: int) -> str:
    """Return the hint for a cluster node whose data was lost, replaced, damaged, or restored from a copy."""
    return (
        "a node that has lost data must not return under its id, since it may have forgotten votes. "
        f"Remove it: penstock cluster remove {node} --yes. Then clear its data directory, set a node.id that was never "
        "used and join = true, start it, and run: penstock cluster add. If the node was started with --host or --join, "
        "remove it, delete its data directory, and start it with --join"
    )


def check_data(directory: Path, hint: str = "") -> None:
    """Raise StartError unless the directory contains data and belongs to the current user."""
    if not (directory / DATA).exists():
        raise StartError(
            f"there is no data in {directory.absolute()}",
            hint
            or "give the data directory of a node with --data; a relative path, even in daemon.toml, is based on the "
            "working directory",
        )
    _check_owner(directory)


class FolderLock:
    """An exclusive lock on a data directory, held until `close` is called or the process exits.

    The lock is on the directory itself, because a lock file could be deleted and recreated. `daemon.lock` is locked as
    well, because NFS cannot lock a directory.
    """

    def __init__(self, directory: Path) -> None:
        """Create the directory if necessary, and lock it. Raises StartError if another process holds the lock."""
        self._descriptors: list[int] = []
        self.host = HostRecord(directory)
        try:
            self._acquire(directory)
        except BlockingIOError as error:
            self.close()
            raise _make_in_use_error(directory) from error
        except OSError as error:
            self.close()
            raise _make_unusable_error(directory, error) from error
        except StartError:
            self.close()
            raise

    def _acquire(self, directory: Path) -> None:
        """Create and check the directory, and lock first the directory itself and then the lock file in it."""
        is_new = not os.path.exists(directory)
        make_folder(directory)
        _check_owner(directory)
        with contextlib.suppress(NoLock):  # NFS can lock files, but not directories.
            self._lock(directory, os.O_RDONLY | os.O_DIRECTORY)

        _check_contents(directory)
        _make_private(directory)
        file = self._lock(directory / LOCK, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)
        refuse_other_host(directory, is_locked_by_us=True)

        try:
            self._record_holder(file)
        except OSError as error:
            # If the disk is full, delete the file that reserves spare space, and try once more.
            if error.errno not in FULL_ERRNOS or not DiskReserve(directory).release():
                raise
            sync_folder(directory)  # btrfs frees a deleted file's space only with its next commit.
            self._record_holder(file)

        if is_new and directory.name == DEFAULT_NAME:  # This directory is usually inside the user's project.
            (directory / ".gitignore").touch(0o600)
            (directory / ".gitignore").write_text("*\n", encoding="utf-8")

    def _record_holder(self, lock_file: int) -> None:
        """Record which host and process hold the lock."""
        self.host.write()
        size = os.pwrite(lock_file, str(os.getpid()).encode(), 0)
        # Truncate after writing, because an emptied file might not get its space back on a full disk.
        os.ftruncate(lock_file, size)

    def _lock(self, path: Path, flags: int) -> int:
        """Open and lock `path` without waiting, and return its file descriptor, which stays open until `close`.

        Raises BlockingIOError if another process holds the lock, and NoLock if the file system cannot lock it.
        """
        descriptor = os.open(path, flags, 0o600)
        self._descriptors.append(descriptor)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise
        except OSError as error:
            raise NoLock(error.errno, f"the file system does not support locks: {error.strerror}") from error
        return descriptor

    def close(self) -> None:
        try:
            self.host.remove()
        finally:
            while self._descriptors:
                os.close(self._descriptors.pop())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def _make_in_use_error(directory: Path) -> InUse:
    """Return the error that says which kind of process holds the lock. Raises at once if it is on another host."""
    if _has_only_readers(directory):
        return InUse(
            f"the data directory {directory} is being read by `penstock look`",
            "end that command, or leave its shell with `exit`",
        )
    refuse_other_host(directory)
    return InUse(
        f"the data directory {directory} is in use by another broker (pid {_read_holder_pid(directory)})",
        "stop that broker, or give another directory with --data",
    )


def _make_unusable_error(directory: Path, error: OSError) -> StartError:
    """Return the error that says why the operating system has refused to create or lock the directory."""
    reason = "it is a file" if directory.is_file() else f"{error.strerror}: {error.filename or directory}"
    hint = free_space_hint(directory) if error.errno in FULL_ERRNOS else "give another with --data"
    return StartError(f"the data directory {directory} cannot be used: {reason}", hint)


def _has_only_readers(directory: Path) -> bool:
    """Return whether the directory has only shared locks, which means that a reader holds it and not a broker."""
    try:
        # A shared lock is refused only if another process holds an exclusive lock. Closing the file releases it again.
        for path in filter(Path.exists, (directory, directory / LOCK)):
            descriptor = os.open(path, os.O_RDONLY)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
            finally:
                os.close(descriptor)
    except OSError:
        return False
    return True


def _read_holder_pid(directory: Path) -> str:
    try:
        return (directory / LOCK).read_text().strip() or "unknown"
    except OSError:
        return "unknown"


def _check_owner(directory: Path) -> None:
    """Raise StartError if another user owns the directory. Files created by us would stop that user's broker."""
    owner = directory.stat().st_uid
    if owner != os.geteuid():
        raise StartError(
            f"the data directory {directory} belongs to {_user_name(owner)}, and this process runs as "
            f"{_user_name(os.geteuid())}",
            f"run the command as {_user_name(owner)}, or give the directory to the other user: chown -R",
        )


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"user {uid}"


def _check_contents(directory: Path) -> None:
    """Raise StartError if the directory has no data file but is not empty, because it was used for something."""
    other_files = set(os.listdir(directory)) - INITIAL_FILES
    # The suffix ".new" marks a temporary file that was still being written.
    # The directory is fine if it has data, or only the files of a node that has yet to start for the first time.
    if DATA in other_files or all(name.removesuffix(".new") in JOINING_FILES for name in other_files):
        return
    if other_files & FILES_AFTER_USE:
        raise StartError(
            f"{directory / DATA} is missing, although a broker has used this directory before",
            "put it back, or restore a backup; to start without data, remove the directory; a node of a cluster has to "
            "join again under a new id",
        )
    raise StartError(
        f"{directory} has other files ({min(other_files)}), but no data", "give a new or an empty directory with --data"
    )


def _make_private(directory: Path) -> None:
    """Restrict the directory and its files to their owner, whatever umask or release created them.

    Logs a warning if other users had access to existing data.
    """
    exposed: list[str] = []
    for path in (directory, *directory.iterdir()):
        mode = path.lstat().st_mode
        if (stat.S_ISREG(mode) or stat.S_ISDIR(mode)) and mode & NON_OWNER_BITS:
            path.chmod(stat.S_IMODE(mode) & ~NON_OWNER_BITS)
            exposed.append(path.name)
    if exposed and (directory / DATA).exists():
        logger.warning(
            "other users had access to %s (%s): access is now restricted to its owner", directory, ", ".join(exposed)
        )

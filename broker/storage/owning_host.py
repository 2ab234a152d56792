"""Records which host is using a data directory on a shared file system, where locks may hold only within a machine.

The record exists while a process has locked the directory, and after a crash. On a local disk, the lock is enough. No
record is written or believed there, so host names may change freely.
"""

import contextlib
import json
import os
import socket
from pathlib import Path
from typing import NamedTuple

from ...common.durable_file import sync_folder
from ...common.system import system
from ...common.system.file_system import file_system_of
from .batch_jobs import describe_current_job, has_ended

HOST = "daemon.host"


class Owner(NamedTuple):
    """The contents of the record."""

    host: str
    pid: int
    boot: str  # Identifies the running kernel. It is empty if unknown.
    pid_namespace: int
    has_global_locks: bool
    inode: int  # The inode of the record itself, which tells the original from a copy.
    batch_job: str = ""  # See `batch_jobs.describe_current_job`.


def other_owner(directory: Path, is_lock_free: bool) -> Owner | None:
    """Return the process on another host that may still be using `directory`, or None if there is none.

    `is_lock_free` says whether this machine sees no other broker's lock on the directory.
    """
    disk = file_system_of(directory)
    if not disk.is_shared or (owner := _read_owner(directory)) is None or owner.host == socket.gethostname():
        return None

    # Ignore a record that was copied from another directory, which gives it another inode.
    # This cannot be checked with FUSE, which may number the inodes differently on each machine.
    if not disk.is_fuse and owner.inode != (directory / HOST).stat().st_ino:
        return None

    boot, pid_namespace = system.namespace("pid")
    is_same_kernel = bool(boot) and owner.boot == boot
    # If locks work across hosts, the lock decides, and the record is not needed.
    if disk.has_global_locks and owner.has_global_locks and (is_lock_free or is_same_kernel):
        return None

    # On the same kernel, check directly whether the process is gone. `parent_of` returns None in that case.
    if is_same_kernel and owner.pid_namespace == pid_namespace and system.parent_of(owner.pid) is None:
        return None

    # If the owner ran in a batch job that has ended, the owner has ended too.
    return None if owner.batch_job and has_ended(owner.batch_job) else owner


class HostRecord:
    """This process's claim to a data directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._written: Owner | None = None

    def write(self) -> None:
        """Replace the record with one for this process, or just delete it if the file system is not shared.

        Call this while holding the lock, after `other_owner` has found no owner.
        """
        path = self._directory / HOST
        disk = file_system_of(self._directory)
        path.unlink(missing_ok=True)
        if not disk.is_shared:
            return

        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as file:
            inode = os.fstat(file.fileno()).st_ino
            owner = Owner(socket.gethostname(), os.getpid(), *system.namespace("pid"), disk.has_global_locks, inode)
            owner = owner._replace(batch_job=describe_current_job())
            json.dump(owner._asdict(), file)
            file.flush()
            system.sync(file.fileno())
        sync_folder(self._directory)
        self._written = owner

    def is_lost(self) -> bool:
        """Return whether the record has been deleted, or replaced by another host."""
        return self._written is not None and _read_owner(self._directory) != self._written

    def remove(self) -> None:
        if self._written is not None and not self.is_lost():
            (self._directory / HOST).unlink(missing_ok=True)
        self._written = None


def _read_owner(directory: Path) -> Owner | None:
    # A power cut can leave an incomplete record, and then its writer is gone.
    with contextlib.suppress(FileNotFoundError, ValueError, TypeError, KeyError):
        fields = json.loads((directory / HOST).read_bytes())
        return Owner(**{name: fields[name] for name in Owner._fields if name in fields})
    return None

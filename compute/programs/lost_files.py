"""Fails a call that leaves files in an unpacked bundle, which the pool deletes later.

Each worker process has its own copy of the bundle's files, so that a file always belongs to the call that has just
ended. The ranks of an MPI world share one copy, and the last rank to leave a call checks it.

The file of a logging handler fails no call. Its new lines count as printed to stderr, so that they reach the program.
"""

import fcntl
import os
import shutil
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from ...common.errors import InvalidArgument
from ...protocol.log_lines import NOTE
from ..tasks.current_job import Running
from .log_files import select_log_files

TICK_NS: Final = 20_000_000  # A second change within this time may leave the time of a directory as it is.
SHOWN_MAX: Final = 5
REMEDY: Final = (
    "return the data and write it in your program, as in `Path(name).write_bytes(future.result())`, or write to an "
    "absolute path on a shared disk; keep caches and scratch files in `tempfile.gettempdir()`, and logs in a "
    "`logging.FileHandler`"
)


class Stamp(NamedTuple):
    """What changes when a file is written or replaced. All numbers are 0 for a missing file."""

    size: int
    modified_ns: int
    inode: int


class LostFiles:
    """Watches the directory into which a bundle was unpacked. `is_shared` is true on MPI ranks."""

    def __init__(self, unpacked: Path, is_shared: bool) -> None:
        self._is_shared = is_shared
        if is_shared:
            self.tree = unpacked
            self._lock = os.open(unpacked.with_name("calls.lock"), os.O_RDWR | os.O_CREAT, 0o600)
        else:
            self.tree, self._lock = _claim_copy(unpacked)

        self._settled: dict[str, Stamp] = {}  # The stamps of all paths, if they would reveal any later change.
        self._files = self._list_files()  # The files for which no call is responsible.
        self._module_count = 0  # The size of `sys.modules` when the latest call began.
        self._has_warned = False

    def begin(self, running: Running) -> None:
        """Start to watch a call that has been loaded. The files of imports and of the initializer are not its own."""
        if self._is_shared:
            fcntl.flock(self._lock, fcntl.LOCK_SH)
        if self._module_count == len(sys.modules):
            return

        self._module_count = len(sys.modules)
        changes = self._deliver_logs(running, self._find_changes())
        if self._is_shared:  # Another rank may already be writing in the call, so accept only empty files.
            changes = {path: stamp for path, stamp in changes.items() if not stamp.size}
        self._accept(running, changes)

    def end(self, running: Running) -> InvalidArgument | None:
        """Return the error for a call that has created or changed files, or None if it has left none behind."""
        if self._is_shared and not self._is_last_rank():
            return None
        if not (changes := self._deliver_logs(running, self._find_changes())):
            return None
        if running.task is not None and running.task.concurrency > 1:  # Any of the running jobs may own the files.
            self._accept(running, changes)
            return None

        # Remove the new files, or a later call that skips existing files would succeed without its own.
        for path in changes.keys() - self._files.keys():
            with suppress(OSError):
                os.unlink(path)
        self._files = self._list_files()
        return InvalidArgument(f"the call has written {self._describe([*changes])}", REMEDY)

    def _deliver_logs(self, running: Running, changes: dict[str, Stamp]) -> dict[str, Stamp]:
        """Add the new lines of log files to the call's output, and return the other changes."""
        if not changes or not (log_paths := select_log_files(changes)):
            return changes

        # A rotation renames a file, so its inode says how much of it was there before.
        old_sizes = {stamp.inode: stamp.size for stamp in self._files.values()}
        for path in sorted(log_paths, key=lambda path: changes[path].modified_ns):
            stamp = changes.pop(path)
            self._files[path] = stamp
            start = old_sizes.get(stamp.inode, 0)
            if start > stamp.size:  # The file has been emptied in between.
                start = 0
            with suppress(FileNotFoundError), open(path, "rb") as file:  # A thread may have rotated it again.
                file.seek(start)
                running.log_output(file.read(stamp.size - start).decode(errors="replace"), is_stderr=True)
        return changes

    def _is_last_rank(self) -> bool:
        """Leave the call, and return whether no other rank of this host is still in it."""
        fcntl.flock(self._lock, fcntl.LOCK_UN)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        fcntl.flock(self._lock, fcntl.LOCK_UN)
        return True

    def _accept(self, running: Running, changes: dict[str, Stamp]) -> None:
        """Keep files that belong to no single call, and warn of them once."""
        self._files |= changes
        if changes and not self._has_warned:
            self._has_warned = True
            running.log([f"{NOTE}a worker has written {self._describe([*changes])}"])

    def _describe(self, paths: Sequence[str]) -> str:
        """Name files by their paths on the program's host, and say why they are lost."""
        names = ", ".join(path.removeprefix(str(self.tree)) for path in sorted(paths)[:SHOWN_MAX])
        others = f" and {len(paths) - SHOWN_MAX} more files" if len(paths) > SHOWN_MAX else ""
        return (
            f"{names}{others} only into a temporary directory, which the pool deletes, because the host "
            f"{socket.gethostname()} lacks the program's directory or has other files in it"
        )

    def _find_changes(self) -> dict[str, Stamp]:
        """Return the new and the changed files. The directory is not searched if the `_settled` stamps still hold."""
        if self._settled and all(_read_stamp(path) == stamp for path, stamp in self._settled.items()):
            return {}
        changes = {path: stamp for path, stamp in self._list_files().items() if self._files.get(path) != stamp}
        if changes:
            self._settled = {}
        return changes

    def _list_files(self) -> dict[str, Stamp]:
        """Return the stamp of each file, and update `_settled`."""
        started_ns = time.time_ns()
        directories = dict[str, Stamp]()
        files = dict[str, Stamp]()
        for directory, subdirectories, names in os.walk(self.tree):
            subdirectories[:] = [name for name in subdirectories if name != "__pycache__"]
            directories[directory] = _read_stamp(directory)
            files |= {path: _read_stamp(path) for path in (os.path.join(directory, name) for name in names)}

        changed_ns = max((stamp.modified_ns for stamp in directories.values()), default=0)
        if changed_ns + TICK_NS < started_ns:
            # A program may have thousands of modules, which are too many to check after each call.
            data_files = {path: stamp for path, stamp in files.items() if not path.endswith(".py")}
            self._settled = directories | data_files
        else:
            self._settled = {}
        return files


def _claim_copy(unpacked: Path) -> tuple[Path, int]:
    """Copy a tree for this process, and return the copy with the descriptor of its lock.

    The copy takes the place of one whose process has exited, so there are never more copies than workers.
    """
    for number in count():
        copy = unpacked.with_name(f"worker-{number}")
        lock = os.open(f"{copy}.lock", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            os.close(lock)

    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(unpacked, copy, dirs_exist_ok=True)
    return copy, lock


def _read_stamp(path: str) -> Stamp:
    with suppress(OSError):  # A thread or another rank has just removed the file.
        status = os.lstat(path)
        return Stamp(status.st_size, status.st_mtime_ns, status.st_ino)
    return Stamp(0, 0, 0)

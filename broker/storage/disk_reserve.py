"""A placeholder file that is deleted to free space when the disk is full.

Other programs can fill the disk completely. The data file has its own preallocated space (`space_ahead.py`), but not on
every file system, and startup writes other files too. So the data directory contains the file `reserve`. The broker
deletes it when it finds the disk full, at startup or later, and recreates it when there is space.

A small study keeps only a part of the file while it is closed (`DiskReserve.shrink`).
"""

import errno
import logging
import os
import tempfile
from pathlib import Path

from ...common.system import system

FILE = "reserve"
FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
PROBE_BYTES = 64 << 10
RESERVE_BYTES = 16 << 20  # The size of the reserve file, unless a thirtieth of the disk is less.
# The reserve of a closed study, in addition to the size of its data file. It lets the broker start on a full disk.
START_BYTES = 1 << 20

logger = logging.getLogger("penstock.daemon")


def is_full(directory: Path) -> bool:
    """Return whether a small write to `directory` fails for lack of space. Unlike statvfs, this detects a quota."""
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(os.urandom(PROBE_BYTES))  # Zeros might be compressed.
            file.flush()
            system.sync(file.fileno())
    except OSError as error:
        return error.errno in FULL_ERRNOS
    return False


class DiskReserve:
    """Manages the reserve file of one data directory."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE
        # Whether creating the reserve file has failed. It is not retried, because that would flood the log.
        self._is_disabled = False

    def maintain(self) -> None:
        """Delete the reserve file if less space than its size is free, and create it if plenty is free."""
        free_bytes, size = self._measure_disk()
        if free_bytes < size:
            self.release()
        elif free_bytes > 10 * size and self._get_file_size() < size:
            self._allocate(size)

    def shrink(self, data_bytes: int) -> None:
        """Reserve only what it takes to start a broker and to compact a data file of `data_bytes`."""
        free_bytes, usual_size = self._measure_disk()
        size = min(usual_size, START_BYTES + data_bytes)
        if self._get_file_size() > size:
            os.truncate(self._path, size)
        elif not self._path.exists() and free_bytes > 2 * size:
            self._allocate(size)

    def _measure_disk(self) -> tuple[int, int]:
        """Return the free bytes of the disk, and the usual size of a reserve file on it."""
        disk = os.statvfs(self._path.parent)
        return disk.f_bavail * disk.f_frsize, min(RESERVE_BYTES, disk.f_blocks * disk.f_frsize // 30)

    def _get_file_size(self) -> int:
        try:
            return self._path.stat().st_size
        except FileNotFoundError:
            return 0

    def release(self, for_good: bool = False) -> bool:
        """Delete the reserve file, and return whether it existed. With `for_good`, `maintain` does not recreate it."""
        self._is_disabled |= for_good
        try:
            self._path.unlink()
        except FileNotFoundError:
            return False
        logger.warning("the disk is full: deleted %s, so that messages can be deleted", self._path)
        return True

    def _allocate(self, size: int) -> None:
        """Create the reserve file with `size` bytes. If that fails, log a warning and never try again."""
        if self._is_disabled or not system.CAN_PREALLOCATE:
            return

        try:
            self._path.unlink(missing_ok=True)  # A study that was closed has a smaller file.
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            try:
                # Ask for twice the size, so that the reserve never takes the last bytes of a quota.
                system.allocate(descriptor, 2 * size)
                os.ftruncate(descriptor, size)
            finally:
                os.close(descriptor)
        # The cause may be a quota, a lack of inodes or an unsupported file system. The node works without the reserve
        # file.
        except OSError as error:
            self._path.unlink(missing_ok=True)
            self._is_disabled = True
            logger.warning("cannot reserve %d bytes in %s: %s", size, self._path.parent, error.strerror)

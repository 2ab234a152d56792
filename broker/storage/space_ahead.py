"""Preallocates disk space for the data file, so that other programs cannot take it.

A disk can fill up at any moment, and the broker must stop if a write fails for lack of space. So the data file always
has preallocated blocks after its last page: enough for the acks, deletes and checkpoints that free space again. Space
for a publish is also preallocated before the publish is accepted (`Store.room_bytes`).
"""

import errno
import logging
import os
from pathlib import Path

from ...common.system import system

# The disk space that is always preallocated after the data file's last page, unless a sixtieth of the disk is less.
AHEAD_BYTES = 16 << 20
TEMPORARY_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EINTR)

logger = logging.getLogger("penstock.daemon")


class SpaceAhead:
    """Manages the preallocated blocks of one file.

    Blocks are allocated up to `end_bytes`, which is enough until the file's used size reaches `enough_bytes`. Some file
    systems, such as NFS, cannot preallocate, and the broker then works without it.
    """

    def __init__(self, file: Path, used_bytes: int) -> None:
        """Open the file. `used_bytes` is its size up to the last used page."""
        disk = os.statvfs(file)
        self.margin_bytes = min(AHEAD_BYTES, disk.f_blocks * disk.f_frsize // 60)
        self._descriptor = os.open(file, os.O_RDWR)
        self.end_bytes = max(used_bytes, os.fstat(self._descriptor).st_blocks * 512)
        self.enough_bytes = self.end_bytes - self.margin_bytes
        # Whether the file system refuses space that statvfs reports as free, which is how a quota shows.
        self.is_refused = False

    def preallocate(self, used_bytes: int, extra_bytes: int = 0) -> bool:
        """Preallocate `extra_bytes` after the first `used_bytes`, plus the usual margin.

        Returns False if the disk does not have that much space.
        """
        missing_bytes = used_bytes + extra_bytes - self.enough_bytes
        # After a refusal, try again even if nothing is missing, to find out whether the quota still refuses space.
        if missing_bytes <= 0 and not self.is_refused:
            return True

        disk = os.statvfs(self._descriptor)
        size = max(0, missing_bytes) + self.margin_bytes  # Allocate more than is missing, so that allocations are rare.
        if disk.f_bavail * disk.f_frsize < size + self.margin_bytes:
            # The disk is nearly full, so leave the remaining space for other files. That is fine if nothing is missing.
            return missing_bytes <= 0
        self.is_refused = not self._extend(size)
        # If the larger amount was refused, settle for the bytes that are really missing.
        return not self.is_refused or missing_bytes <= 0 or self._extend(missing_bytes)

    def _extend(self, size: int) -> bool:
        """Preallocate `size` more bytes. Return False if that fails for now, for example because the disk is full.

        If the file system cannot preallocate at all, return True and stop trying.
        """
        if error_number := system.preallocate(self._descriptor, self.end_bytes, size):
            if error_number in TEMPORARY_ERRNOS:
                return False
            self.enough_bytes = 1 << 62  # No file gets this large, so `preallocate` never finds bytes missing.
            logger.info("this file system cannot preallocate space for the data: %s", os.strerror(error_number))
            return True

        self.end_bytes += size
        self.enough_bytes += size
        return True

    def release(self) -> None:
        """Give the preallocated blocks back to the disk. Call this only after the last write to the file.

        Linux frees the blocks after a file's end when the file is truncated, even to its current size. LMDB has no data
        there, because it extends the file with each write. So the contents never change, and a crash does no harm.
        """
        status = os.fstat(self._descriptor)
        if status.st_blocks * 512 > status.st_size:
            os.ftruncate(self._descriptor, status.st_size)

    def close(self) -> None:
        """Close the file descriptor. Calling this again does nothing."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

"""Caches the large arguments of calls on disk, so that the calls and ranks of a pool share one download.

Each bundle has its own directory, but the limits apply to the whole pool. Most values belong to a single call, so only
the latest few are kept. A value that one process has needed twice counts as shared, and is kept for longer. Any file
may be deleted at any time, because existing mappings stay valid, and a missing value is downloaded again.
"""

import errno
import os
import shutil
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from ...client.large.files import load_private_buffer

CACHE_BYTES: Final = 4 << 30  # The limit for all values that the current job does not need.
SINGLE_BYTES: Final = 32 << 20  # The limit for the values among them that are not shared.
DISK_SHARE: Final = 4  # They also get at most 1/DISK_SHARE of the space that other files leave.
UNUSED_S: Final = 600.0
SPARE_BYTES: Final = 4 << 20  # A download leaves this much space for the pool's other files.
SHARED_SUFFIX: Final = ".shared"

# Downloads a value. It calls its second argument with the size, and then its first argument with each part.
Fetch = Callable[[Callable[[bytes], object], Callable[[int], object]], None]


class _Entry(NamedTuple):
    used_s: float  # the time of the last use
    size: int
    path: Path

    @property
    def is_shared(self) -> bool:
        return self.path.suffix == SHARED_SUFFIX


class ValueCache(NamedTuple):
    """One job's view of the cache. `needed` has the names of its values, and `pool_directory` is "" outside a pool."""

    directory: Path
    pool_directory: str
    needed: Collection[str]

    def buffer_of(self, name: str, is_shared: bool, fetch: Fetch) -> Any:
        """Return a value as a private buffer, and download it if necessary. Raises OSError if the disk is full."""
        import fcntl  # Windows lacks this module, and `penstock.testing` does not call this method.

        with suppress(FileNotFoundError):
            return self._open(name, is_shared)

        self.directory.mkdir(parents=True, exist_ok=True)
        with (self.directory.parent / "lock").open("wb") as lock:  # One process downloads for all ranks.
            with suppress(OSError):  # Some network file systems have no locks.
                fcntl.flock(lock, fcntl.LOCK_EX)
                for draft in self.directory.parent.glob("draft-*"):  # Its process was killed.
                    draft.unlink()
            # Another process may have downloaded the value while this process waited for the lock.
            with suppress(FileNotFoundError):
                return self._open(name, is_shared)

            # Download into a draft and rename it, so that other processes never see an incomplete value.
            draft = self.directory.parent / f"draft-{os.urandom(8).hex()}"
            try:
                with draft.open("wb") as file:
                    fetch(file.write, self._free_space)
                buffer = load_private_buffer(draft, is_shared=True)
                draft.rename(self.directory / (name + SHARED_SUFFIX if is_shared else name))
            finally:
                draft.unlink(missing_ok=True)
            return buffer

    def _open(self, name: str, is_shared: bool) -> Any:
        """Return a cached value, and mark it as shared if it `is_shared`. Raises FileNotFoundError if it is missing."""
        single_path = self.directory / name
        shared_path = self.directory / (name + SHARED_SUFFIX)
        with suppress(FileNotFoundError):
            if not is_shared:
                return load_private_buffer(single_path, is_shared=True)
            single_path.rename(shared_path)
        os.utime(shared_path)
        return load_private_buffer(shared_path, is_shared=True)

    def _free_space(self, size: int) -> None:
        """Delete the least recently used values that exceed the limits. Raises OSError if `size` bytes do not fit."""
        entries = self._list_unneeded()
        deletable_bytes = sum(entry.size for entry in entries)
        available_bytes = shutil.disk_usage(self.directory).free + deletable_bytes - SPARE_BYTES - size
        if available_bytes < 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self.directory))

        budget_bytes = min(CACHE_BYTES, available_bytes // DISK_SHARE)
        oldest_s = time.time() - UNUSED_S
        # Keep values while the budget lasts: first the shared values, then the others, each group from the most
        # recently used on. The others get at most SINGLE_BYTES of what is left.
        for entry in sorted(entries, key=lambda entry: (not entry.is_shared, -entry.used_s)):
            if not entry.is_shared:
                budget_bytes = min(budget_bytes, SINGLE_BYTES)
            if entry.size <= budget_bytes and entry.used_s >= oldest_s:
                budget_bytes -= entry.size
            else:
                entry.path.unlink(missing_ok=True)

    def _list_unneeded(self) -> list[_Entry]:
        """Return the cached values that this job does not need."""
        entries = []
        # The limits apply to the whole pool, so search the directories of its other bundles too.
        directories = {self.directory}
        with suppress(FileNotFoundError):  # Other processes delete files and directories at the same time.
            if self.pool_directory:
                directories.update(Path(self.pool_directory).glob("bundles*/*/values"))

        for directory in directories:
            with suppress(FileNotFoundError):
                for path in directory.iterdir():
                    if directory != self.directory or path.stem not in self.needed:
                        with suppress(FileNotFoundError):
                            status = path.stat()
                            entries.append(_Entry(status.st_mtime, status.st_size, path))
        return entries

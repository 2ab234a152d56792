"""A memory-mapped file in which the supervisor marks cancelled jobs, and announces signals and the pool's stop.

A process reads no frames while it runs a job, but it can read shared memory. `current_job().cancelled` costs less than
a microsecond, and almost nothing while no job in the pool is cancelled.
"""

import math
import mmap
import struct
from pathlib import Path

_COUNT = struct.Struct("<Q")
_ENTRY = struct.Struct("<QQ")  # The batch number, and the job's index in the batch.
ENTRIES_MAX = 16_384  # The number of cancelled jobs that the file can list. A pool never holds more jobs than this.
_STOP = struct.Struct("d")  # The monotonic time at which the grace period ends, or 0 until the pool is told to stop.
_STOP_AT = _COUNT.size + ENTRIES_MAX * _ENTRY.size
_WARNING = struct.Struct("qd")  # The number and the monotonic time of the latest signal that all processes have got.
_WARNING_AT = _STOP_AT + _STOP.size


class CancelFlags:
    """The cancelled jobs of a pool, identified by batch and index. One process writes, and all other processes read."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), _WARNING_AT + _WARNING.size)
        self._written = 0

    @classmethod
    def create(cls, path: Path) -> CancelFlags:
        path.write_bytes(bytes(_WARNING_AT + _WARNING.size))
        return cls(path)

    def add(self, batch: int, index: int) -> None:
        """Mark a job as cancelled."""
        # When the file is full, the oldest entry is overwritten. Its job then misses the cancellation, and may run
        # until it is killed.
        slot = self._written % ENTRIES_MAX
        _ENTRY.pack_into(self._map, _COUNT.size + slot * _ENTRY.size, batch, index)
        self._written += 1
        # Write the number of entries last, so that readers never see a half-written entry.
        _COUNT.pack_into(self._map, 0, min(self._written, ENTRIES_MAX))

    @property
    def content(self) -> bytes:
        """Return the list of cancelled jobs as bytes, which a process on another host passes to `copy`."""
        (count,) = _COUNT.unpack_from(self._map)
        return self._map[: _COUNT.size + count * _ENTRY.size]

    def copy(self, content: bytes) -> None:
        self._map[_COUNT.size : len(content)] = content[_COUNT.size :]
        # Write the number of entries last, so that readers never see a half-written entry.
        self._map[: _COUNT.size] = content[: _COUNT.size]

    def clear(self) -> None:
        """Empty the list of cancelled jobs. Call this only when the pool no longer holds any of these jobs."""
        if self._written:
            self._written = 0
            _COUNT.pack_into(self._map, 0, 0)

    @property
    def empty(self) -> bool:
        return not _COUNT.unpack_from(self._map)[0]

    def holds(self, batch: int, index: int) -> bool:
        """Return whether this job is marked as cancelled."""
        (count,) = _COUNT.unpack_from(self._map)
        if not count:
            return False
        entry = _ENTRY.pack(batch, index)
        end = _COUNT.size + count * _ENTRY.size
        offset = self._map.find(entry, _COUNT.size, end)
        while offset >= 0 and (offset - _COUNT.size) % _ENTRY.size:  # Skip matches that straddle two entries.
            offset = self._map.find(entry, offset + 1, end)
        return offset >= 0

    def announce_stop(self, deadline_s: float) -> None:
        # `pack_into` would first write zeros, which a reader could see.
        self._map[_STOP_AT:_WARNING_AT] = _STOP.pack(deadline_s)

    def stop_deadline_s(self) -> float:
        """Return the time at which the grace period ends, or infinity if the pool has not been told to stop."""
        return _STOP.unpack_from(self._map, _STOP_AT)[0] or math.inf

    def announce_warning(self, number: int, at_s: float) -> None:
        if not self._map.closed:  # Signals arrive at any time.
            self._map[_WARNING_AT:] = _WARNING.pack(number, at_s)

    def warning(self) -> tuple[int, float]:
        """Return the latest signal of a batch system and its time, or zeros. A task's own handler cannot hide it."""
        return _WARNING.unpack_from(self._map, _WARNING_AT)

    def close(self) -> None:
        self._map.close()

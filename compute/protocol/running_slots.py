"""A shared file with a slot for each worker process: which jobs it runs, and which it must not begin any more.

The worker process marks each job before it begins. If it dies, the mark is still there, and names the job that may be
the cause. A message instead would be too slow for short jobs, and the last one of a dying process could be lost.

Jobs of concurrent tasks have no marks of their own. While a process runs some, the batch in its slot is `CONCURRENT`.

In the other direction, the supervisor takes back jobs that the worker process has, but has not begun (`stop_before`):
one long job in front of them would hold them up, while other ranks or other pools are free. Both sides write first and
read then, so at least one of them sees what the other has written.
"""

from __future__ import annotations

import mmap
import struct
import time
from pathlib import Path
from typing import NamedTuple

_MARK = struct.Struct("<QQQQ")  # batch (0: idle), first, size, start in ns of the clock that all processes share
_STOP = struct.Struct("<QQQ")  # chunk, place, last chunk
_STOP_AT = _MARK.size
_SLOT_BYTES = 64  # a cache line for each slot, so that processes do not slow each other down
CONCURRENT = 2**64 - 1  # instead of a batch: the process runs jobs of concurrent tasks, since that time
RENEWED = 76  # the exit code of a worker process that has run as many jobs as it may
SETTLE_S = 0.001  # after this time a process has read what another one wrote, or had written its own mark before


class Running(NamedTuple):
    """Jobs `first` to `first + size` of a batch have been running since `started_ns`."""

    batch: int
    first: int
    size: int
    started_ns: int


class RunningSlots:
    """The slots of all ranks of a pool, by the number of the rank."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), 0)

    @classmethod
    def create(cls, path: Path, ranks: int) -> RunningSlots:
        path.write_bytes(bytes(ranks * _SLOT_BYTES))
        return cls(path)

    # -- the worker process ----------------------------------------------------------------------------------------

    def mark(self, rank: int, batch: int, first: int, size: int) -> None:
        _MARK.pack_into(self._map, rank * _SLOT_BYTES, batch, first, size, time.monotonic_ns())

    def may_begin(self, rank: int, chunk: int, place: int) -> bool:
        """Whether the job at this place, which is marked, may begin."""
        stopped, before, last = _STOP.unpack_from(self._map, rank * _SLOT_BYTES + _STOP_AT)
        return bool(chunk > last or chunk < stopped or (chunk == stopped and place < before))

    # -- the supervisor --------------------------------------------------------------------------------------------

    def read(self, rank: int) -> Running | None:
        running = self._look(rank)
        while running != (again := self._look(rank)):  # the process was just writing
            running = again
        # The time is written last. Without it, the process has been interrupted before it had written all.
        return running if running.batch and running.started_ns else None

    def _look(self, rank: int) -> Running:
        return Running(*_MARK.unpack_from(self._map, rank * _SLOT_BYTES))

    def clear(self, rank: int) -> None:
        """Both sides call it: the worker process after a chunk, the supervisor after its death."""
        _MARK.pack_into(self._map, rank * _SLOT_BYTES, 0, 0, 0, 0)

    def stop_before(self, rank: int, chunk: int, place: int, last: int) -> Running | None:
        """Let the worker process begin no job from `place` of `chunk` on, and none of the chunks up to `last`. Returns
        what it runs: if that lies behind `place`, the process was faster, and stops after it."""
        _STOP.pack_into(self._map, rank * _SLOT_BYTES + _STOP_AT, chunk, place, last)
        time.sleep(SETTLE_S)
        return self.read(rank)

    def resize(self, ranks: int) -> None:
        """Make room for so many ranks, before the processes of the new ones start."""
        if ranks * _SLOT_BYTES > len(self._map):
            self._map.resize(ranks * _SLOT_BYTES)

    def close(self) -> None:
        self._map.close()

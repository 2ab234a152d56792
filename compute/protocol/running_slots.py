"""A memory-mapped file with one slot per worker process, showing which job it runs and which jobs it must not start.

The worker process records ("marks") each job in its slot before starting it. If the process dies, the mark remains and
identifies the job that may have caused the crash. Sending a frame instead would be too slow for short jobs, and the
last frame of a dying process could be lost.

Jobs of concurrent tasks are not marked individually. While a process runs them, the batch in its slot is `CONCURRENT`.

In the other direction, the supervisor uses the slot to reclaim jobs that the worker process holds but has not started
(`stop_before`). Otherwise one long job would delay them while other ranks or pools are idle. Both sides write first and
then read, so at least one side sees what the other has written.
"""

import mmap
import struct
import time
from pathlib import Path
from typing import NamedTuple

from ..process.job_meter import Used

# What a worker process is running: batch number (0 if idle), first job index, job count, and monotonic start in ns.
_MARK = struct.Struct("<QQQQ")
# The jobs that a worker process must skip: from a (chunk number, job index) to the end of a last chunk.
_STOP = struct.Struct("<QQQ")
_STOP_AT = _MARK.size
# What the running job had used at the last sample: CPU time in hundredths of a second, and peak memory in KiB.
_USED = struct.Struct("<II")
_USED_AT = _STOP_AT + _STOP.size
# The process that is about to be killed, and the start time of the call that this is about, or 0 for all its calls.
_DOOMED = struct.Struct("<QQ")
_DOOMED_AT = _USED_AT + _USED.size
_SLOT_BYTES = 128  # Each worker process gets its own CPU cache lines, so that processes do not slow each other down.
CONCURRENT = 2**64 - 1  # A special batch number that means that the process is running concurrent jobs.
# The exit code of a worker process that asks to be replaced, for example after its maximum number of jobs.
RENEWED = 76
# How long the supervisor waits after telling a worker process to skip jobs. By then, the process has either seen the
# request or published which job it has started.
SETTLE_S = 0.001


class Running(NamedTuple):
    """The jobs that a worker process has been running since `started_ns`: `size` jobs from index `first` of a batch."""

    batch: int
    first: int
    size: int
    started_ns: int


class RunningSlots:
    """The shared-memory slots that show what each rank's worker process is running."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), 0)

    @classmethod
    def create(cls, path: Path, ranks: int) -> RunningSlots:
        path.write_bytes(bytes(ranks * _SLOT_BYTES))
        return cls(path)

    # -- called by the worker process --------------------------------------------------------------------------------

    def mark(self, rank: int, batch: int, first: int, size: int) -> None:
        _MARK.pack_into(self._map, rank * _SLOT_BYTES, batch, first, size, time.monotonic_ns())

    def restart(self, rank: int) -> None:
        """Record the running jobs as having started now."""
        batch, first, size, _ = self._read_mark(rank)
        self.mark(rank, batch, first, size)

    def may_begin(self, rank: int, chunk: int, index: int) -> bool:
        """Return whether this job may start, that is, the supervisor has not reclaimed it. Call `mark` first."""
        stop_chunk, stop_index, last_chunk = _STOP.unpack_from(self._map, rank * _SLOT_BYTES + _STOP_AT)
        return bool(chunk > last_chunk or chunk < stop_chunk or (chunk == stop_chunk and index < stop_index))

    def is_doomed(self, rank: int, pid: int) -> bool:
        """Return whether the supervisor is about to kill this process for what it is running now."""
        doomed_pid, started_ns = _DOOMED.unpack_from(self._map, rank * _SLOT_BYTES + _DOOMED_AT)
        return doomed_pid == pid and started_ns in (0, self._read_mark(rank).started_ns)

    def publish(self, rank: int, used: Used) -> None:
        """Note what the running job has used so far, in case it never reports its end."""
        values = (used.cpu_us or 0) // 10_000, (used.memory_bytes or 0) >> 10
        _USED.pack_into(self._map, rank * _SLOT_BYTES + _USED_AT, *[min(value, 2**32 - 1) for value in values])

    # -- called by the supervisor ------------------------------------------------------------------------------------

    def read(self, rank: int) -> Running | None:
        running = self._read_mark(rank)
        # Read until the value is stable, because the process may be writing.
        while running != (reread := self._read_mark(rank)):
            running = reread
        # The start time is written last. If it is missing, the process was interrupted in the middle of writing.
        return running if running.batch and running.started_ns else None

    def doom(self, rank: int, pid: int, running: Running | None) -> None:
        """Announce that a process will be killed unless `running` finishes first, or in any case if that is None."""
        _DOOMED.pack_into(self._map, rank * _SLOT_BYTES + _DOOMED_AT, pid, running.started_ns if running else 0)

    def take_used(self, rank: int) -> Used:
        """Return and erase what a process that has died last published."""
        hundredths, kibibytes = _USED.unpack_from(self._map, rank * _SLOT_BYTES + _USED_AT)
        self.publish(rank, Used())
        return Used(10_000 * hundredths, kibibytes << 10) if kibibytes else Used()

    def _read_mark(self, rank: int) -> Running:
        return Running(*_MARK.unpack_from(self._map, rank * _SLOT_BYTES))

    def clear(self, rank: int) -> None:
        """Mark a rank as idle.

        The worker process calls this when it has run all jobs of a frame, and the supervisor calls it after the process
        dies.
        """
        _MARK.pack_into(self._map, rank * _SLOT_BYTES, 0, 0, 0, 0)

    def stop_before(self, rank: int, chunk: int, index: int, last_chunk: int) -> Running | None:
        """Tell a worker process to skip some of the jobs that it holds, and return what it is running.

        It skips the jobs from `index` of `chunk` onwards, and all later chunks up to the number `last_chunk`. If it is
        already running a job at or past `index`, it stops after that job.
        """
        _STOP.pack_into(self._map, rank * _SLOT_BYTES + _STOP_AT, chunk, index, last_chunk)
        time.sleep(SETTLE_S)
        return self.read(rank)

    def resize(self, ranks: int) -> None:
        """Grow the file to `ranks` slots. Call this before the new ranks' processes start."""
        if ranks * _SLOT_BYTES > len(self._map):
            self._map.resize(ranks * _SLOT_BYTES)

    def close(self) -> None:
        self._map.close()

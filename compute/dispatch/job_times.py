"""How long the jobs of each kind take, as far as the pool knows, and how many of them go out in one chunk therefore: a
share of what waits, within limits of time and size."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import ceil, inf

CHUNK_MAX = 4096  # bounds the work that is repeated when a worker process dies
CHUNK_BYTES_MAX = 8 << 20  # bounds what waits for ranks that are still busy
MPI_BATCH_BYTES_MAX = 128 << 20  # an MPI batch may grow to this size to give each rank one job
CHUNK_SECONDS = 0.05  # results return often, and the last chunks end at about the same time
MPI_BATCH_SECONDS = 0.1  # longer, because all ranks wait for each other after each batch; half of what is leased ahead
CHUNK_SECONDS_MIN = 0.002  # a shorter chunk costs more for the way to the rank and back than for the work
FIRST_CHUNK = 4  # jobs of a task whose speed is not known yet


@dataclass(slots=True)
class JobTimes:
    _lately_s: dict[str, float] = field(default_factory=dict)  # a moving average
    _longest_s: dict[str, float] = field(default_factory=dict)  # of the jobs that have ended

    def lately_s(self, kind: str) -> float | None:
        """How long a job of this kind took lately."""
        return self._lately_s.get(kind)

    def longest_s(self, kind: str) -> float | None:
        """The longest job of this kind that has ended."""
        return self._longest_s.get(kind)

    def expected_s(self, kind: str, limit_s: float) -> float:
        """How long a job with this time limit is likely to run; 0: nobody knows."""
        if kind in self._longest_s:
            return self._lately_s.get(kind, 0.0)
        return 0.0 if limit_s == inf else limit_s

    def ended(self, kind: str, count: int, seconds: float) -> None:
        """So many jobs have ended, after `seconds` together."""
        if seconds > count * self._longest_s.get(kind, 0.0):
            self._longest_s[kind] = seconds / count

    def chunk_ended(self, kind: str, seconds_each: float) -> None:
        # The average follows a task whose jobs get longer within a few chunks, and one odd job changes little.
        known = self._lately_s.get(kind)
        self._lately_s[kind] = seconds_each if known is None else 0.5 * known + 0.5 * seconds_each

    def found_long(self, kind: str, seconds_each: float) -> None:
        """A job takes at least so long."""
        self._lately_s[kind] = max(seconds_each, self._lately_s.get(kind, 0.0))


def chunk_size(waiting: int, ranks: int, seconds_each: float | None, bytes_each: float) -> int:
    """`waiting`: how many jobs of this kind wait. `seconds_each`: how long one takes; None: nobody knows."""
    size = ceil(waiting / (2 * ranks))
    if seconds_each is None:
        size = min(size, FIRST_CHUNK)
    elif seconds_each > 0:
        size = max(size, int(CHUNK_SECONDS_MIN / seconds_each))
        size = min(size, int(CHUNK_SECONDS / seconds_each))
    return max(1, min(size, CHUNK_MAX, most_by_size(bytes_each)))


def mpi_batch_size(
    available: int, processes: int, seconds_each: float | None, bytes_each: float, limit_s: float
) -> int:
    """Return how many of the `available` jobs make the next MPI batch. `seconds_each` is the time that a job adds to a
    batch, or None if that is not known yet. Then the jobs may be long, and every process gets only one.

    A batch takes as long as its largest share, so every process gets the same number of jobs if there are enough. The
    time limit applies to the whole batch, which therefore stays well below it.
    """
    one_each = min(processes, max(1, int(MPI_BATCH_BYTES_MAX / max(bytes_each, 1))))
    by_time = 0 if seconds_each is None else int(min(MPI_BATCH_SECONDS, limit_s / 4) / max(seconds_each, 1e-9))
    size = min(available, max(one_each, min(by_time, CHUNK_MAX, most_by_size(bytes_each))))
    return size - size % processes if size > processes else size


def most_by_size(bytes_each: float) -> int:
    return int(CHUNK_BYTES_MAX / max(bytes_each, 1))

"""Estimates the run time of each kind of job (task and resource needs), and how many jobs to send to a rank at once.

Jobs that are sent together form a chunk. A chunk is a fraction of the waiting jobs, within limits on time and size.
"""

from dataclasses import dataclass, field
from math import ceil, inf

# The maximum number of jobs sent to a rank at once. It limits the work that is repeated when a worker process dies.
CHUNK_MAX = 4096
# The maximum bytes of jobs sent to a rank at once. It limits the data that is queued for busy ranks.
CHUNK_BYTES_MAX = 8 << 20
MPI_BATCH_BYTES_MAX = 128 << 20  # An MPI batch may grow to this many bytes so that each rank gets one job.
# The target run time of a chunk (the jobs sent to a rank at once). Short chunks return results often and keep the ranks
# evenly loaded.
CHUNK_SECONDS = 0.05
# The target duration of an MPI batch. It is longer than a chunk because all ranks wait for each other after each batch.
# It is half of AHEAD_S, the amount of work that the pool leases in advance.
MPI_BATCH_SECONDS = 0.1
CHUNK_SECONDS_MIN = 0.002  # Sending a rank less work than this would take longer than the work itself.
FIRST_CHUNK = 4  # The maximum number of jobs sent to a rank at once while the run time of their task is unknown.


@dataclass(slots=True)
class JobTimes:
    # The moving average of the run time of a job, by task and resource needs.
    _recent_s: dict[str, float] = field(default_factory=dict)
    # The longest run time of a finished job, by task and resource needs.
    _longest_s: dict[str, float] = field(default_factory=dict)

    def recent_average_s(self, kind: str) -> float | None:
        """Return the recent average run time for this `kind` of job (task and needs), or None if it is unknown."""
        return self._recent_s.get(kind)

    def longest_s(self, kind: str) -> float | None:
        """Return the longest run time so far for this `kind` of job (task and needs), or None if it is unknown."""
        return self._longest_s.get(kind)

    def estimate_s(self, kind: str, limit_s: float) -> float:
        """Return the expected run time of a job with this time limit, or 0 if it is unknown."""
        if kind in self._longest_s:
            return self._recent_s.get(kind, 0.0)
        return 0.0 if limit_s == inf else limit_s

    def record_jobs(self, kind: str, count: int, seconds: float) -> None:
        """Record that `count` jobs finished in a total of `seconds`."""
        if seconds > count * self._longest_s.get(kind, 0.0):
            self._longest_s[kind] = seconds / count

    def record_chunk(self, kind: str, per_job_s: float) -> None:
        # The old average and the new time count equally, so the average follows a change quickly and soon forgets an
        # outlier.
        average_s = self._recent_s.get(kind)
        self._recent_s[kind] = per_job_s if average_s is None else 0.5 * average_s + 0.5 * per_job_s

    def raise_estimate(self, kind: str, per_job_s: float) -> None:
        """Raise the estimated run time for this `kind` of job (task and needs) to at least `per_job_s`."""
        self._recent_s[kind] = max(per_job_s, self._recent_s.get(kind, 0.0))


def compute_chunk_size(waiting: int, ranks: int, per_job_s: float | None, bytes_per_job: float) -> int:
    """Return how many jobs to send to a rank at once.

    `waiting` is the number of waiting jobs with the same task and resource needs. `per_job_s` is the run time of one
    job, or None if it is unknown.
    """
    # Start from half of a rank's share of the waiting jobs, and then apply the limits on time and size.
    size = ceil(waiting / (2 * ranks))
    if per_job_s is None:
        size = min(size, FIRST_CHUNK)
    elif per_job_s > 0:
        size = max(size, int(CHUNK_SECONDS_MIN / per_job_s))
        size = min(size, int(CHUNK_SECONDS / per_job_s))
    return max(1, min(size, CHUNK_MAX, max_jobs_by_bytes(bytes_per_job)))


def compute_mpi_batch_size(
    available: int, processes: int, per_job_s: float | None, bytes_per_job: float, limit_s: float
) -> int:
    """Return how many of the `available` jobs to put in the next MPI batch.

    `per_job_s` is the time that one job adds to a batch. If it is None (unknown), the jobs may be long, so every
    process gets only one job.

    A batch takes as long as its busiest process, so every process gets the same number of jobs if there are enough. The
    time limit applies to the whole batch, so the batch is sized to stay well below it.
    """
    # Each process gets at least one job, unless the jobs are too large for that.
    min_size = min(processes, max(1, int(MPI_BATCH_BYTES_MAX / max(bytes_per_job, 1))))
    max_by_time = 0 if per_job_s is None else int(min(MPI_BATCH_SECONDS, limit_s / 4) / max(per_job_s, 1e-9))
    size = min(available, max(min_size, min(max_by_time, CHUNK_MAX, max_jobs_by_bytes(bytes_per_job))))
    # Round down to a multiple of `processes`.
    return size - size % processes if size > processes else size


def max_jobs_by_bytes(bytes_per_job: float) -> int:
    return int(CHUNK_BYTES_MAX / max(bytes_per_job, 1))

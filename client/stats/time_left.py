"""Corrects an estimate of the time that a study still needs, so that it respects the jobs that are running."""

from collections.abc import Iterable
from typing import Final

# An estimate needs this many finished jobs, or this fraction of all jobs. An earlier estimate would be a guess.
MIN_FINISHED_JOBS: Final = 20
MIN_FINISHED_FRACTION: Final = 0.1
MIN_PROGRESS: Final = 0.02  # A job that has reported less progress is treated like a job that reports none.


def estimate_time_left(by_rate_s: float, running: Iterable[tuple[float, float | None]], is_last: bool) -> float | None:
    """Return the seconds that are left, or None if they cannot be estimated.

    `by_rate_s` assumes that jobs keep finishing at the rate so far. `running` has the age in seconds and the progress
    of each running job, and `is_last` is true if no job is waiting to start.
    """
    remaining_s = by_rate_s
    oldest_s = None  # The age of the oldest running job that has no usable progress.
    for age_s, progress in running:
        if progress is not None and progress >= MIN_PROGRESS:
            # The study lasts at least until this job ends, if it continues at its speed so far.
            remaining_s = max(remaining_s, age_s * (1 - progress) / progress)
        else:
            oldest_s = max(age_s, oldest_s or 0.0)
    # Nobody knows when a job without progress ends. That matters once it may be the job that ends last.
    return None if oldest_s is not None and (is_last or oldest_s > remaining_s) else remaining_s

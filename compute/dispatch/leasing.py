"""Decides how many jobs a pool leases in advance, from which queue, and for which tasks if its time is limited."""

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile

from ..tasks.ending import Ending

# The maximum number of jobs per lease. It limits the frame size, and how long the ranks wait for the first job.
TAKE_MAX = 4096
AHEAD_S = 0.2  # The seconds of work to lease in advance. This is several times as long as a lease request takes.
HELD_JOBS_MAX = 4 * TAKE_MAX  # The maximum number of jobs that a pool holds.
HELD_BYTES_MAX = 64 << 20  # Limits the memory for held jobs. Above it, the pool holds only one job per rank.
# After a lease of so few jobs that are expected to take no time, the pool asks for more only when they have finished or
# after BRIEF_S. An earlier request would delay their results, in the pool and in the broker.
FEW_JOBS = 2
BRIEF_S = 0.003
HALF_LIFE_S = 600.0
RECENT_S = 30.0  # A queue counts as having work for this long after its latest job.
INITIAL_ESTIMATE_S = 1.0  # The assumed run time of a job until the first job from its queue has finished.
CHANCES = 2  # The first lease that passes over a queue may have been requested in an earlier order.
MARGIN = 1.2  # A job is assumed to take up to this multiple of its task's longest run so far.


@dataclass(slots=True)
class LeaseAhead:
    """Estimates how many jobs a pool should lease before its ranks are ready for them.

    If the pool leased no jobs in advance, its ranks would wait for the broker after each job. If it leased too many,
    other pools would run out of work. So the pool leases as many jobs as its ranks finish in `AHEAD_S`, based on recent
    run times.

    `bytes_per_job` is the average size of the most recently leased jobs. `per_job_s` is the estimated run time of a
    job, or None if it is unknown.
    """

    bytes_per_job: float = 0.0
    per_job_s: float | None = None

    @property
    def max_jobs(self) -> int:
        """Return the maximum number of jobs that the pool may hold."""
        return int(min(HELD_JOBS_MAX, HELD_BYTES_MAX / max(self.bytes_per_job, 1.0)))

    def count_jobs(self, ranks: int) -> int:
        """Return how many jobs this number of ranks finishes in AHEAD_S, or 0 if the run time is unknown."""
        if self.per_job_s is None:
            return 0
        return int(min(self.max_jobs, AHEAD_S * ranks / max(self.per_job_s, 1e-9)))

    def are_brief(self, jobs: int) -> bool:
        """Return whether these are at most FEW_JOBS jobs, which will probably finish well within BRIEF_S."""
        return jobs <= FEW_JOBS and self.per_job_s is not None and self.per_job_s < BRIEF_S / 4

    def record_run(self, per_job_s: float) -> None:
        """Update the average run time of a job, after jobs have finished in `per_job_s` seconds each."""
        average_s = self.per_job_s
        self.per_job_s = per_job_s if average_s is None else 0.8 * average_s + 0.2 * per_job_s

    def lower_estimate(self, per_job_s: float) -> None:
        """Lower the estimated run time of a job to at most `per_job_s`, after a call of a batch task.

        These calls finish too rarely for the moving average to adapt by itself.
        """
        self.per_job_s = min(self.per_job_s or per_job_s, per_job_s)

    def raise_estimate(self, per_job_s: float) -> None:
        """Raise the estimated run time of a job to at least `per_job_s`, because a job has already run that long."""
        self.per_job_s = max(self.per_job_s or 0.0, per_job_s)

    def forget_estimate(self) -> None:
        """Forget the estimated run time of a job, because the queue is empty and all jobs have finished.

        The next jobs may take much longer. With the old estimate, the first pool to ask could lease all of them.
        """
        self.per_job_s = None


class QueueShares:
    """Chooses the queue that gets the next free rank: the queue that has used the least time relative to its weight.

    Past usage decays over time. Jobs that the pool currently holds also count, with the typical run time for their
    queue. Otherwise a queue with long jobs could fill all ranks before its first job finishes. `weights` maps each
    queue to its weight.
    """

    def __init__(self, weights: Mapping[str, float]) -> None:
        self._weights = dict(weights)
        self._used_s = dict.fromkeys(weights, 0.0)
        self._per_job_s = dict.fromkeys(weights, INITIAL_ESTIMATE_S)
        self._latest_s = dict.fromkeys(weights, -math.inf)
        self._decayed_at_s = 0.0  # When the totals in `_used_s` were last scaled down so that old usage counts less.

    @property
    def queues(self) -> Collection[str]:
        return self._weights.keys()

    def add(self, queue: str, jobs: int, seconds: float, now_s: float) -> None:
        """Record that `jobs` jobs from this queue used a total of `seconds` of rank time."""
        factor = 0.5 ** ((now_s - self._decayed_at_s) / HALF_LIFE_S)
        self._decayed_at_s = self._latest_s[queue] = now_s
        for name in self._used_s:
            self._used_s[name] *= factor
        self._used_s[queue] += seconds
        self._per_job_s[queue] += 0.2 * (seconds / jobs - self._per_job_s[queue])

    def count_busy(self, jobs_by_queue: Mapping[str, int], now_s: float) -> int:
        """Return how many queues have work. `jobs_by_queue` counts the pool's jobs by queue."""
        return sum(bool(jobs_by_queue.get(queue)) or now_s - at_s < RECENT_S for queue, at_s in self._latest_s.items())

    def order(self, jobs_by_queue: Mapping[str, int]) -> list[str]:
        """Return the queues in the order in which they should get ranks. `jobs_by_queue` counts the pool's jobs."""

        def compute_usage(queue: str) -> float:
            return (self._used_s[queue] + jobs_by_queue.get(queue, 0) * self._per_job_s[queue]) / self._weights[queue]

        return sorted(self._weights, key=compute_usage)


class NextLease:
    """Sizes a lease by the run times of its own queue, while several queues have work.

    A request names all queues, but only one number of jobs. A number that suits a fast queue would take so many jobs of
    a slow queue that most of them had to be returned. So the pool predicts which queue will answer.
    """

    def __init__(self, queues: Collection[str]) -> None:
        self._per_job_s: dict[str, float] = {}  # The average run time of a job, by queue.
        # How often each queue may be passed over before it counts as empty.
        self._chances = Counter(dict.fromkeys(queues, CHANCES))
        self.untried = {*queues}  # These queues have neither delivered jobs nor been found empty.
        self._last: str | None = None  # The queue of the latest lease.

    def record_run(self, queue: str, per_job_s: float) -> None:
        """Update the average run time of a queue's jobs."""
        self._per_job_s[queue] = (self._per_job_s.get(queue, per_job_s) + per_job_s) / 2

    def record_lease(self, queue: str, order: Sequence[str], has_more: bool) -> None:
        """Record that a request for the queues in `order` has brought jobs of `queue`."""
        self._chances.subtract(takewhile(queue.__ne__, order))
        self._chances[queue] = CHANCES if has_more else 0
        self._last = queue
        if self.untried:
            self.untried = {name for name in self.untried if name != queue and self._chances[name] > 0}

    def record_return(self, queue: str) -> None:
        """Record that the pool has returned jobs to a queue, which is therefore not empty."""
        self._chances[queue] = CHANCES

    def find_queue(self, order: Sequence[str]) -> str | None:
        """Return the first of these queues that is known to have jobs, or else the queue of the latest lease.

        A waiting request would get the jobs that the pool returns to that queue.
        """
        return next((queue for queue in order if self._chances[queue] > 0), self._last)

    def count_ahead(self, queue: str, jobs_by_queue: Mapping[str, int], ranks: int) -> tuple[int, int]:
        """Return how many jobs of `queue` the pool may lease in advance: now, and if it held no jobs.

        `jobs_by_queue` counts the pool's jobs by queue.
        """
        # Estimate the work that the pool already holds. A job counts for at most AHEAD_S.
        pending_s = sum(
            count * min(self._per_job_s.get(name, INITIAL_ESTIMATE_S), AHEAD_S) for name, count in jobs_by_queue.items()
        )
        ahead_s = AHEAD_S * ranks
        per_job_s = max(self._per_job_s.get(queue, INITIAL_ESTIMATE_S), 1e-9)
        return int(max(0.0, ahead_s - pending_s) / per_job_s), int(ahead_s / per_job_s)


class TimeLeft:
    """Decides which tasks may still start in a pool that has a deadline.

    A job may start if it is likely to finish before running jobs are asked to save their state.

    The broker delivers a job with its own time limit only if the pool has that much time left, because the pool states
    its remaining time in each pull. For other jobs, the estimate is the task's longest run so far plus a margin. Until
    a run has finished, the estimate is the task's time limit or, without one, half of the pool's lifetime. A wrong
    estimate wastes rank time but causes no failure: the job is interrupted and starts again in another pool.

    `started_s` is the time at which the pool started.
    """

    def __init__(self, ending: Ending, started_s: float) -> None:
        self._save_s = ending.save_s
        self._half_lifetime_s = (ending.save_s - started_s) / 2
        self._longest_s: dict[str, float] = {}  # The longest run time so far, by task.

    def record_run(self, task: str, seconds: float) -> None:
        """Record that a job of this task succeeded after `seconds`."""
        if seconds > self._longest_s.get(task, 0.0):
            self._longest_s[task] = seconds

    def is_enough(self, task: str, limit_s: float | None, now_s: float) -> bool:
        """Return whether there is enough time left for a job of this task. `limit_s` is the task's time limit."""
        return self._estimate_s(task, limit_s) <= self._save_s - now_s

    def _estimate_s(self, task: str, limit_s: float | None) -> float:
        longest_s = self._longest_s.get(task)
        if longest_s is None:
            return self._half_lifetime_s if limit_s is None else limit_s
        return min(MARGIN * longest_s, math.inf if limit_s is None else limit_s)

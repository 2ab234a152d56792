"""Tracks how many concurrent jobs each rank runs, and chooses the rank for the next jobs.

A rank that runs concurrent jobs accepts more of them, up to the `concurrency` of their task. Ordinary jobs are not
mixed with them: an ordinary job keeps the CPU busy, and would delay the jobs that are waiting for the network.

Suspects are jobs that were running together in a worker process when it died. They run again in two halves, and a half
is not mixed with other jobs. If the process dies again, that half is split again, until the crashing job runs alone.
This takes about log2(n) rounds, whereas running each job alone would take n.

A process that a failure may have broken is in **doubt** (`rank/recent_failures.py`). It gets no last attempts, and is
replaced once it is idle. Meanwhile it goes on taking other jobs, because their success ends the doubt. Under a steady
load, a broken process would never be idle. So after DOUBTED_CALLS calls it gets no more jobs, unless it has a job that
runs much longer than those calls. It has to wait for that job in any case, and meanwhile gets single jobs at growing
intervals, and no retries. So an outage costs only a few jobs one attempt each.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from math import ceil
from typing import Final

from .in_flight import Group

DOUBTED_CALLS: Final = 3
DRAIN_MIN_S: Final = 1.0
PROBE_MIN_MS = 50
PROBE_MAX_MS = 1000


@dataclass(slots=True)
class _Rank:
    # Nonzero if the rank is running jobs that may have crashed a process. The value identifies that group of jobs.
    suspects: int
    jobs: Counter[str] = field(default_factory=Counter)  # The number of running jobs, by task.
    is_closed: bool = False  # Whether the process takes no more jobs, and exits when these have finished.


@dataclass(slots=True)
class Doubt:
    """A process refuses the last attempts of `tasks`. `group` has the first job that it refused."""

    group: Group
    tasks: Collection[str] = ()
    calls: int = 0  # The number of calls that have ended since then, or since the latest success of these tasks.
    longest_s: float = 0.0
    probe_ms: int = 0  # The time at which the next single job may start.
    interval_ms: int = PROBE_MIN_MS

    def record_call(self, task: str, seconds: float, has_succeeded: bool) -> None:
        self.calls += 1
        self.longest_s = max(self.longest_s, seconds)
        if has_succeeded and task in self.tasks:
            self.calls = 0
            self.probe_ms = 0
            self.interval_ms = PROBE_MIN_MS

    def record_start(self, task: str, now_ms: int) -> None:
        if self.is_probing(task):
            self.probe_ms, self.interval_ms = now_ms + self.interval_ms, min(2 * self.interval_ms, PROBE_MAX_MS)

    def limit_slots(self, task: str, free_slots: int, now_ms: int) -> int:
        """Return how many jobs may start now, if the process has free slots for `free_slots` jobs."""
        return min(free_slots, int(now_ms >= self.probe_ms)) if self.is_probing(task) else free_slots

    def is_probing(self, task: str) -> bool:
        """Return whether the process gets only single jobs of this task."""
        return self.calls >= DOUBTED_CALLS and task in self.tasks

    def should_drain(self, oldest_s: float) -> bool:
        """Return whether the process should get no jobs. Its oldest job has been running for `oldest_s`."""
        return self.calls >= DOUBTED_CALLS and oldest_s < max(DRAIN_MIN_S, 2 * self.longest_s)


@dataclass(slots=True)
class ConcurrentLoad:
    """The concurrent jobs on each rank. `limits` maps each task to the maximum number of its jobs per rank."""

    limits: Mapping[str, int]
    _ranks: dict[int, _Rank] = field(default_factory=dict)

    def __contains__(self, rank: int) -> bool:
        """Return whether this rank is running concurrent jobs."""
        return rank in self._ranks

    def count_free_slots(self, task: str, suspects: int, ranks: Iterable[int]) -> dict[int, int]:
        """Return how many more jobs of this task each rank can take, omitting ranks that can take none.

        Each rank in `ranks` must be idle or running concurrent jobs. `suspects` identifies the jobs' group of suspects,
        and is 0 for other jobs. A busy rank accepts only jobs with the same value.
        """
        slots_by_rank = {}
        for rank in ranks:
            load = self._ranks.get(rank)
            free_slots = self.limits[task] - (0 if load is None else load.jobs[task])
            if free_slots > 0 and (load is None or (load.suspects == suspects and not load.is_closed)):
                slots_by_rank[rank] = free_slots
        return slots_by_rank

    def choose_rank(self, task: str, count: int, free_slots: Mapping[int, int]) -> tuple[int, int]:
        """Return the rank that gets the next jobs, and how many of the `count` jobs it gets to balance the ranks."""
        limit = self.limits[task]
        rank = max(free_slots, key=lambda rank: (free_slots[rank], rank))
        # Count the jobs that each rank would run if the new and the running jobs were spread evenly.
        balanced_load = ceil((count + sum(limit - free for free in free_slots.values())) / len(free_slots))
        return rank, min(count, free_slots[rank], balanced_load - (limit - free_slots[rank]))

    def add(self, rank: int, task: str, count: int, suspects: int) -> None:
        self._ranks.setdefault(rank, _Rank(suspects)).jobs[task] += count

    def close(self, rank: int) -> None:
        if rank in self._ranks:
            self._ranks[rank].is_closed = True

    def remove(self, rank: int, task: str, count: int) -> None:
        jobs = self._ranks[rank].jobs
        jobs[task] -= count
        if not any(jobs.values()):
            del self._ranks[rank]

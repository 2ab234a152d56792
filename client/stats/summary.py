"""Adds up the runs of a study, which is a set of jobs in one queue.

A `Part` is a range of jobs with the same status, and a run is the record of one attempt of one or more jobs. Generation
0 consists of the study's own jobs, generation 1 of their retries, and so on. Rank time is time multiplied by ranks.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from heapq import heappush, heappushpop
from itertools import accumulate
from math import inf
from typing import Any, Final, NamedTuple

from ...protocol.job_status import IN_HAND, RETRIED, UNFINISHED, JobStatus, kind_of_error
from ...protocol.runs import ALONE, ESTIMATED, SHARED, Run
from ..connection.steps import Steps
from ..types.job_details import host_of
from ..types.job_ids import Span, array_id, merge_spans
from .calls import read_calls
from .reading import SKEW_MS, Attempt, Part, Period, read_jobs, read_periods
from .time_left import MIN_FINISHED_FRACTION, MIN_FINISHED_JOBS, estimate_time_left

TOP: Final = 10  # The number of jobs in each list of the worst jobs.
KINDS_MAX: Final = 1_000  # Further kinds of error are counted together, as OTHER_ERRORS.
OTHER_ERRORS: Final = "other errors"
WASTED: Final = ("failed", "lost", "interrupted")  # The statuses of runs whose work is usually done again.


class Distribution:
    """Many non-negative numbers, each rounded to three significant digits. `maximum` is the exact maximum."""

    def __init__(self) -> None:
        self.counts: Counter[float] = Counter()
        self.total = 0
        self.maximum = 0.0

    def add(self, value: float, count: int = 1) -> None:
        self.counts[float(f"{value:.3g}")] += count
        self.total += count
        self.maximum = max(self.maximum, value)

    def percentile(self, percent: float) -> float:
        """Return the smallest value that at least `percent` percent of the values do not exceed."""
        values = sorted(self.counts)
        index = bisect_left([*accumulate(self.counts[value] for value in values)], self.total * percent / 100)
        return self.maximum if index >= len(values) - 1 else values[index]


class WorstJob(NamedTuple):
    """A job in a list of the worst jobs, which is sorted by `value`."""

    value: float
    offset: int
    status: str
    seconds: float
    memory_bytes: int | None
    asked_bytes: int
    host: str


class TopTen:
    """The TOP jobs with the largest values."""

    def __init__(self) -> None:
        # A min-heap of (value, negated offset, serial number, job). Of equal values, the lowest offsets are kept.
        self._heap: list[tuple[float, int, int, WorstJob]] = []
        self._added_count = 0  # The source of the serial numbers.

    def add(self, value: float, attempt: Attempt, status: str, saved_us: int = 0) -> None:
        """Add the jobs of an attempt, each with this `value`, as far as they are among the TOP largest.

        `saved_us` is the time that earlier attempts have saved, which counts toward each job's duration.
        """
        run = attempt.run
        # All jobs of the run have the same value, so at most TOP of them can enter the list.
        for offset in range(run.first, run.first + min(run.count, TOP)):
            if len(self._heap) == TOP and value <= self._heap[0][0]:  # The list is full, and has no smaller value.
                return
            host = run.host or host_of(attempt.owner) or ""
            self._added_count = self._added_count + 1
            job = WorstJob(
                value, offset, status, (run.per_job_us + saved_us) / 1e6, run.memory_bytes, run.asked_bytes, host
            )
            # In a full list, the new job replaces the job with the smallest value.
            (heappushpop if len(self._heap) == TOP else heappush)(self._heap, (value, -offset, self._added_count, job))

    def jobs(self) -> list[WorstJob]:
        return [job for *_, job in sorted(self._heap, reverse=True)]


@dataclass(slots=True)
class _Pool:
    """What the runs say about a pool."""

    first_us: int
    last_us: int
    ranks: int = 0


class Summary:
    """The statistics of a study.

    `counts` has the statuses of the latest retries. `seconds` and `memory` describe the last attempt of each job that
    is done or dead, and `seconds` adds the saved parts of earlier attempts. The totals of time include every attempt.
    Times since 1970 are infinite or 0 if unknown.
    """

    def __init__(self, queue: str, spans: Sequence[Span]) -> None:
        self.queue = queue
        self.id = array_id(queue, spans)
        self.counts: Counter[str] = Counter()
        self.retries: list[tuple[int, int, int]] = []  # (first, count, first retry), for the jobs that were retried
        self.replaced: list[tuple[int, int, str]] = []  # (first, count, stored status), for the same jobs
        self.submitted_ms: float = inf
        self.ended_ms = self.now_ms = 0
        self.began_us: float = inf  # The start of the first run.
        self.last_us = 0  # The end of the last run.
        self.last_began_us = 0  # The start of the last run of the study's own jobs, as opposed to their retries.
        self._generations: dict[int, tuple[float, float]] = {}  # The first start and the last end of each, in ms.

        self.seconds = Distribution()
        self.memory = Distribution()
        self.is_memory_shared = False
        self.memory_by_request: dict[int, Distribution] = {}  # The peaks of all attempts, by the memory asked for.
        self.slowest = TopTen()
        self.largest = TopTen()
        self.over_memory = TopTen()
        self.over_memory_count = 0

        self.errors: Counter[str] = Counter()
        self.examples: dict[str, tuple[int, str]] = {}  # The offset and message of one job with each kind of error.
        self.attempts: Counter[str] = Counter()  # The number of attempts with each status.
        self.busy_us: Counter[str] = Counter()  # The rank time of the attempts with each status.
        self.saved_us = 0  # The rank time of WASTED attempts up to their last saves, which is not done again.
        # The CPU time and the duration of the jobs that ran alone, by the number of cores that they asked for.
        self.cpu_us: Counter[int] = Counter()
        self.cpu_took_us: Counter[int] = Counter()

        self.periods: list[Period] = []  # The periods of the pools that ran some of the jobs.
        self.waiting: int | None = None  # The offset of one unfinished job.
        self.progress = 0.0  # The sum of the progress that the running jobs have reported.
        self.calls: dict[int, str] = {}  # What some or all of the jobs have called, by offset.
        self.functions: list[dict[str, Any]] = []  # The statuses and times of each function of an executor.
        self.is_from_executor = False
        self._pools: dict[str, _Pool] = {}  # The pools that ran jobs, by client name.
        self._running: list[tuple[float, float | None]] = []  # The age in seconds and the progress of running jobs.

    def read(self, spans: Sequence[Span], on_part: Callable[[Part], None] | None = None) -> Steps[Summary]:
        """Read and add the jobs and the history of their pools, and pass the jobs to `on_part`. Return this summary."""

        def add_part(part: Part) -> None:
            self.add(part)
            if on_part is not None:
                on_part(part)

        self.now_ms = yield from read_jobs(self.queue, spans, add_part)
        if self._pools:
            # Start SKEW_MS earlier, because `began_us` comes from a pool's clock.
            self.set_periods((yield from read_periods(int(self.began_us) // 1000 - SKEW_MS, self.queue)))

        # Read the calls (such as "solve(n=3)") of the jobs that the report lists: the worst jobs and the examples of
        # errors.
        listed = {job.offset for job in (*self.slowest.jobs(), *self.largest.jobs())}
        listed |= {self.examples[kind][0] for kind, _ in self.errors.most_common(TOP)}
        spans_with_retries = [*spans, *((retry, count) for _, count, retry in self.retries)]
        all_spans = merge_spans(spans_with_retries)
        self.calls, self.functions, self.is_from_executor = yield from read_calls(self.queue, all_spans, listed)
        return self

    def add(self, part: Part) -> None:
        """Add a range of jobs and all their attempts to the statistics."""
        # `again` is the queue and offset of the retry. A job that was retried in this queue counts through its retry.
        if part.again is not None and part.again[0] == self.queue:
            self.retries.append((part.first, part.count, part.again[1]))
            self.replaced.append((part.first, part.count, part.stored_status))
        else:
            self.counts[part.status] += part.count
        self.submitted_ms = min(self.submitted_ms, part.submitted_ms or inf)
        self.ended_ms = max(self.ended_ms, part.ended_ms)
        if part.status in UNFINISHED:
            self.waiting = part.first if self.waiting is None else self.waiting  # Remember the first unfinished job.
            self.progress += part.progress or 0.0
        elif part.status == JobStatus.DEAD:
            self._add_error(part)

        for attempt in part.attempts:
            self._add_attempt(attempt)
            # Widen the generation's time range so that it includes this run.
            start_ms, end_ms = self._generations.get(part.generation, (inf, 0.0))
            run_ms = attempt.run.began_us / 1000, (attempt.run.began_us + attempt.run.took_us) / 1000
            self._generations[part.generation] = min(start_ms, run_ms[0]), max(end_ms, run_ms[1])
            if not part.generation:  # These are the study's own jobs, not retries.
                self.last_began_us = max(self.last_began_us, attempt.run.began_us)
            # Only the last attempt of the last retry describes the job's duration and memory.
            if part.status != RETRIED and attempt.attempt == part.attempts[-1].attempt:
                self._add_latest(part, attempt)

    def _add_error(self, part: Part) -> None:
        kind = kind_of_error(part.reason)
        kind = kind if kind in self.errors or len(self.errors) < KINDS_MAX else OTHER_ERRORS
        self.errors[kind] += part.count
        self.examples.setdefault(kind, (part.first, part.reason))

    def _add_attempt(self, attempt: Attempt) -> None:
        """Add an attempt to the totals that include every attempt: times, rank time, CPU time and memory peaks."""
        run = attempt.run
        self.attempts[attempt.status] += run.count
        self.began_us = min(self.began_us, run.began_us)
        self.last_us = max(self.last_us, end_us := run.began_us + run.took_us)

        if run.ranks:  # Only a run in a pool has ranks. They are numbered from 0.
            pool = self._pools.setdefault(attempt.owner, _Pool(run.began_us, end_us))
            pool.first_us, pool.last_us = min(pool.first_us, run.began_us), max(pool.last_us, end_us)
            pool.ranks = max(pool.ranks, max(run.ranks) + 1)
            # `charged_us` is the time for which the run counts as keeping each of its ranks busy.
            self.busy_us[attempt.status] += run.charged_us * len(run.ranks)
            if attempt.saved_us and attempt.status in WASTED:
                # The fraction of the run before its last save is not done again.
                self.saved_us += int(min(1.0, attempt.saved_us / max(1, run.took_us)) * run.charged_us) * len(run.ranks)

        # ALONE means that the job had its processes to itself, so the CPU time is its own.
        if run.cpu_us is not None and run.sharing == ALONE:
            self.cpu_us[run.cores] += run.cpu_us
            self.cpu_took_us[run.cores] += run.took_us
        if run.memory_bytes is not None and run.asked_bytes:
            self.memory_by_request.setdefault(run.asked_bytes, Distribution()).add(run.memory_bytes, run.count)

    def _add_latest(self, part: Part, attempt: Attempt) -> None:
        """Add the last attempt of these jobs to the distributions and the lists of the worst jobs.

        A running attempt counts only for the slowest jobs and for the estimate of the remaining time.
        """
        run: Run = attempt.run
        if attempt.status == JobStatus.RUNNING:
            self._running.append((run.took_us / 1e6, part.progress))
            self.slowest.add(run.per_job_us, attempt, JobStatus.RUNNING)
        if part.status not in (JobStatus.DONE, JobStatus.DEAD):
            return

        # A job's duration includes the work that its earlier attempts have saved.
        saved_us = sum(earlier.saved_us for earlier in part.attempts if earlier.attempt != attempt.attempt)
        each_us = run.per_job_us + saved_us
        self.seconds.add(each_us / 1e6, run.count)
        # An ESTIMATED run of several jobs has only the duration of their whole lease, so it names no slow job.
        if run.sharing != ESTIMATED or run.count == 1:
            self.slowest.add(each_us, attempt, part.status, saved_us)

        if run.memory_bytes is not None:
            self.memory.add(run.memory_bytes, run.count)
            self.is_memory_shared |= run.sharing == SHARED
            self.largest.add(run.memory_bytes, attempt, part.status, saved_us)
            if 0 < run.asked_bytes < run.memory_bytes:  # The jobs have asked for memory, and have used more.
                self.over_memory_count += run.count
                self.over_memory.add(run.memory_bytes / run.asked_bytes, attempt, part.status)

    def set_periods(self, history: Iterable[Period]) -> None:
        """Keep the periods of the pools that have run jobs. If a pool has no history, make a period from its runs."""
        without_history = dict(self._pools)
        for period in history:
            if period.owner in self._pools:
                # A pool may start its first job just before its first report arrives, so let the pool's first period
                # start no later than that job. `pop` finds the pool only for its first period.
                pool = without_history.pop(period.owner, None)
                start_ms = period.began_ms if pool is None else min(period.began_ms, pool.first_us // 1000)
                self.periods.append(period._replace(began_ms=start_ms))

        for owner, pool in without_history.items():
            # The start is rounded down to milliseconds, and the end is rounded up.
            times = pool.first_us // 1000, -(-pool.last_us // 1000)
            self.periods.append(Period(owner, owner, host_of(owner) or "", (), pool.ranks, *times, "stopped"))

    # -- results -------------------------------------------------------------------------------------------------------

    @property
    def total(self) -> int:
        return self.counts.total()

    @property
    def unfinished(self) -> int:
        return sum(self.counts[status] for status in UNFINISHED)

    @property
    def elapsed_s(self) -> float | None:
        """The time from the first submission until the last job ended, or until now."""
        end_ms = self.now_ms if self.unfinished else self.ended_ms
        return None if self.submitted_ms == inf else max(0.0, end_ms - self.submitted_ms) / 1000

    @property
    def window_ms(self) -> tuple[float, float]:
        """The time from the start of the first run until the end of the last run, or until now."""
        return self.began_us / 1000, max(self.last_us / 1000, self.now_ms if self.unfinished else 0)

    def overlap_ms(self, period: Period) -> tuple[float, float]:
        """Return the part of a pool's period that is within `window_ms`. It is empty if its end is before its start."""
        start_ms, end_ms = self.window_ms
        return max(start_ms, period.began_ms), min(end_ms, period.ended_ms if period.how else inf)

    @property
    def pauses_ms(self) -> list[tuple[float, float]]:
        """The times between the end of all jobs and the start of their retries, in which nothing was left to run."""
        pauses = []
        end_ms = 0.0
        for generation, (start_ms, last_ms) in sorted(self._generations.items()):
            pauses += [(end_ms, start_ms)] if generation and 0 < end_ms < start_ms else []
            end_ms = max(end_ms, last_ms)
        return pauses

    @property
    def tail_s(self) -> float:
        """The time from the last start to the last end among the study's own jobs."""
        return max(0.0, self._generations.get(0, (0.0, 0.0))[1] - self.last_began_us / 1000) / 1000

    @property
    def capacity_s(self) -> float:
        """The rank time that the pools had to offer during `window_ms`, without the pauses before retries."""
        total_ms = 0.0
        pauses = self.pauses_ms
        for period in self.periods:
            start_ms, end_ms = self.overlap_ms(period)
            paused_ms = sum(max(0.0, min(end_ms, until_ms) - max(start_ms, from_ms)) for from_ms, until_ms in pauses)
            total_ms += period.ranks * max(0.0, end_ms - start_ms - paused_ms)
        return total_ms / 1000

    @property
    def busy(self) -> float | None:
        """The fraction of `capacity_s` in which the ranks ran jobs of this study."""
        return min(1.0, self.busy_us.total() / 1e6 / capacity_s) if (capacity_s := self.capacity_s) else None

    @property
    def lost_pools(self) -> list[Period]:
        start_ms, end_ms = self.window_ms
        return [
            period for period in self.periods if period.how == "lost" and start_ms - 5_000 <= period.ended_ms <= end_ms
        ]

    @property
    def remaining_s(self) -> float | None:
        """The estimated seconds until the last job ends, or None if it has ended or that cannot be estimated."""
        ranks = sum(period.ranks for period in self.periods if not period.how)  # `how` is "" while a pool still runs.
        finished = self.seconds.total
        is_held_back = any(self.counts[status] for status in (JobStatus.DELAYED, JobStatus.WAITING, JobStatus.FAILED))
        # An estimate needs a running pool, enough finished jobs, and no job that waits for a delay, parent or retry.
        if (
            not (self.unfinished and ranks and finished >= min(MIN_FINISHED_JOBS, MIN_FINISHED_FRACTION * self.total))
            or is_held_back
        ):
            return None
        # If no job is leased or running, the queue may be paused, or other jobs come first.
        if not any(self.counts[status] for status in IN_HAND):
            return None

        # Assume that each remaining job needs as much rank time as the finished jobs did on average.
        by_rate_s = self.unfinished * self.capacity_s / max(1, finished) / ranks
        is_last = not self.counts[JobStatus.QUEUED]  # No job is waiting to start.
        return estimate_time_left(by_rate_s, self._running, is_last)

"""Job statistics that this node collects while it applies the log: wait times, run times and outcomes.

The statistics are neither replicated nor stored, and nothing is counted twice (see `JobFigures.after`). Times come from
the log entries, so no clock is needed. An unused queue costs nothing here.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import ceil, inf, log
from typing import Any, Final

from ...peers.commands import JobKinds
from ...protocol.access import DEAD_SUFFIX
from ...protocol.queue_options import QUEUE
from ..queues.kind_index import KINDS_MAX
from ..queues.queue import Queue

# The mean run time of a task covers about this many recent jobs. Older jobs get less and less weight.
RECENT_JOBS: Final = 100
# The histogram bucket bounds, in seconds, that every reply includes, because alert rules refer to them.
MAIN_BOUNDS_S: Final = (0.001, 0.004, 0.016, 0.06, 0.25, 1, 4, 15, 60, 240, 900, 3600, 14_400, 86_400, 604_800)
# The largest ratio between adjacent histogram bounds. After rounding, each bound is less than 10% above the previous
# one.
BOUND_RATIO: Final = 1.09


def _bounds_between(low: float, high: float) -> Iterator[float]:
    """Yield geometrically spaced histogram bounds above `low`, up to and including `high`."""
    steps = ceil(log(high / low) / log(BOUND_RATIO))
    yield from (float(f"{low * (high / low) ** (step / steps):.3g}") for step in range(1, steps))
    yield high


BOUNDS_S: Final = (MAIN_BOUNDS_S[0], *(bound for pair in pairwise(MAIN_BOUNDS_S) for bound in _bounds_between(*pair)))
BOUNDS_MS: Final = (*(round(1000 * bound, 2) for bound in BOUNDS_S), inf)
MAIN_BOUND_INDEXES: Final = frozenset(map(BOUNDS_S.index, MAIN_BOUNDS_S))


class Histogram:
    """A histogram of durations, with one bucket for each bound in BOUNDS_S and one for longer durations.

    `counts` is keyed by bucket index. Every value is also added to the histogram `total`, if there is one.
    """

    __slots__ = ("counts", "sum_ms", "total")

    def __init__(self, total: Histogram | None = None) -> None:
        # The counts by bucket index. This is a dictionary because most buckets are empty and there may be thousands of
        # queues.
        self.counts: defaultdict[int, int] = defaultdict(int)
        self.sum_ms: float = 0
        self.total = total

    def add(self, ms: float, count: int = 1) -> None:
        bucket = bisect_left(BOUNDS_MS, ms)
        self.counts[bucket] += count
        self.sum_ms += ms * count
        if self.total is not None:
            self.total.counts[bucket] += count
            self.total.sum_ms += ms * count

    def info(self) -> dict[str, Any]:
        """Return the histogram in the form that clients get (see section 7 of docs/reference/protocol.md).

        To keep it short without losing information, it has only the main bounds and the two bounds of each non-empty
        bucket.
        """
        # The bucket with the index len(BOUNDS_S) holds the longer durations. It has no bound, and is always counted
        # last.
        non_empty = self.counts.keys() - {len(BOUNDS_S)}
        # The lower bound of a bucket is the upper bound of the bucket before it.
        buckets = sorted(MAIN_BOUND_INDEXES | non_empty | {bucket - 1 for bucket in self.counts if bucket})
        counts = [self.counts.get(bucket, 0) for bucket in (*buckets, len(BOUNDS_S))]
        return {"bounds": [BOUNDS_S[bucket] for bucket in buckets], "counts": counts, "sum": self.sum_ms / 1000}


class Figures:
    """The job statistics of one queue, or of all queues together.

    `wait` measures the time from when a job became ready until it was leased, and `run` the time from then until its
    consumer reported success or failure. `outcomes` counts finished jobs by status.

    `settled` and `_recent` are filled only for a single queue, and are keyed by kind of job (task and resource needs).
    `settled` counts the attempts that consumers have reported on, and `_recent` holds the number and total run time of
    the recent ones.
    """

    __slots__ = ("_recent", "outcomes", "run", "settled", "total", "wait")

    def __init__(self, total: Figures | None = None) -> None:
        self.total = total
        self.wait: Histogram = Histogram(None if total is None else total.wait)
        self.run: Histogram = Histogram(None if total is None else total.run)
        self.outcomes: Counter[str] = Counter()
        self.settled: Counter[JobKinds] = Counter()
        self._recent: dict[JobKinds, tuple[float, float]] = {}

    def count_run(self, kind: JobKinds, ms: int, count: int) -> None:
        """Record that `count` jobs with this task and resource needs ended `ms` ms after they were leased."""
        self.run.add(ms, count)
        recent = self._recent.get(kind)
        if recent is None:
            # Forget the oldest kind of job (task and resource needs), because the kinds in a queue change over time.
            if len(self._recent) >= KINDS_MAX:
                oldest = next(iter(self._recent))
                del self._recent[oldest], self.settled[oldest]
            recent = 0.0, 0.0

        self.settled[kind] += count
        # `recent` is (number of jobs, total run time). Halve both once there are enough jobs, so that older jobs fade
        # out.
        weight = 1.0 if recent[0] < RECENT_JOBS else 0.5
        self._recent[kind] = recent[0] * weight + count, recent[1] * weight + ms * count

    def mean_ms(self, kind: JobKinds) -> float | None:
        """Return the recent mean run time of jobs with this task and resource needs, or None if it is unknown."""
        count, sum_ms = self._recent.get(kind, (0.0, 0.0))
        return sum_ms / count if count else None

    def count_end(self, outcome: str, count: int) -> None:
        self.outcomes[outcome] += count
        if self.total is not None:
            self.total.outcomes[outcome] += count

    def info(self) -> dict[str, Any]:
        return {"wait_seconds": self.wait.info(), "run_seconds": self.run.info(), "outcomes": dict(self.outcomes)}


class JobFigures:
    """The job statistics of all queues.

    Log entries up to index `after` are not counted. They were already in the log when the node loaded its state, so
    they are being replayed.
    """

    def __init__(self) -> None:
        self.total = Figures()
        self.after = 0
        self._by_queue: dict[int, Figures] = {}

    def get_for_update(self, queue: Queue, applied: int) -> Figures | None:
        """Return the statistics to update for log entry `applied` in this queue, or None if it should not be counted.

        Dead-letter queues are not counted, because their messages just wait for someone to inspect them.
        """
        if applied <= self.after or queue.kind != QUEUE or queue.name.endswith(DEAD_SUFFIX):
            return None
        return self._by_queue.get(queue.id) or self._by_queue.setdefault(queue.id, Figures(self.total))

    def of(self, queue_id: int) -> Figures:
        """Return a queue's statistics for reading, which are empty if nothing was counted."""
        return self._by_queue.get(queue_id) or Figures()

    def forget(self, queue_id: int) -> None:
        """Drop the statistics of a deleted queue."""
        self._by_queue.pop(queue_id, None)

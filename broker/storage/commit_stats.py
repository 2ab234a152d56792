"""Measures how long commits take. Every client waits for them, so a slow disk is logged as a warning."""

import logging
import math
import time
from typing import Any, Final

from ..node.turn_context import Counters
from ..state.job_figures import BOUNDS_MS

SLOW_MS: Final = 250  # A commit counts as slow above this time, which is a quarter of the default election timeout.
# Flushing in the background pays once OVERLAP_COMMITS commits in a row have taken a time between these limits. On a
# faster disk, the second thread costs more than it gains. On a slower disk, a write that first has to wait for the
# running flush would keep the primary silent for so long that its clients look for another node.
OVERLAP_MIN_MS: Final = 1.0
OVERLAP_MAX_MS: Final = 100.0
OVERLAP_COMMITS: Final = 4
# On a fast disk, a turn stops reading after this many bytes. Larger turns would save little, and would starve the
# consumers of a large submission, which get at most one reply per turn.
FAST_TURN_BYTES: Final = 3 << 20
WARN_INTERVAL_S: Final = 60.0  # The minimum interval between warnings.

logger = logging.getLogger("penstock.store")


class CommitStats:
    """Commits transactions and counts them in `counters`, which `penstock status` shows."""

    def __init__(self, counters: Counters) -> None:
        self.counters = counters
        self._warned_s = -WARN_INTERVAL_S
        self._bucket = 0  # The histogram bucket (an index into BOUNDS_MS) of the last commit.
        self._overlap_streak = 0  # How many of the latest commits in a row were within the limits for an overlap.
        self._fastest_ms = math.inf  # This is about what the disk needs for a flush, however little is written.

    def commit(self, txn: Any) -> None:
        """Commit the transaction, which is durable once this method returns."""
        start_s = time.perf_counter()
        txn.commit()
        self.count((time.perf_counter() - start_s) * 1000)

    @property
    def favours_overlap(self) -> bool:
        """Whether the disk's speed makes it worth flushing in the background."""
        return self._overlap_streak >= OVERLAP_COMMITS

    def limit_turn(self, bytes_max: int) -> int:
        """Return how many bytes of requests should share a commit on this disk, which is at most `bytes_max`."""
        return min(bytes_max, FAST_TURN_BYTES) if self._fastest_ms < OVERLAP_MIN_MS else bytes_max

    def count(self, ms: float) -> None:
        """Record a commit that has taken `ms` milliseconds, and log a rate-limited warning if it was slow."""
        counters = self.counters
        counters.commits += 1
        self._overlap_streak = self._overlap_streak + 1 if OVERLAP_MIN_MS <= ms <= OVERLAP_MAX_MS else 0

        # This inlines `Histogram.add`, because every message waits for a commit. The search starts at the last commit's
        # bucket, since most commits take about the same time.
        times = counters.commit_times
        bucket = self._bucket
        while ms > BOUNDS_MS[bucket]:
            bucket += 1
        while bucket and ms <= BOUNDS_MS[bucket - 1]:
            bucket -= 1
        self._bucket = bucket
        times.counts[bucket] += 1
        times.sum_ms += ms

        if ms < self._fastest_ms:
            self._fastest_ms = ms
        if ms > counters.commit_max_ms:
            counters.commit_max_ms = round(ms, 1)
        if ms > SLOW_MS:
            counters.slow_commits += 1
            counters.latest_slow.append((time.time() * 1000, ms))
            now_s = time.perf_counter()
            if now_s - self._warned_s >= WARN_INTERVAL_S:
                self._warned_s = now_s
                logger.warning(
                    "slow disk: a commit took %d ms, and all clients waited for it; %d so far took longer than %d ms",
                    ms, counters.slow_commits, SLOW_MS,
                )  # fmt: skip

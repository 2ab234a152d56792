"""Measures how long commits take. Every client waits for them, so a slow disk is logged as a warning."""

from __future__ import annotations

import logging
import time
from typing import Any, Final

from ..node.turn_context import Counters
from ..state.job_figures import BOUNDS_MS

SLOW_MS: Final = 250  # A commit counts as slow above this time, which is a quarter of the default election timeout.
# A disk counts as slow once LONG_COMMITS_MIN commits in a row have taken LONG_MS. On a faster disk, handing a flush to
# another thread costs more than it gains.
LONG_MS: Final = 1.0
LONG_COMMITS_MIN: Final = 4
WARN_S: Final = 60.0  # The minimum interval between warnings.

logger = logging.getLogger("penstock.store")


class CommitStats:
    """Commits transactions and counts them in `counters`, which `penstock status` shows."""

    def __init__(self, counters: Counters) -> None:
        self.counters = counters
        self._warned_s = -WARN_S
        self._bucket = 0  # The histogram bucket (an index into BOUNDS_MS) of the last commit.
        self._long_commits = 0  # How many of the latest commits in a row have taken at least LONG_MS.

    def commit(self, txn: Any) -> None:
        """Commit the transaction, which is durable once this method returns."""
        start_s = time.perf_counter()
        txn.commit()
        self.count((time.perf_counter() - start_s) * 1000)

    @property
    def is_disk_slow(self) -> bool:
        """Whether flushes take so long that the node has something better to do than to wait for them."""
        return self._long_commits >= LONG_COMMITS_MIN

    def count(self, ms: float) -> None:
        """Record a commit that has taken `ms` milliseconds."""
        counters = self.counters
        counters.commits += 1
        self._long_commits = self._long_commits + 1 if ms >= LONG_MS else 0
        # This inlines `Histogram.add`, because every message waits for a commit. The search starts at the last commit's
        # bucket, since most commits take about the same time.
        times, at = counters.commit_times, self._bucket
        while ms > BOUNDS_MS[at]:
            at += 1
        while at and ms <= BOUNDS_MS[at - 1]:
            at -= 1
        self._bucket = at
        times.counts[at] += 1
        times.sum_ms += ms
        if ms > counters.commit_max_ms:
            counters.commit_max_ms = round(ms, 1)
        if ms > SLOW_MS:
            counters.slow_commits += 1
            counters.latest_slow.append((time.time() * 1000, ms))
            now_s = time.perf_counter()
            if now_s - self._warned_s >= WARN_S:
                self._warned_s = now_s
                logger.warning(
                    "slow disk: a commit took %d ms, and all clients waited for it; %d so far took longer than %d ms",
                    ms, counters.slow_commits, SLOW_MS,
                )  # fmt: skip

"""Measures how long commits take. Every client waits for them, so a slow disk is logged as a warning."""

from __future__ import annotations

import logging
import time
from typing import Any, Final

from ..node.turn_context import Counters
from ..state.job_figures import BOUNDS_MS

SLOW_MS: Final = 250  # A commit counts as slow above this time, which is a quarter of the default election timeout.
WARN_S: Final = 60.0  # The minimum interval between warnings.

logger = logging.getLogger("penstock.store")


class CommitStats:
    """Commits transactions and counts them in `counters`, which `penstock status` shows."""

    def __init__(self, counters: Counters) -> None:
        self.counters = counters
        self._warned_s = -WARN_S
        self._bucket = 0  # The histogram bucket (an index into BOUNDS_MS) of the last commit.

    def commit(self, txn: Any) -> None:
        """Commit the transaction, which is durable once this method returns."""
        start_s = time.perf_counter()
        txn.commit()
        end_s = time.perf_counter()
        ms, counters = (end_s - start_s) * 1000, self.counters
        counters.commits += 1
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
            if end_s - self._warned_s >= WARN_S:
                self._warned_s = end_s
                logger.warning(
                    "slow disk: a commit took %d ms, and all clients waited for it; %d so far took longer than %d ms",
                    ms, counters.slow_commits, SLOW_MS,
                )  # fmt: skip

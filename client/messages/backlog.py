"""Weighs the batches that wait behind a refusal, so that `send` can wait before they fill the memory."""

from __future__ import annotations

from typing import Final

from .batch import TrackedBatch

BYTES_MAX: Final = 16 << 20  # `send` waits at this size, without the batches whose receipts the application keeps.
BATCH_OVERHEAD: Final = 1_000


class Backlog:
    def __init__(self) -> None:
        self.weights: dict[TrackedBatch, int] = {}
        self._bytes = self._kept_bytes = self._review_bytes = 0
        self._kept: set[TrackedBatch] = set()  # The batches that had a receipt at the latest review.

    @property
    def is_heavy(self) -> bool:
        return self._bytes - self._kept_bytes >= BYTES_MAX

    def add(self, tracked: TrackedBatch, now_ms: int) -> None:
        tracked.parked_ms = now_ms
        tracked.owner._park(tracked.batch)

        # A review for every batch would take quadratic time.
        if self._kept_bytes >= self._review_bytes or not self.weights:
            self._kept = {batch for batch in self._kept if batch.is_kept()}
            self._kept_bytes = sum(self.weights[batch] for batch in self._kept)
            self._review_bytes = self._kept_bytes * 5 // 4

        self.weights[tracked] = weight = tracked.batch.size + BATCH_OVERHEAD
        self._kept.add(tracked)
        self._kept_bytes += weight
        self._bytes += weight

    def discard(self, tracked: TrackedBatch) -> None:
        weight = self.weights.pop(tracked, 0)
        self._bytes -= weight
        if tracked in self._kept:
            self._kept.remove(tracked)
            self._kept_bytes -= weight

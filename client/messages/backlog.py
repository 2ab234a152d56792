"""Weighs the batches that wait behind a refusal, so that `send` can wait before they fill the memory."""

from typing import Final

from .batch import TrackedBatch

BYTES_MAX: Final = 16 << 20  # `send` waits at this size, without the batches whose receipts the application keeps.
BATCH_OVERHEAD: Final = 1_000


class Backlog:
    def __init__(self) -> None:
        self.weights: dict[TrackedBatch, int] = {}  # The approximate bytes of each batch.
        # The weight of all batches, the weight of the batches in `_with_receipt`, and the value of `_receipt_bytes` at
        # which that set is next reviewed.
        self._bytes = self._receipt_bytes = self._review_bytes = 0
        self._with_receipt: set[TrackedBatch] = set()  # The batches that had a receipt at the latest review.

    @property
    def is_heavy(self) -> bool:
        return self._bytes - self._receipt_bytes >= BYTES_MAX

    def add(self, tracked: TrackedBatch, now_ms: int) -> None:
        """Add a batch to the backlog, where it no longer counts towards its producer's limit of batches in flight.

        Batches whose receipt the application keeps do not count towards BYTES_MAX either. Since receipts are dropped
        without notice, this method occasionally *reviews* which batches still have one.
        """
        tracked.parked_ms = now_ms
        tracked.owner._park(tracked.batch)

        # Find out for which batches the application still keeps a receipt. A review for every batch would take
        # quadratic time, so the next review waits until their weight has grown by a quarter.
        if self._receipt_bytes >= self._review_bytes or not self.weights:
            self._with_receipt = {batch for batch in self._with_receipt if batch.has_receipt()}
            self._receipt_bytes = sum(self.weights[batch] for batch in self._with_receipt)
            self._review_bytes = self._receipt_bytes * 5 // 4

        # The new batch counts as having a receipt until the next review.
        self.weights[tracked] = weight = tracked.batch.size + BATCH_OVERHEAD
        self._with_receipt.add(tracked)
        self._receipt_bytes += weight
        self._bytes += weight

    def discard(self, tracked: TrackedBatch) -> None:
        weight = self.weights.pop(tracked, 0)
        self._bytes -= weight
        if tracked in self._with_receipt:
            self._with_receipt.remove(tracked)
            self._receipt_bytes -= weight

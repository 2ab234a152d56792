"""A priority queue of (time, offset) pairs, with a heap for the near future and packed buckets for later times."""

from array import array
from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from itertools import takewhile

BUCKET_BITS = 10  # Future timers are grouped into buckets of 2**10 ms, which is about one second.
SEARCHED_MAX = 64  # The most timers that `next_ms` searches for the exact next due time.


def ascending[T: (int, tuple[int, int])](heap: list[T]) -> Iterator[T]:
    """Yield the values of a heap in order without modifying it. The heap must not change during the iteration."""
    frontier = [(heap[0], 0)] if heap else []
    while frontier:
        value, index = heappop(frontier)
        yield value
        for child in (2 * index + 1, 2 * index + 2):
            if child < len(heap):
                heappush(frontier, (heap[child], child))


class TimerQueue:
    """A priority queue of (due_ms, offset) pairs.

    Pairs cannot be removed from the middle. Instead, the caller checks whether the first pair is still valid, and
    `prune` discards stale pairs one bucket at a time.

    A pair in a future bucket takes 16 bytes, so a million delayed messages need little memory.
    """

    __slots__ = ("_earliest", "_far", "_far_buckets", "_listed", "_near", "_near_bucket", "_unpruned_buckets", "count")

    def __init__(self) -> None:
        self.count = 0  # The number of timers in the queue.
        # A heap of the (due_ms, offset) pairs whose time bucket is at most `_near_bucket`.
        self._near: list[tuple[int, int]] = []
        self._near_bucket = 0  # The latest time bucket that was moved into the heap `_near`. It is never in the future.
        # The later pairs by time bucket, each bucket as a flat array: due_ms, offset, due_ms, offset, and so on.
        self._far: dict[int, array[int]] = {}
        self._earliest: dict[int, int] = {}  # The earliest due time in each future time bucket, keyed like `_far`.
        self._far_buckets: list[int] = []  # A heap of the keys of `_far`. It may contain keys that have been removed.
        self._listed: set[int] = set()  # The contents of `_far_buckets`, as a set.
        # The future time buckets that `prune` has yet to visit, in descending order.
        self._unpruned_buckets: list[int] = []

    def add(self, due_ms: int, offset: int) -> None:
        """Add a timer to the heap, or to its time bucket if that bucket has not been moved into the heap yet."""
        self.count += 1
        bucket = due_ms >> BUCKET_BITS
        if bucket <= self._near_bucket:
            heappush(self._near, (due_ms, offset))
            return

        packed = self._far.get(bucket)
        if packed is None:
            packed = self._far[bucket] = array("q")
            self._earliest[bucket] = due_ms
            if bucket not in self._listed:
                self._listed.add(bucket)
                heappush(self._far_buckets, bucket)
        elif due_ms < self._earliest[bucket]:
            self._earliest[bucket] = due_ms

        packed.append(due_ms)
        packed.append(offset)

    def first(self, now_ms: int) -> tuple[int, int] | None:
        """Return the earliest (due_ms, offset) pair without removing it, or None if none is due at `now_ms`."""
        current_bucket = now_ms >> BUCKET_BITS
        # Move the buckets whose time has come into the heap.
        while (bucket := self._next_bucket()) is not None and bucket <= current_bucket:
            self._near_bucket = bucket
            packed = self._far.pop(bucket)
            del self._earliest[bucket]
            for pair in zip(packed[::2], packed[1::2], strict=True):
                heappush(self._near, pair)

        return self._near[0] if self._near and self._near[0][0] <= now_ms else None

    def _next_bucket(self) -> int | None:
        """Return the number of the earliest time bucket that has not been moved into the heap yet, or None."""
        while self._far_buckets and self._far_buckets[0] not in self._far:
            self._listed.discard(heappop(self._far_buckets))
        return self._far_buckets[0] if self._far_buckets else None

    def pop(self) -> tuple[int, int]:
        """Remove and return the earliest (due_ms, offset) pair. Call this only after `first` has returned one."""
        self.count -= 1
        return heappop(self._near)

    def next_ms(self, now_ms: int) -> int | None:
        """Return a time after `now_ms` that is no later than the next due time, or None if there is none.

        Timers that are already due are ignored.
        """
        near = self._near
        if near and near[0][0] > now_ms:
            return near[0][0]

        # The earliest timer in the heap is due already. If the heap includes the current bucket, it may also have
        # timers that are not.
        if near and self._near_bucket >= now_ms >> BUCKET_BITS:
            # Searching a large heap is slow, so return the start of the next one-second time bucket instead.
            if len(near) > SEARCHED_MAX:
                return ((now_ms >> BUCKET_BITS) + 1) << BUCKET_BITS
            if future_times := [due_ms for due_ms, _ in near if due_ms > now_ms]:
                return min(future_times)

        bucket = self._next_bucket()
        return None if bucket is None else self._earliest[bucket]

    def prune(self, is_valid: Callable[[int, int], bool]) -> None:
        """Discard the timers in one future time bucket for which `is_valid(due_ms, offset)` is false.

        Each call moves on to the next bucket.
        """
        if not self._unpruned_buckets:
            self._unpruned_buckets = sorted(self._far, reverse=True)

        while self._unpruned_buckets:
            bucket = self._unpruned_buckets.pop()
            packed = self._far.get(bucket)
            if packed is None:
                continue

            valid_pairs = [pair for pair in zip(packed[::2], packed[1::2], strict=True) if is_valid(*pair)]
            self.count -= len(packed) // 2 - len(valid_pairs)
            if valid_pairs:
                self._far[bucket] = array("q", [number for pair in valid_pairs for number in pair])
                self._earliest[bucket] = min(valid_pairs)[0]
            else:
                del self._far[bucket], self._earliest[bucket]
            return

    def in_order(self, now_ms: int) -> Iterator[tuple[int, int]]:
        """Lazily yield the (due_ms, offset) pairs that are due at `now_ms`, earliest first, without removing them."""
        self.first(now_ms)
        return takewhile(lambda pair: pair[0] <= now_ms, ascending(self._near))

    def due(self, now_ms: int) -> Iterator[tuple[int, int]]:
        """Yield the (due_ms, offset) pairs that are due at `now_ms`, in no particular order, without removing them."""
        self.first(now_ms)
        return (pair for pair in self._near if pair[0] <= now_ms)

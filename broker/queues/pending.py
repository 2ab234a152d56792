"""A group's pending messages, which are not delivered in plain offset order: released, delayed, blocked or prioritized.

`PendingChunks` holds the ranges by offset. It is the source of truth, and is what a checkpoint stores.

To find the next message to deliver, this module keeps indexes for each *lane*, which is a combination of a job kind
(`kind_index.py`), a priority and whether the messages have failed. Each lane has a heap of ready offsets and two timer
queues for delayed messages: one in log time (the clock that stamps the log's entries) and one in wall-clock time
(`wall_clock.py`). Another timer queue finds messages whose TTL has passed.

Nothing is ever removed from the middle of an index, so an index may list a range that has been removed or changed. Each
lookup checks the range against `PendingChunks` and discards stale entries.
"""

from collections import Counter
from collections.abc import Iterator
from heapq import heappop, heappush
from itertools import groupby, islice
from typing import Protocol

from .kind_index import KindIndex, Numbers
from .message_ranges import AWAITING_PARENTS, BLOCKED, READY, PendingRange
from .pending_chunks import CHUNK_BITS, PendingChunks
from .timer_queue import BUCKET_BITS, TimerQueue, ascending
from .wall_clock import MOMENT, WallClock

# Pending messages are indexed by *lane*, a number that has the priority and the flag FAILED in this many low bits, and
# the job kind's number above them.
LANE_BITS = 5
FAILED = 1 << 4  # Failed messages have their own lanes, so that retries that wait for another host hide no other job.
PRIORITY = FAILED - 1
LOW_BITS = FAILED | PRIORITY
NUMBER_BITS = 8  # The number of bits needed for the number of a job kind (task and resource needs).
NUMBER_MASK = (1 << NUMBER_BITS) - 1
# An index of pending messages is cleaned up when its stale entries outnumber the pending ranges by this many.
STALE_MAX = 10_000


def _low_bits(item: PendingRange) -> int:
    """Return the part of a range's lane that does not depend on its job kind."""
    return item.priority | FAILED if item.failures else item.priority


class PendingIndex(Protocol):
    """An index that follows the changes of a group's messages, such as `FairShares`."""

    def on_pending(self, item: PendingRange) -> None: ...

    def on_finished(self, first: int, end: int) -> None: ...


class PendingMessages:
    """The messages of one group that are not delivered in plain offset order, such as delayed or retried messages.

    They are stored as ranges of offsets, which never overlap.
    """

    __slots__ = (
        "_delayed_counts",
        "_failed_counts",
        "_moments",
        "_range_count",
        "_ready_heaps",
        "_timers",
        "_unready_by_bucket",
        "_unready_counts",
        "awaiting_parents",
        "blocked",
        "chunks",
        "clock",
        "expiries",
        "failed",
        "kinds",
        "ready",
        "shares",
        "total",
    )  # fmt: skip

    def __init__(self, clock: WallClock, kinds: KindIndex, chunks: PendingChunks) -> None:
        self.clock = clock
        self.kinds = kinds
        self.chunks = chunks
        self.shares: PendingIndex | None = None  # The index of a fair queue, once it is needed. It is not replicated.
        # For each lane, a heap of the first offsets of the ranges that are ready.
        self._ready_heaps: dict[int, list[int]] = {}
        # For each lane, the ranges with a due time, whether or not it has passed. `_timers` has
        # the due times in log time, and `_moments` has those in wall-clock time.
        self._timers: dict[int, TimerQueue] = {}
        self._moments: dict[int, TimerQueue] = {}
        self._delayed_counts: dict[int, int] = {}  # The number of delayed messages, keyed by due_ms >> BUCKET_BITS.
        # Like `_delayed_counts`, but only for messages that have failed before.
        self._failed_counts: dict[int, int] = {}
        # Counts for `count_unready_by_kind`. `_unready_counts` has the number of messages that wait for parent jobs or
        # a due time, for each job kind number except 0, whose count is the remainder. `_unready_by_bucket` counts the
        # delayed messages among them, keyed by time bucket << NUMBER_BITS | job kind number.
        self._unready_counts: Counter[int] = Counter()
        self._unready_by_bucket: dict[int, int] = {}
        self.expiries = TimerQueue()  # The ranges with a TTL, by the time at which they expire.
        self._range_count = 0  # The number of pending ranges.
        # The number of pending messages in all, and how many of them are ready, wait for parent jobs, or wait for their
        # ordering key. The rest have a due time.
        self.total = self.ready = self.awaiting_parents = self.blocked = 0
        self.failed = 0  # The number of pending messages that have failed before.

    # -- put and take ------------------------------------------------------------------------------------------------

    def put(self, item: PendingRange) -> None:
        """Add messages, which must not be pending already."""
        self._put(item)
        if self.shares is not None:
            self.shares.on_pending(item)

    def _put(self, item: PendingRange) -> None:
        """Store and index a range of messages, split into parts that each have one job kind and fit into one chunk."""
        first = item.first
        end = item.end
        while first < end:
            # A chunk is a block of 1024 offsets, which `PendingChunks` stores separately. The shifts divide and
            # multiply by that size.
            chunk_number = first >> CHUNK_BITS
            chunk_end = (chunk_number + 1) << CHUNK_BITS
            stop = min(end, chunk_end)

            if len(self.kinds.names) > 1:  # End the part where the job kind changes.
                kind_number = self.kinds.number_at(first)
                # `within` yields (start, stop) for each run of messages of that kind. Its first run starts at `first`.
                runs_of_kind = self.kinds.within(first, stop, (kind_number,))
                _, stop = next(runs_of_kind)

            part = item._replace(first=first, end=stop)
            self.chunks.add(part)
            self._index(part)
            first = stop

    def _index(self, item: PendingRange) -> None:
        """Count a stored range, and add it to its lane's heap or timers.

        A range with a TTL also gets an expiry timer.
        """
        first = item.first
        due_ms = item.due_ms
        lane = self._lane_of(item)
        self._range_count += 1
        self._count(item, item.end - first)

        # Timers are pruned once there are more than this, since most of them must then be stale.
        stale_max = 2 * self._range_count + STALE_MAX
        # Ranges that wait for parents or for a key have a negative `due_ms`, and are not indexed by lane.
        if due_ms == READY:
            heappush(self._ready_heaps.setdefault(lane, []), first)
        elif due_ms > 0:
            # A due time from MOMENT on is a wall-clock time.
            by_lane = self._timers if due_ms < MOMENT else self._moments
            timers = by_lane.get(lane)
            if timers is None:
                timers = by_lane[lane] = TimerQueue()
            timers.add(due_ms, first)
            if timers.count > stale_max:
                timers.prune(lambda due_ms, first: self._if_due(due_ms, first, lane) is not None)

        if item.expires_ms:
            self.expiries.add(item.expires_ms, first)
            if self.expiries.count > stale_max:
                self.expiries.prune(lambda expires_ms, first: self._if_expiring(expires_ms, first) is not None)

    def _lane_of(self, item: PendingRange) -> int:
        if len(self.kinds.names) == 1:
            return _low_bits(item)
        return self.kinds.number_at(item.first) << LANE_BITS | _low_bits(item)

    def _lanes(self, priority: int, numbers: Numbers) -> list[int]:
        lanes = [number << LANE_BITS | priority for number in numbers]
        if self.failed:
            lanes += [lane | FAILED for lane in lanes]
        return lanes

    def _count(self, item: PendingRange, count: int) -> None:
        """Add `count` messages in the state of `item` to all counters. `count` is negative when they are removed."""
        self.total += count
        if item.failures:
            self.failed += count
        if item.due_ms == READY:
            self.ready += count
        elif item.due_ms == AWAITING_PARENTS:
            self.awaiting_parents += count
            self._count_unready(item, count)
        elif item.due_ms == BLOCKED:
            self.blocked += count
        else:  # The messages are delayed. They are counted per second of their due time.
            self._count_unready(item, count)
            bucket = item.due_ms >> BUCKET_BITS
            for counts in (self._delayed_counts, self._failed_counts) if item.failures else (self._delayed_counts,):
                if new_count := counts.get(bucket, 0) + count:
                    counts[bucket] = new_count
                else:
                    del counts[bucket]

    def _count_unready(self, item: PendingRange, count: int) -> None:
        """Add `count` messages to the counters of `count_unready_by_kind`. Job kind number 0 is not counted."""
        if len(self.kinds.names) > 1 and (number := self.kinds.number_at(item.first)):
            self._unready_counts[number] += count
            if item.due_ms != AWAITING_PARENTS:
                key = item.due_ms >> BUCKET_BITS << NUMBER_BITS | number
                if new_count := self._unready_by_bucket.get(key, 0) + count:
                    self._unready_by_bucket[key] = new_count
                else:
                    del self._unready_by_bucket[key]

    def at(self, offset: int) -> PendingRange | None:
        """Return the pending range that contains `offset`, or None."""
        return self.chunks.at(offset)

    def remove(self, item: PendingRange) -> None:
        """Remove all messages of `item` from the pending messages."""
        self.chunks.remove(item.first)
        self._range_count -= 1
        self._count(item, item.first - item.end)

    def take(self, offset: int) -> PendingRange | None:
        """Remove and return one message, or return None if it is not pending."""
        item = self.at(offset)
        if item is None:
            return None
        self.cut(item, offset, offset + 1)
        return item._replace(first=offset, end=offset + 1)

    def cut(self, item: PendingRange, first: int, end: int) -> None:
        """Remove the messages [first, end) from a range, keeping the rest of it."""
        self.remove(item)
        if item.first < first:
            self._put(item._replace(end=first))
        if end < item.end:
            self._put(item._replace(first=end))

    def clear(self) -> None:
        """Remove all pending messages, and reset the indexes and counters."""
        self.shares = None
        self.chunks.clear()
        self._ready_heaps.clear()
        self._timers.clear()
        self._moments.clear()
        self._delayed_counts.clear()
        self._failed_counts.clear()
        self._unready_counts.clear()
        self._unready_by_bucket.clear()
        self.expiries = TimerQueue()
        self._range_count = self.total = self.ready = self.awaiting_parents = self.blocked = self.failed = 0

    # -- the next message --------------------------------------------------------------------------------------------

    def priorities(self) -> list[int]:
        """Return the priorities of the ready and the delayed messages, highest first."""
        return sorted({lane & PRIORITY for lane in (*self._ready_heaps, *self._timers, *self._moments)}, reverse=True)

    def next_ready(self, priority: int, now_ms: int, numbers: Numbers) -> PendingRange | None:
        """Return the next range of messages to deliver that has this priority and one of the job kinds in `numbers`.

        Ranges without a due time come first, by offset. They are followed by the ranges that are due, by due time.
        """
        return self.next_undelayed(priority, numbers) or self.next_due(priority, now_ms, numbers)

    def next_undelayed(self, priority: int, numbers: Numbers) -> PendingRange | None:
        """Return the first undelayed range of messages with this priority and one of these job kinds, or None."""
        earliest = None
        for lane in self._lanes(priority, numbers):
            item = self._next_undelayed(lane)
            if item is not None and (earliest is None or item.first < earliest.first):
                earliest = item
        return earliest

    def _next_undelayed(self, lane: int) -> PendingRange | None:
        """Return the ready range with the lowest offset in a lane, or None. Discard stale heap entries on the way."""
        heap = self._ready_heaps.get(lane)
        while heap:
            item = self._if_ready(heap[0], lane)
            if item is not None:
                return item
            heappop(heap)
        if heap is not None:
            del self._ready_heaps[lane]
        return None

    def next_due(self, priority: int, now_ms: int, numbers: Numbers) -> PendingRange | None:
        """Return the range of delayed messages that became due first for this priority and these job kinds, or None."""
        item = self._earliest(self._timers, priority, now_ms, numbers)
        if not self._moments:
            return item
        wall_clock_item = self._earliest(self._moments, priority, self.clock.moment(now_ms), numbers)
        if item is None or wall_clock_item is None:
            return item or wall_clock_item
        return item if item.due_ms <= self.clock.stamp_ms(wall_clock_item.due_ms) else wall_clock_item

    def _earliest(
        self, by_lane: dict[int, TimerQueue], priority: int, now_ms: int, numbers: Numbers
    ) -> PendingRange | None:
        """Return the range that became due first among the timers `by_lane`, or None if none is due.

        Only ranges with this priority and one of the job kinds in `numbers` count. The lower offset wins a tie.
        """
        earliest = None
        if by_lane:
            for lane in self._lanes(priority, numbers):
                item = self._next_due(by_lane, lane, now_ms)
                if item is not None and (
                    earliest is None or (item.due_ms, item.first) < (earliest.due_ms, earliest.first)
                ):
                    earliest = item
        return earliest

    def _next_due(self, by_lane: dict[int, TimerQueue], lane: int, now_ms: int) -> PendingRange | None:
        """Return the range in a lane that became due first, or None if none is due. Discard stale timers on the way."""
        timers = by_lane.get(lane)
        if timers is None:
            return None
        while (pair := timers.first(now_ms)) is not None:
            item = self._if_due(*pair, lane)
            if item is not None:
                return item
            timers.pop()
        return None

    def skip_expired(self, item: PendingRange) -> None:
        """Stop `next_ready` from returning a range of messages whose TTL has passed.

        The messages stay pending until `ExpireMessages` finishes them.
        """
        if item.due_ms == READY:
            heappop(self._ready_heaps[self._lane_of(item)])
        else:  # Clear the due time of the messages. Just removing their timer would leave them counted as delayed.
            self.remove(item)
            self.put(item._replace(due_ms=READY))

    def _if_ready(self, first: int, lane: int) -> PendingRange | None:
        """Return the pending range that starts at `first` if it is still ready and belongs to `lane`."""
        item = self._beginning_at(first)
        return item if item is not None and item.due_ms == READY and _low_bits(item) == lane & LOW_BITS else None

    def _if_due(self, due_ms: int, first: int, lane: int) -> PendingRange | None:
        """Return the pending range that starts at `first` if it still has `due_ms` and belongs to `lane`."""
        item = self._beginning_at(first)
        return item if item is not None and item.due_ms == due_ms and _low_bits(item) == lane & LOW_BITS else None

    def _if_expiring(self, expires_ms: int, first: int) -> PendingRange | None:
        item = self._beginning_at(first)
        return item if item is not None and item.expires_ms == expires_ms else None

    def _beginning_at(self, first: int) -> PendingRange | None:
        item = self.at(first)
        return item if item is not None and item.first == first else None

    def is_ready(self, item: PendingRange, now_ms: int) -> bool:
        """Return whether these pending messages can be delivered now."""
        present_ms = self.clock.moment(now_ms) if item.due_ms >= MOMENT else now_ms
        return READY <= item.due_ms <= present_ms and not item.is_over(now_ms)

    def has_ready(self, now_ms: int) -> bool:
        """Return whether any pending message can be delivered now."""
        if self.ready:
            return True
        if not self._delayed_counts:
            return False
        return any(
            self._next_due(by_lane, lane, present_ms)
            for by_lane, present_ms in self._clocks(now_ms)
            for lane in list(by_lane)
        )

    def has_ready_of(self, now_ms: int, numbers: Numbers) -> bool:
        """Return whether any pending message with one of the job kinds in `numbers` can be delivered now."""
        return self.total > 0 and any(self.next_ready(priority, now_ms, numbers) for priority in self.priorities())

    def next_due_ms(self, now_ms: int) -> int | None:
        """Return a time after `now_ms` that is no later than the next due time, or None if nothing is delayed."""
        due_times = []
        for by_lane, present_ms in self._clocks(now_ms):
            for lane, timers in by_lane.items():
                # This call is made only to discard the stale timers of messages that were already delivered.
                self._next_due(by_lane, lane, present_ms)
                if (due_ms := timers.next_ms(present_ms)) is not None:
                    due_times.append(self.clock.stamp_ms(due_ms))
        return min(due_times, default=None)

    def _clocks(self, now_ms: int) -> tuple[tuple[dict[int, TimerQueue], int], ...]:
        """Return two pairs of (timers, current time): one in log time and one in wall-clock time."""
        return (self._timers, now_ms), (self._moments, self.clock.moment(now_ms))

    @property
    def has_moments(self) -> bool:
        """Whether any message may be waiting for a wall-clock time."""
        return any(timers.count for timers in self._moments.values())

    def next_expired(self, now_ms: int) -> PendingRange | None:
        """Return a range whose TTL has passed, or None."""
        while (pair := self.expiries.first(now_ms)) is not None:
            item = self._if_expiring(*pair)
            if item is not None:
                return item
            self.expiries.pop()
        return None

    def next_expiry_ms(self, now_ms: int) -> int | None:
        """Return a time after `now_ms` that is no later than the next TTL expiry, or None."""
        self.next_expired(now_ms)  # This call is made only to discard stale timers.
        return self.expiries.next_ms(now_ms)

    # -- reading -----------------------------------------------------------------------------------------------------

    @property
    def delayed(self) -> int:
        """The number of messages with a due time, whether or not it has passed."""
        return self.total - self.ready - self.awaiting_parents - self.blocked

    def count_delayed_unfailed(self, now_ms: int) -> int:
        """Return the number of messages that are not due yet and have never failed."""
        unfailed_count = self.delayed - sum(self._failed_counts.values())
        return unfailed_count - self.due_count(now_ms) + self.due_count(now_ms, only_failed=True)

    @property
    def bucket_count(self) -> int:
        """The number of distinct one-second intervals in which delayed messages are due.

        `due_count` has to scan them all.
        """
        return len(self._delayed_counts)

    def due_count(self, now_ms: int, only_failed: bool = False) -> int:
        """Return the number of delayed messages that are due.

        With `only_failed`, count only messages that failed before.
        """
        count = 0
        counts = self._failed_counts if only_failed else self._delayed_counts
        # Count for each clock. Due times in log time start at 0, and wall-clock times start at MOMENT.
        for (by_lane, present_ms), first_ms in zip(self._clocks(now_ms), (0, MOMENT), strict=True):
            first_bucket = first_ms >> BUCKET_BITS
            current_bucket = present_ms >> BUCKET_BITS
            # All messages in earlier one-second buckets are due. In the current bucket, each timer has to be checked.
            count += sum(
                bucket_size for number, bucket_size in counts.items() if first_bucket <= number < current_bucket
            )
            if current_bucket in counts:
                count += sum(
                    self._due_in(timers, current_bucket, present_ms, only_failed) for timers in by_lane.values()
                )
        return count

    def _due_in(self, timers: TimerQueue, bucket: int, present_ms: int, only_failed: bool) -> int:
        """Count the delayed messages that have become due within the current one-second interval (`bucket`)."""
        count = 0
        seen = set[int]()  # A range that was removed and put back has two timers, but must count once.
        for due_ms, first in timers.due(present_ms):
            item = self._beginning_at(first) if due_ms >> BUCKET_BITS == bucket and first not in seen else None
            # Skip a stale timer, whose range is gone or has another due time.
            if item is not None and item.due_ms == due_ms and (item.failures or not only_failed):
                seen.add(first)
                count += item.end - item.first
        return count

    def count_unready_by_kind(self, now_ms: int) -> Counter[int]:
        """Return the number of messages that wait for parent jobs or a due time, keyed by the number of their job kind.

        A message may still be counted for up to a second after it becomes due.
        """
        # Find the one-second buckets that are not entirely in the past. Buckets in wall-clock time start at MOMENT,
        # above all buckets in log time.
        first_wall_bucket = MOMENT >> BUCKET_BITS
        log_bucket, wall_bucket = (present_ms >> BUCKET_BITS for _, present_ms in self._clocks(now_ms))
        future_buckets = {
            bucket
            for bucket in self._delayed_counts
            if not (bucket < log_bucket or first_wall_bucket <= bucket < wall_bucket)
        }
        # In a key, the bits above NUMBER_BITS are the bucket, and the bits below are the number of the job kind.
        past_keys = [key for key in self._unready_by_bucket if key >> NUMBER_BITS not in future_buckets]
        for key in past_keys:
            # Stop counting messages that have become due. Their delivery later subtracts them a second time, but it
            # also leaves a negative entry in `_unready_by_bucket`, which the next call adds back here.
            self._unready_counts[key & NUMBER_MASK] -= self._unready_by_bucket.pop(key)

        counts = Counter(self._unready_counts)
        # Job kind number 0 has no counter, so it gets the remainder.
        counts[0] = (
            self.awaiting_parents + sum([self._delayed_counts[bucket] for bucket in future_buckets]) - counts.total()
        )
        return counts

    def ranges(self) -> Iterator[PendingRange]:
        """Yield all pending ranges in offset order."""
        return self.chunks.ranges()

    def lowest(self) -> int | None:
        """Return the lowest pending offset, or None."""
        return self.chunks.lowest()

    def ready_ranges(self, now_ms: int, blocked: bool = False) -> Iterator[PendingRange]:
        """Yield the ranges of pending messages that can be delivered now, in offset order.

        With `blocked`, include the messages that wait only for their ordering key.
        """
        blocked = blocked and self.blocked > 0
        if not blocked and not self.has_ready(now_ms):
            return
        # BLOCKED < AWAITING_PARENTS < READY, so the jobs that wait for parents may be in this interval and must be
        # filtered out.
        for item in self.chunks.due_between(BLOCKED if blocked else READY, now_ms, self.clock.moment(now_ms)):
            if item.due_ms != AWAITING_PARENTS and not item.is_over(now_ms):
                yield item

    def first_ready(self, now_ms: int, count: int, numbers: Numbers) -> Iterator[PendingRange]:
        """Yield the candidates for the next `count` deliveries, without removing them.

        For each lane of the job kinds in `numbers`, these are the first `count` undelayed ranges and the first
        `count` delayed ranges that are due.
        """
        for lane in [lane for priority in self.priorities() for lane in self._lanes(priority, numbers)]:
            self._next_undelayed(lane)  # This call is made only to discard stale entries.
            # Build one lazy sequence of the lane's undelayed ranges, and one of its due ranges for each clock.
            ready_offsets = ascending(self._ready_heaps.get(lane, []))
            ready = (item for first in ready_offsets if (item := self._if_ready(first, lane)) is not None)
            due = [
                self._in_order(by_lane[lane], lane, present_ms)
                for by_lane, present_ms in self._clocks(now_ms)
                if lane in by_lane
            ]

            for items in (ready, *due):
                # A range that was removed and put back is listed twice.
                distinct = (item for item, _ in groupby(items))
                yield from islice((item for item in distinct if not item.is_over(now_ms)), count)

    def _in_order(self, timers: TimerQueue, lane: int, present_ms: int) -> Iterator[PendingRange]:
        return (item for pair in timers.in_order(present_ms) if (item := self._if_due(*pair, lane)) is not None)

    # -- disk --------------------------------------------------------------------------------------------------------

    def restore(self) -> None:
        """Load the pending messages from the last checkpoint."""
        self.chunks.restore()
        for item in self.chunks.ranges():
            self._index(item)

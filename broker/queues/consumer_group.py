"""Consumer groups. A group tracks the delivery state of every message in a queue or topic.

A message is ready, leased, pending or finished. A queue may hold millions of messages, so the group stores ranges of
offsets instead of a state for each message:

- Messages below `floor` are finished. Above it, `ended` holds the messages that finished out of order.
- Messages from `cursor` on have never been delivered and are ready, unless they are in `ended` or `skipped`.
- `skipped` holds the messages above the cursor that must not be delivered in offset order, because they have a
  priority, a delay, a TTL or parents. They were added to `pending` when they were published.
- `pending` also holds the messages below the cursor that were released, have failed, or are blocked by their key.
- All other messages are leased. The leases list them (`leases.py`), and the group only counts them.

A pull may ask for certain kinds of jobs (`kind_index.py`). It can then get messages from above the cursor, which are
added to `skipped`.

A *fresh* message is ready and has never been delivered. A *waiting* message is neither leased nor finished. In the
methods, `next_offset` is the offset that the queue's next message will get, and `numbers` identifies the kinds of jobs
that a pull accepts (None for all). An *extent* is a batch of consecutive messages in one log entry. A `PendingRange` is
(first, end, attempt, failures, priority, due_ms, expires_ms).

In a queue that is ordered by key, one message at a time *owns* a key. Later messages with that key are *set aside*:
they wait in `pending` as BLOCKED until the owner has finished.

The commands in `broker/commands/` move messages between these states: `grant` leases ready messages, `finish` finishes
leased or waiting messages, and `pending.put` takes messages back.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import islice, takewhile

from ...peers.commands import JobKinds, Ranges
from ..rows.row_store import RowStore
from .extents import Extents
from .key_order import BLOCKED_MAX, BLOCKED_RUN, KeyOrder
from .kind_index import KindIndex, Numbers
from .message_ranges import BLOCKED, NEVER, READY, Extent, PendingRange, Span
from .pending import PendingMessages
from .pending_chunks import PendingChunks
from .ranges import RangeSet
from .suspects import Suspects
from .wall_clock import WallClock

Piece = tuple[Extent, Span]  # Messages to deliver, as (their location in the log, their range of offsets).
Candidate = tuple[Extent, int, int, PendingRange | None]  # Ready messages, as `Group._candidates` yields them.
# The most pull filters (sets of job kinds) for which the position of the last search for a matching job is cached.
SEARCHES_MAX = 1_000


def delivery_order(item: PendingRange, fresh: int, clock: WallClock) -> tuple[int, int, int, int]:
    """Return the key by which a range of waiting messages is sorted for delivery.

    The highest priority comes first. Within a priority, returned messages below `fresh` (the first offset that was
    never delivered) come first, then delayed messages that are due, then all others by offset. For comparison, a
    message that was never delivered has the key (0, 2, 0, offset).
    """
    # The key is (negated priority, stage, due time, offset). The stage is 0 for returned, 1 for delayed and 2 for other
    # messages.
    if item.due_ms != READY:
        return -item.priority, 1, clock.stamp_ms(item.due_ms), item.first
    return -item.priority, 0 if item.priority or item.first < fresh else 2, 0, item.first


class Group:
    """A consumer group. A queue has exactly one group, whose name is the empty string."""

    __slots__ = (
        "cursor",
        "dead",
        "done",
        "ended",
        "floor",
        "id",
        "keys",
        "kinds",
        "leased",
        "leased_by",
        "name",
        "pending",
        "skipped",
        "suspects",
        "timer_ms",
        "user",
    )  # fmt: skip

    def __init__(
        self, store: RowStore, queue_id: int, name: str, start: int, clock: WallClock, id: int = 0,
        keys: KeyOrder | None = None,
    ) -> None:  # fmt: skip
        """Create a group that starts at the offset `start`. The module's docstring explains the offsets and ranges."""
        self.name = name
        self.id = id  # The group's id, which is never reused within a queue or topic.
        self.floor = start
        self.cursor = start
        # The finished messages above `floor`. They may never have been delivered, for example if they were cancelled.
        self.ended = RangeSet()
        self.skipped = RangeSet()
        self.kinds = KindIndex(store, queue_id)
        self.pending = PendingMessages(clock, self.kinds, PendingChunks(store, queue_id, id))
        self.keys = keys  # The ordering keys that are in use, or None if the queue is not ordered by key.
        # Messages that were leased when a consumer crashed, or None if there are none.
        self.suspects: Suspects | None = None
        self.leased = 0  # The number of leased messages.
        self.leased_by: dict[int, int] = {}  # The number of leased messages per user id. Empty if there are no users.
        self.done = 0  # The number of messages that have finished successfully.
        self.dead = 0  # The number of messages that have died.
        # The time of the timer for this group's next delayed or expiring message. This is not replicated.
        self.timer_ms: int | None = None
        # The id of the user who created the group and may move or delete it, or 0 if there were no users.
        self.user = 0

    # -- counts ------------------------------------------------------------------------------------------------------

    def count_unfinished(self, next_offset: int) -> int:
        """Return the number of unfinished messages."""
        return next_offset - self.floor - self.ended.total

    def count_unfinished_between(self, first: int, end: int) -> int:
        """Return the number of unfinished messages in [first, end)."""
        first = max(first, self.floor)
        return end - first - self.ended.count_between(first, end) if first < end else 0

    def ready_count(self, next_offset: int, now_ms: int) -> int:
        """Return how many messages could be leased now, ignoring limits and key ordering."""
        pending = self.pending
        count = self.count_unfinished(next_offset) - self.leased - pending.awaiting_parents - pending.delayed
        return count + pending.due_count(now_ms) if pending.delayed else count

    def has_ready(self, next_offset: int, now_ms: int, numbers: Numbers | None = None) -> bool:
        """Return whether a pull would find a message.

        `numbers` restricts the search to certain kinds of job (task and resource needs). This must be fast, because the
        primary calls it in every loop iteration.
        """
        pending = self.pending
        if numbers is not None:
            # Start with the cheaper question of whether any message is ready.
            if not numbers or not self.has_ready(next_offset, now_ms):
                return False
            return self._first_fresh(next_offset, numbers) < next_offset or pending.has_ready_of(now_ms, numbers)
        if pending.total and pending.has_ready(now_ms):
            return True
        # Any unfinished message that is neither leased nor pending is fresh, and therefore ready.
        return self.count_unfinished(next_offset) > self.leased + pending.total

    def count_unfinished_by_kind(self, next_offset: int) -> Counter[int]:
        """Return the number of unfinished jobs of each kind (task and resource needs), keyed by the kind's number.

        The first call has to count all jobs. After that, the counts are kept up to date.
        """
        kinds = self.kinds
        if len(kinds.names) == 1:  # All jobs are of the only kind, whose number is 0.
            return Counter({0: self.count_unfinished(next_offset)})
        if kinds.unfinished is None:
            kinds.unfinished = Counter(kinds.count(self.ended.gaps(self.floor, next_offset)))
        return kinds.unfinished

    # -- leasing messages --------------------------------------------------------------------------------------------

    def grant(
        self, extents: Extents, next_offset: int, now_ms: int, count: int, size_max: int, ranges_max: int,
        numbers: Numbers | None = None, count_wait: Callable[[int, int], None] | None = None, only: Ranges = (),
        joins_blocked: bool = False,
    ) -> list[Piece]:  # fmt: skip
        """Take up to `count` ready messages for a lease, with about `size_max` bytes in total but at least one message.

        `delivery_order` defines which messages come first. `ranges_max` limits the number of offset ranges, because
        finding each one takes time. `numbers` restricts the messages to certain kinds of job (task and resource needs).
        `count_wait` is called with the time that messages have been ready, in milliseconds, and their count. If
        `only` is given, just these messages are taken, in this order. `joins_blocked` is true if all nodes store
        adjacent messages that wait for the same key as one range.
        """
        pieces: list[Piece] = []
        if only:
            candidates = self._chosen_candidates(extents, next_offset, now_ms, only)
        else:
            candidates = self._candidates(extents, next_offset, now_ms, numbers, joins_blocked)
        keys = self.keys
        if keys is not None and joins_blocked:
            candidates = self._skip_blocked(keys, candidates)

        least_count = 1  # A lease gets its first message, however large it is.
        # Take from each range of candidates as many messages as the remaining count and size allow.
        for extent, start, stop, item in candidates:
            average_size = extent.size // extent.count or 1
            take_count = min(stop - start, count, max(size_max // average_size, least_count))
            if take_count == 0:
                break
            if keys is not None:
                if not self._claim_or_set_aside(keys, extent, start, item, numbers):
                    continue
                take_count = 1  # The next message may have another key.

            # Report how long the messages have waited, if that is known.
            if count_wait is not None:
                since_ms = extent.stamp_ms if item is None else self._ready_since(extent, item)
                if since_ms is not None:
                    count_wait(now_ms - since_ms, take_count)
            self._lease(pieces, extent, start, start + take_count, item)

            least_count = 0
            count -= take_count
            size_max -= take_count * average_size
            ranges_max -= 1
            if count <= 0 or size_max <= 0 or ranges_max <= 0:
                break
        return pieces

    def _lease(self, pieces: list[Piece], extent: Extent, first: int, end: int, item: PendingRange | None) -> None:
        """Count the ready messages [first, end) as leased, and add them to `pieces`.

        `item` is None if they are not in `pending`.
        """
        # A fresh message starts its first attempt. A pending message starts its next attempt.
        if item is None:
            if self.cursor == first:  # This inlines `_skip_in_cursor`, since it runs for every range.
                self.cursor = end
            else:
                self.skipped.add(first, end)
            attempt = 1
            failures = 0
        else:
            self.pending.cut(item, first, end)
            attempt = item.attempt + 1
            failures = item.failures
        self.leased += end - first

        # Extend the previous piece if these messages continue it. A piece is an (extent, span) pair.
        if pieces and pieces[-1][0] is extent:
            last = pieces[-1][1]
            if last.end == first and last.attempt == attempt and last.failures == failures:
                pieces[-1] = extent, Span(last.first, end, attempt, failures)
                return
        pieces.append((extent, Span(first, end, attempt, failures)))

    def _skip_blocked(self, keys: KeyOrder, candidates: Iterator[Candidate]) -> Iterator[Candidate]:
        """Yield the candidates, except fresh messages whose key is in use. Those are set aside, a range at a time.

        Stops after `BLOCKED_MAX` ranges have been set aside.
        """
        steps_left = BLOCKED_MAX
        for candidate in candidates:
            extent, start, stop, item = candidate
            if item is None and self._block(keys, extent, start, stop):
                steps_left -= 1
                if steps_left == 0:  # The primary pulls again, so that no command takes long.
                    return
            else:
                yield candidate

    def _claim_or_set_aside(
        self, keys: KeyOrder, extent: Extent, offset: int, item: PendingRange | None, numbers: Numbers | None
    ) -> bool:
        """Claim a message's ordering key, and return whether the pull may have the message. If not, set it aside."""
        if not keys.claim(extent.key_of(offset), offset):
            self._set_aside(offset, item, BLOCKED)
            return False
        if numbers is not None and self.kinds.number_at(offset) not in numbers:
            # The pull does not accept this kind of job. The job keeps the key, and stays ready for another pull.
            self._set_aside(offset, item, READY)
            return False
        return True

    def _ready_since(self, extent: Extent, item: PendingRange) -> int | None:
        """Return the time at which the messages in `item` became ready for delivery.

        Returns None if that is unknown, because they were released by a consumer or waited for parent jobs.
        """
        if item.due_ms != READY:
            return self.pending.clock.stamp_ms(item.due_ms)
        return None if item.attempt or "after" in (extent.properties or ()) else extent.stamp_ms

    def _block(self, keys: KeyOrder, extent: Extent, start: int, stop: int) -> bool:
        """If another message owns the key of the fresh message at `start`, set it aside. Return whether it was.

        The directly following messages with the same key, up to `stop`, are set aside with it.
        """
        key = extent.key_of(start)
        end = start + 1
        if key is None or keys.owner_of(key) in (None, start):
            return False

        # A blocked range never crosses a multiple of BLOCKED_RUN, so stop at the next multiple. The bit operation
        # rounds up to it, because BLOCKED_RUN is a power of 2.
        stop = min(stop, (start | BLOCKED_RUN - 1) + 1)
        while end < stop and extent.key_of(end) == key:
            end += 1

        item = PendingRange(start, end, 0, 0, 0, BLOCKED, NEVER)
        previous = self.pending.at(start - 1)
        # `keys.block` records the messages, and returns whether they extend the key's previous blocked range. If so,
        # and if all fields after the two offsets are equal, merge the two ranges.
        if keys.block(key, start, end) and previous is not None and previous[2:] == item[2:]:
            self.pending.remove(previous)
            item = item._replace(first=previous.first)
        self.pending.put(item)
        self.cursor = end
        return True

    def is_jammed(self, joins_blocked: bool) -> bool:
        """Return whether so many messages wait for their keys that no further new message is examined."""
        return self.keys is not None and (self.keys.ranges if joins_blocked else self.pending.blocked) >= BLOCKED_MAX

    def _chosen_candidates(self, extents: Extents, next_offset: int, now_ms: int, only: Ranges) -> Iterator[Candidate]:
        """Like `_candidates`, but yield the ready messages in `only`, whose ranges are (first offset, count)."""
        for first, count in only:
            end = min(first + count, next_offset)
            self.move_cursor(next_offset)
            # Search again after each range, because the caller takes messages in between. `first` moves to the end of
            # the range that was found.
            while (waiting := next(self.waiting_between(first, end), None)) is not None:
                start, first, item = waiting
                if item is None or self.pending.is_ready(item, now_ms):
                    extent = extents.at(start)
                    first = min(first, extent.end)
                    yield extent, start, first, item

    def waiting_between(self, first: int, end: int) -> Iterator[tuple[int, int, PendingRange | None]]:
        """Yield the messages in [first, end) that are neither leased nor finished, as (first, end, `PendingRange`).

        The last field is None for messages that are not in `pending`.
        """
        first = max(first, self.floor)
        while first < end:
            # Find the end (`stop`) of the range of messages at `first`. The first test skips finished messages. The
            # others are fresh, pending or leased, in the order of the branches.
            if (stop := self.ended.end_at(first) if self.ended.total else None) is None:
                if first >= self.cursor and self.skipped.end_at(first) is None:
                    yield first, (stop := self._fresh_end(first, end, None)), None
                elif self.pending.total and (item := self.pending.at(first)) is not None:
                    yield first, (stop := min(end, item.end)), item
                else:
                    stop = first + 1  # The message is leased.
            first = stop

    def _candidates(
        self, extents: Extents, next_offset: int, now_ms: int, numbers: Numbers | None, joins_blocked: bool
    ) -> Iterator[Candidate]:
        """Yield the ready messages in delivery order, as (location in the log, first, end, `PendingRange`).

        The last field is None for messages that are not in `pending`. The caller must take the yielded messages before
        it asks for more.
        """
        pending = self.pending
        kinds = self.kinds.numbers if numbers is None else numbers
        if pending.total:
            # Messages with a priority go first.
            # Priority 0 is left out here, because it is interleaved with the fresh messages below.
            for priority in filter(None, pending.priorities()):
                yield from self._candidates_with_priority(extents, priority, now_ms, kinds)

        # `searched` has the kinds of fresh jobs to look for. In a queue ordered by key, `grant` must also see the jobs
        # that the pull does not accept, because they hold up their keys.
        searched = numbers if self.keys is None else None
        while True:
            fresh = self._first_fresh(next_offset, searched)
            is_jammed = pending.blocked and self.is_jammed(joins_blocked)
            # The identity test is true if the search includes jobs that the pull does not accept.
            has_many_unaccepted = searched is not numbers and pending.ready >= BLOCKED_MAX
            if is_jammed or has_many_unaccepted:
                # Too many messages already wait for their ordering key or for another consumer, so look at no further
                # new messages.
                fresh = next_offset

            # Skip a pending range whose TTL is over, or else yield it. If none comes first, yield the next fresh
            # messages.
            item = self._next_without_priority(fresh, now_ms, kinds) if pending.total else None
            if item is not None and item.is_over(now_ms):
                pending.skip_expired(item)
            elif item is not None:
                extent = extents.at(item.first)
                yield extent, item.first, min(item.end, extent.end), item
            elif fresh < next_offset:
                extent = extents.at(fresh)
                yield extent, fresh, self._fresh_end(fresh, min(extent.end, next_offset), searched), None
            else:
                return

    def _candidates_with_priority(
        self, extents: Extents, priority: int, now_ms: int, numbers: Numbers
    ) -> Iterator[Candidate]:
        """Like `_candidates`, but yield only the messages with one priority above 0."""
        pending = self.pending
        while (item := pending.next_ready(priority, now_ms, numbers)) is not None:
            if item.is_over(now_ms):  # Its TTL has passed.
                pending.skip_expired(item)
            else:
                extent = extents.at(item.first)
                yield extent, item.first, min(item.end, extent.end), item

    def _next_without_priority(self, fresh: int, now_ms: int, numbers: Numbers) -> PendingRange | None:
        """Return the next returned or delayed messages of priority 0 to deliver before the new one at `fresh`."""
        item = self.pending.next_undelayed(0, numbers)
        if item is not None and item.first < fresh:
            return item
        return self.pending.next_due(0, now_ms, numbers)

    def _first_fresh(self, next_offset: int, numbers: Numbers | None) -> int:
        """Return the first ready offset that was never delivered, or `next_offset` if there is none.

        `numbers` restricts the search to certain kinds of job (task and resource needs).
        """
        if numbers is None:
            self.move_cursor(next_offset)
            return self.cursor
        # `searched` remembers where the last search for these kinds ended, so that `fresh` can continue from there.
        searched = self.kinds.searched
        if len(searched) > SEARCHES_MAX:
            searched.clear()
        first, _ = next(self.fresh(next_offset, 0, numbers), (next_offset, next_offset))
        searched[numbers] = first
        return first

    def move_cursor(self, next_offset: int) -> None:
        """Move the cursor to the next message that was never delivered."""
        while self.cursor < next_offset:
            # If the cursor is in a finished or skipped range, jump to the end of that range.
            end = self.ended.end_at(self.cursor) if self.ended.total else None
            if end is None and self.skipped.total:
                self.skipped.cut_below(self.cursor)
                end = self.skipped.end_at(self.cursor)
            if end is None:
                return
            self.cursor = end

    def _fresh_end(self, first: int, end: int, numbers: Numbers | None) -> int:
        """Return the end, at most `end`, of the run of never-delivered messages that starts at `first`."""
        for excluded in (self.ended, self.skipped):
            if excluded.total and (start := excluded.next_start(first)) is not None:
                end = min(end, start)
        return end if numbers is None else next(self.kinds.within(first, end, numbers))[1]

    def _set_aside(self, offset: int, item: PendingRange | None, due_ms: int) -> None:
        """Move a message to `pending` instead of delivering it, in a queue that is ordered by key.

        `due_ms` is BLOCKED if another message with the same key is leased. It is READY if the pull does not accept the
        job's task or resource needs; the message then keeps its key, so that later messages cannot overtake it.
        """
        if item is None:
            self.cursor = offset + 1
            item = PendingRange(offset, offset + 1, 0, 0, 0, due_ms, NEVER)
        else:
            self.pending.cut(item, offset, offset + 1)
        self.pending.put(item._replace(first=offset, end=offset + 1, due_ms=due_ms))

    def fresh(self, next_offset: int, offset: int = 0, numbers: Numbers | None = None) -> Iterator[tuple[int, int]]:
        """Yield the ranges of ready messages from `offset` on that have never been delivered.

        `numbers` restricts the result to certain kinds of job (task and resource needs).
        """
        # Start at the cursor, or where the last search for these kinds ended. Then leave out finished and skipped
        # messages.
        offset = max(self.cursor, offset, 0 if numbers is None else self.kinds.searched.get(numbers, 0))
        for start, end in self.ended.gaps(offset, next_offset):
            if numbers is None:
                yield from self.skipped.gaps(start, end)
                continue
            for first, stop in self.skipped.gaps(start, end):
                yield from self.kinds.within(first, stop, numbers)

    def peek(
        self,
        extents: Extents,
        next_offset: int,
        now_ms: int,
        count: int,
        numbers: Numbers | None = None,
        only: Ranges = (),
    ) -> list[Piece]:
        """Return the next `count` ready messages, roughly in delivery order, without taking them.

        `numbers` restricts the result to certain kinds of job (task and resource needs). If `only` is given, these
        messages are returned instead.
        """
        if only:
            # Split each chosen range into its waiting parts, and those by extent. Fresh messages have 0 attempts and
            # failures.
            return [
                (extent, Span(start, stop, 0, 0) if item is None else Span(start, stop, item.attempt, item.failures))
                for first, range_count in only
                for low, high, item in self.waiting_between(first, first + range_count)
                for extent, start, stop in extents.between(low, high)
            ]
        pieces: list[Piece] = []
        for span in self.next_ranges(next_offset, now_ms, count, numbers):
            end = min(span.end, span.first + count)
            for extent, start, stop in extents.between(span.first, end):
                pieces.append((extent, span._replace(first=start, end=stop)))
            count -= end - span.first
            if count == 0:
                break
        return pieces

    def next_ranges(
        self, next_offset: int, now_ms: int, count: int, numbers: Numbers | None, all_fresh: bool = False
    ) -> list[Span]:
        """Return the next `count` ranges of ready messages or more, roughly in delivery order.

        There may be more because `count` applies separately to fresh messages and to each class of pending messages,
        such as failed ones. With `all_fresh`, `numbers` restricts only pending messages.
        """
        fresh = list(islice(self.fresh(next_offset, 0, None if all_fresh else numbers), count))
        first_fresh = fresh[0][0] if fresh else next_offset
        pending = self.pending
        ready = pending.first_ready(now_ms, count, self.kinds.numbers if numbers is None else numbers)
        # Sort pending and fresh ranges together. (0, 2, 0, start) is the key that `delivery_order` gives fresh
        # messages.
        ranked = [(delivery_order(item, first_fresh, pending.clock), item.span) for item in ready]
        ranked += [((0, 2, 0, start), Span(start, end, 0, 0)) for start, end in fresh]
        return [span for _, span in sorted(ranked)]

    # -- adding, returning and finishing messages --------------------------------------------------------------------

    def check_kinds(self, next_offset: int, kinds: JobKinds, user: int, protocol: int) -> None:
        """Raise InvalidArgument if the queue would get too many kinds of job (task and resource needs)."""
        self.kinds.check_room(kinds, self.ended.gaps(self.floor, next_offset), user, protocol)

    def add(self, first: int, count: int, kinds: JobKinds, user: int, protocol: int) -> None:
        """Record the kinds (task and resource needs) of `count` new jobs that start at offset `first`.

        This is called only if the queue's jobs are not all of the same kind as the new jobs.
        """
        if not self.count_unfinished(first):
            # The job kinds are about to be renumbered, and the indexes of `pending` may still use the old numbers.
            self.pending.clear()
            self.kinds.begin(kinds, user)
        self.kinds.append(first, count, kinds, self.ended.gaps(self.floor, first), user, protocol)

    def add_pending(self, item: PendingRange) -> None:
        """Add new messages that have a priority, delay, TTL or parents to `pending`.

        Delivery in offset order skips them.
        """
        self.pending.put(item)
        self._skip_in_cursor(item.first, item.end)

    def _skip_in_cursor(self, first: int, end: int) -> None:
        """Exclude the never-delivered messages [first, end) from delivery in offset order."""
        if self.cursor == first:
            self.cursor = end
        else:
            self.skipped.add(first, end)

    def suspect(self, first: int, end: int) -> None:
        """Record that these messages were leased when their consumer crashed, so one of them may be the cause."""
        if self.suspects is None:
            self.suspects = Suspects()
        self.suspects.add(first, end)

    def count_leased(self, user: int, count: int) -> None:
        """Add `count`, which may be negative, to the number of messages that a user has leased."""
        total = self.leased_by.pop(user, 0) + count
        if total:
            self.leased_by[user] = total

    def finish(self, first: int, end: int) -> bool:
        """Mark messages as finished, after the caller has removed them from their lease or from `pending`.

        Returns whether other messages became ready because their ordering key is no longer in use.
        """
        # Update the index of a fair queue and the counts by kind, if they exist.
        if self.pending.shares is not None:
            self.pending.shares.on_finished(first, end)
        if self.kinds.unfinished is not None:
            self.kinds.unfinished.subtract(self.kinds.count([(first, end)]))

        # Record the messages as finished, and raise the floor if they adjoin it.
        ended = self.ended
        if first == self.floor and not ended.total:
            self.floor = end
        else:
            ended.add(first, end)
            if ended.start == self.floor:
                self.floor = ended.pop_first()[1]

        if self.cursor < self.floor:
            self.cursor = self.floor
        if self.suspects is not None:
            self._forget_suspects(self.suspects, [(first, end)])
        return self.keys is not None and self._unblock(self.keys, first, end)

    def _forget_suspects(self, suspects: Suspects, ended: Iterable[tuple[int, int]]) -> None:
        for first, end in ended:
            suspects.forget(first, end)
        if not suspects:
            self.suspects = None

    def _unblock(self, keys: KeyOrder, first: int, end: int) -> bool:
        """Free the ordering keys of the finished messages [first, end), and pass each on to the next blocked message.

        That message becomes ready. Returns whether messages were waiting for any of the keys.
        """
        freed = keys.finish(first, end)
        for key in freed:
            # Skip the key's blocked messages that are no longer waiting, and make the first other one ready.
            while (offset := keys.next_blocked(key, self._next_unfinished)) is not None:
                item = self.pending.at(offset)
                if item is not None and item.due_ms == BLOCKED:
                    keys.hand_over(key, offset)
                    self.pending.cut(item, offset, offset + 1)
                    self.pending.put(item._replace(first=offset, end=offset + 1, due_ms=READY))
                    break
        return bool(freed)

    def _next_unfinished(self, offset: int) -> int:
        offset = max(offset, self.floor)
        return self.ended.end_at(offset) or offset

    def reopen(self, first: int, end: int) -> list[tuple[int, int]]:
        """Mark the finished messages in [first, end) as unfinished and return their ranges.

        The caller must add them to `pending`, so that they are delivered again.
        """
        # The finished messages are those that are not unfinished, so take the gaps twice.
        unfinished = RangeSet(self.ended.gaps(max(first, self.floor), end))
        reopened = list(unfinished.gaps(first, end))
        for start, stop in reopened:
            assert stop <= self.cursor, (stop, self.cursor)
            if start >= self.floor:
                self.ended.cut(start, stop)
                continue
            # The range is below the floor, so lower the floor. The messages between the range and the old floor stay
            # finished.
            if stop < self.floor:
                self.ended.add(stop, self.floor)
            self.floor = start
        return reopened

    def has_ended(self, offset: int) -> bool:
        return offset < self.floor or self.ended.end_at(offset) is not None

    def is_fresh(self, offset: int) -> bool:
        """Return whether the message is ready and has never been delivered."""
        return offset >= self.cursor and self.ended.end_at(offset) is None and self.skipped.end_at(offset) is None

    def waits(self, offset: int) -> bool:
        """Return whether the message is neither leased nor finished."""
        return self.is_fresh(offset) or self.pending.at(offset) is not None

    def take_waiting(self, offset: int) -> Span | None:
        """Take a waiting message so that the caller can finish it. Return None if it is leased or finished."""
        if self.is_fresh(offset):
            return Span(offset, offset + 1, 0, 0)
        item = self.pending.take(offset)
        return None if item is None else item.span

    def lowest_waiting(self, next_offset: int) -> int | None:
        """Return the lowest offset that is neither leased nor finished, or None."""
        fresh = next(self.fresh(next_offset), None)
        offsets = [offset for offset in (self.pending.lowest(), fresh[0] if fresh else None) if offset is not None]
        return min(offsets, default=None)

    def take_all_waiting(self, next_offset: int, leased: list[Span]) -> int:
        """Finish all messages that are not leased, and return their number.

        `leased` lists the ranges of leased messages in offset order.
        """
        count = self.count_unfinished(next_offset) - self.leased
        self.kinds.unfinished = None  # The counts by kind are computed again when they are needed.
        self.pending.clear()
        self.skipped = RangeSet()
        # Everything between the floor and the end of the queue is now finished, except the leased ranges.
        self.ended = RangeSet(RangeSet((span.first, span.end) for span in leased).gaps(self.floor, next_offset))
        self.cursor = next_offset

        if self.ended and self.ended.start == self.floor:
            self.floor = self.ended.pop_first()[1]
        if self.suspects is not None:
            self._forget_suspects(self.suspects, [(0, self.floor), *self.ended])
        if self.keys is not None:
            self.keys.keep_only(offset for span in leased for offset in range(span.first, span.end))
        return count

    def raise_floor(self, offset: int) -> None:
        """Drop the messages below `offset` when the topic is trimmed.

        The caller has already removed them from leases.
        """
        if offset <= self.floor:
            return
        old_floor = self.floor

        # Remove the messages from all sets of ranges. The floor also passes a finished range that starts at `offset`.
        for item in list(takewhile(lambda item: item.first < offset, self.pending.ranges())):
            self.pending.cut(item, item.first, min(item.end, offset))
        self.ended.cut_below(offset)
        self.skipped.cut_below(offset)
        self.floor = offset
        if self.ended and self.ended.start == offset:
            self.floor = self.ended.pop_first()[1]
        self.cursor = max(self.cursor, self.floor)

        if self.suspects is not None:
            self._forget_suspects(self.suspects, [(0, self.floor)])
        if self.keys is not None:
            self._unblock(self.keys, old_floor, offset)

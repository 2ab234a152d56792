"""A queue or topic, with its extents, groups, options and other stored data.

A queue delivers each message to one consumer, and has a single unnamed group, `groups[""]`. A topic delivers each
message to every group, and keeps it for the retention period. Both use the `Queue` class, and `kind` tells them apart.

The messages themselves stay in the log. For each batch, the queue has an extent that says which log entry holds it
(`extents.py`). An extent is dropped when its messages are no longer needed, and the log entry can then be deleted. In a
queue that happens when all messages of the extent have finished, and in a topic when they are past the retention.
Extents below `dropped` are gone. So are the extents in `holes`, whose messages finished before older ones.
"""

from collections.abc import Sequence
from typing import Any

from ...common.errors import QueueFull
from ...protocol.queue_options import OPTIONS, QUEUE, RETRY_OPTIONS, Options
from ...protocol.refusal_texts import BYTES, MESSAGES, Fullness
from ..rows.cells import AWAITED, JOB_KINDS, PENDING, WAITING_BATCH, PersistentMap
from ..rows.row_store import END, RowStore
from .consumer_group import Group
from .dependents import Dependents, WaitingBatch
from .extents import Extents
from .job_arrays import JobArrays
from .job_records import JobRecords
from .key_order import KeyOrder
from .letter_counts import LetterCounts
from .message_ids import MessageIds
from .message_ranges import Extent
from .message_sizes import MessageSizes
from .outcomes import Outcomes
from .ranges import RangeSet
from .submitters import Submitters
from .wall_clock import WallClock

BURST_US = 100_000  # A rate-limited queue can deliver this many microseconds' worth of messages in one burst.
US_PER_MS = 1_000
# The most extents (stored batches of messages) that one command drops. Later `Sweep` commands drop the rest, so that no
# command takes long.
DROP_MAX = 256
# For limiting the work of one command: a stored batch counts as one more for every this many deduplication ids or keys
# in it.
NAMES_PER_EXTENT = 64


class RateLimiter:
    """Enforces the `rate` option, which limits how many messages a queue delivers per period.

    It uses the generic cell rate algorithm (GCRA): the allowance refills steadily, up to a tenth of a second's worth of
    messages, and at least one message. `next_us` is the log time, in microseconds, at which the allowance will be full
    again.
    """

    __slots__ = ("next_us",)

    def __init__(self) -> None:
        self.next_us = 0

    def allowance(self, rate: tuple[int, int], now_ms: int) -> int:
        """Return how many messages may be delivered now. `rate` is (messages, period_ms)."""
        messages = rate[0]
        period_us = rate[1] * US_PER_MS
        burst_us = max(BURST_US, -(-period_us // messages))
        spare_us = min(burst_us, now_ms * US_PER_MS + burst_us - self.next_us)
        return max(0, spare_us * messages // period_us)

    def take(self, rate: tuple[int, int], now_ms: int, count: int) -> None:
        """Record that `count` messages were delivered."""
        messages = rate[0]
        period_us = rate[1] * US_PER_MS
        self.next_us = max(self.next_us, now_ms * US_PER_MS) + -(-count * period_us // messages)

    def change(self, old: tuple[int, int] | None, new: tuple[int, int], now_ms: int) -> None:
        """Switch to another rate. The same fraction of the allowance stays used, so a change gives nothing away."""
        old_us, new_us = (
            max(BURST_US, -(-period_ms * US_PER_MS // messages)) for messages, period_ms in (old or new, new)
        )
        if (used_us := min(old_us, self.next_us - now_ms * US_PER_MS)) > 0:
            self.next_us = now_ms * US_PER_MS + -(-used_us * new_us // old_us)

    def next_ms(self, rate: tuple[int, int]) -> int:
        """Return the time at which one more message may be delivered."""
        messages = rate[0]
        period_us = rate[1] * US_PER_MS
        interval_us = -(-period_us // messages)
        return -(-(self.next_us - max(BURST_US, interval_us) + interval_us) // US_PER_MS)


class Queue:
    """One queue or topic."""

    def __init__(
        self,
        id: int,
        name: str,
        kind: str,
        options: Options,
        created_ms: int,
        store: RowStore,
        clock: WallClock,
    ) -> None:
        self.store = store
        self.id = id
        self.incarnation = ""  # Tells this queue from earlier queues of the same name (`protocol/incarnations.py`).
        self.name = name
        self.kind = kind  # QUEUE or TOPIC.
        self.options = options
        self.created_ms = created_ms
        # The id of the user who created the queue, or 0 if there were no users. Dead-letter and result queues inherit
        # it from their source queue.
        self.user = 0
        self.paused = False
        self.deleted = False
        self.rate_limiter = RateLimiter()
        self.clock = clock

        self.next = 0  # The offset that the next published message gets.
        self.bytes = 0  # The size of the extents, without the finished messages of those that `sizes` has measured.
        self.extents = Extents(id, store)
        self.sizes = MessageSizes(self.extents, store)
        self.dropped = 0  # The extents below this offset have been dropped.
        self.holes = RangeSet()  # The offsets of later extents that were dropped out of order.
        self.trimmed = 0  # In a topic, messages below this offset are past the retention.
        # Whether any message has ever had properties, such as a priority or retry options. If not, they need not be
        # looked up.
        self.has_properties = False
        self.submitters = Submitters(id, store)
        self.totals_at_load = (0, 0)  # The result of `totals` when an idle queue was loaded from disk.
        self.letter_counts: LetterCounts | None = None  # Only the dead-letter queue of a topic gets these counts.

        self.next_group_id = 0
        self.groups: dict[str, Group] = {}

        # The attributes from `task_options` to `waiting_batches` are used only by queues, since topics have no jobs.
        # The options that pools have declared for their tasks, keyed by task name.
        self.task_options: dict[str, dict[str, Any]] = {}
        # The retry options that were set, from protocol 6 on. The value is false if a task may have set the option when
        # it created the queue. Other options need no record, because they do the same whether set or not.
        self.set_options: dict[str, bool] = {}
        self.outcomes = Outcomes(id, store)
        self.arrays = JobArrays(id, store)
        self.job_records = JobRecords(id, store)
        self.message_ids = MessageIds(id, store)
        self.dependents = Dependents(store, id)  # The batches, in any queue, that wait for jobs of this queue.
        # This queue's batches of jobs that wait for other jobs to finish, keyed by first offset.
        self.waiting_batches: PersistentMap[WaitingBatch] = PersistentMap(
            store, WAITING_BATCH + id.to_bytes(4, "big"), 1, lambda fields: WaitingBatch(*fields)
        )

    # -- groups ------------------------------------------------------------------------------------------------------

    def totals(self) -> tuple[int, int]:
        """Return how many messages have ever been published, and how many all groups together have finished."""
        return self.next, sum([group.done + group.dead for group in self.groups.values()])

    def new_group(self, name: str, start: int) -> Group:
        """Add a group whose first message is the one at offset `start`."""
        keys = KeyOrder() if self.options.ordered_by else None
        group = Group(self.store, self.id, name, start, self.clock, self.next_group_id, keys)
        self.next_group_id += 1
        self.groups[name] = group
        return group

    def remove_group(self, name: str) -> None:
        self.groups.pop(name).pending.clear()

    # -- options -----------------------------------------------------------------------------------------------------

    def is_set(self, name: str) -> bool:
        """Return whether a retry option was set on the queue, so that it overrides the options of tasks.

        A queue that a task creates inherits that task's `max_failures`. The inherited value does not count as set.
        """
        if self.set_options.get(name):
            return True
        if name == "max_failures" and self.has_inherited_limit():
            return False
        # The option is set if it was recorded as set, or if it differs from its default.
        return name in self.set_options or getattr(self.options, name) != OPTIONS[name].default

    def has_inherited_limit(self) -> bool:
        """Return whether a task has declared the same `max_failures` that the queue has."""
        return any(
            options.get("max_failures", 0) == self.options.max_failures for options in self.task_options.values()
        )

    def overrides(self) -> dict[str, Any]:
        """Return the retry options that were set, with their values."""
        return {name: getattr(self.options, name) for name in RETRY_OPTIONS if self.is_set(name)}

    # -- limits ------------------------------------------------------------------------------------------------------

    def check_room(self, count: int, size: int) -> None:
        """Raise QueueFull if adding `count` messages, of `size` bytes in total, would exceed a limit."""
        options = self.options
        if options.max_messages is not None:
            unfinished = self.groups[""].count_unfinished(self.next)
            if unfinished + count > options.max_messages:
                raise QueueFull(
                    Fullness(unfinished, options.max_messages, MESSAGES, count).describe(self.name),
                    "try again when some are done, or raise max_messages",
                )
        if options.max_bytes is not None and self.bytes + size > options.max_bytes:
            raise QueueFull(
                Fullness(self.bytes, options.max_bytes, BYTES, size).describe(self.name),
                "try again when some are done, or raise max_bytes",
            )

    def measure(self, extent: Extent, sizes: Sequence[int]) -> None:
        """Count each message of an extent with its own size from now on. The size of a finished message must be 0."""
        self.sizes.add(extent, sizes)
        self.bytes += sum(sizes) - extent.size

    def release_bytes(self, size: int) -> None:
        """Stop counting `size` bytes of measured messages, which have finished."""
        self.sizes.bytes -= size
        self.bytes -= size

    # -- freeing finished messages -----------------------------------------------------------------------------------

    @property
    def first_needed(self) -> int:
        """The offset of a queue's oldest unfinished message, or of a topic's oldest retained message."""
        if self.deleted:
            return self.next
        return self.groups[""].floor if self.kind == QUEUE else self.trimmed

    def drop_done(self) -> tuple[list[Extent], bool]:
        """Drop up to about DROP_MAX extents (stored batches of messages) that are no longer needed, oldest first.

        Returns the dropped extents and whether more remain.
        """
        first_needed = self.first_needed
        dropped: list[Extent] = []
        work = 0

        # Also forget the job kinds of the finished messages.
        if self.kind == QUEUE and (kinds := self.groups[""].kinds).blocks.values:
            kinds.drop_below(first_needed, self.next)

        while self.dropped < first_needed:
            if self.holes.total and self.holes.start == self.dropped:  # Skip extents that were dropped out of order.
                self.dropped = self.holes.pop_first()[1]  # Continue at the end of the hole.
                continue

            extent = self.extents.at(self.dropped)
            end = extent.first + extent.count
            if end > first_needed:
                break
            if work >= DROP_MAX:
                return dropped, True

            # An extent is one unit of work, plus one for every NAMES_PER_EXTENT ordering keys and deduplication ids.
            work += 1
            if extent.keys is not None or extent.properties is not None:
                name_count = len(extent.keys or ()) + len((extent.properties or {}).get("ids", ()))
                work += name_count // NAMES_PER_EXTENT

            dropped.append(extent)
            self.extents.drop(extent)
            # If the extent's messages were measured one by one, the finished ones have been subtracted already.
            self.bytes -= self.sizes.drop(extent) if extent.first < self.sizes.end else extent.size
            self.dropped = end
        return dropped, False

    def drop_between(self, first: int, end: int) -> list[Extent]:
        """Drop and return the extents (stored batches of messages) that have no unfinished message left.

        Call this after the messages [first, end) have finished out of order.
        """
        ended = self.groups[""].ended
        self.groups[""].kinds.drop_between(first, end, ended)

        dropped: list[Extent] = []
        for extent, _, _ in list(self.extents.between(first, end)):
            # Drop the extent if one range of finished messages covers all of it.
            if (stop := ended.end_at(extent.first)) is not None and extent.end <= stop:
                dropped.append(extent)
                self.extents.drop(extent)
                # If the extent's messages were measured one by one, the finished ones have been subtracted already.
                self.bytes -= self.sizes.drop(extent) if extent.first < self.sizes.end else extent.size
                self.holes.add(extent.first, extent.end)
        return dropped

    def oldest_ms(self, now_ms: int) -> int | None:
        """Return the age of the oldest message that is still needed, or None if there is none."""
        first = max(self.first_needed, self.dropped)
        return max(0, now_ms - self.extents.at(first).stamp_ms) if first < self.next else None

    # -- the checkpoint ----------------------------------------------------------------------------------------------

    def save_submitters(self) -> None:
        """Add the records of who submitted each message to the next checkpoint.

        Call this before the checkpoint takes the job outcomes, which decide which records are kept.
        """
        if self.deleted or (self.first_needed == self.next and self.outcomes.lowest() is None):
            self.submitters.clear()
        else:
            self.submitters.save(self.first_known, self.is_forgotten if self.kind == QUEUE else None)

    def is_forgotten(self, first: int, end: int) -> bool:
        """Return whether the jobs [first, end) have all finished, and have neither an outcome nor a record."""
        if (
            self.kind != QUEUE
            or self.groups[""].count_unfinished_between(first, end)
            or self.outcomes.has_any(first, end)
        ):
            return False
        return not any(record for _, _, record in self.job_records.along(first, end))

    def first_known(self) -> int:
        """Return the lowest offset for which a message or an outcome is still stored."""
        lowest = self.outcomes.lowest()
        return self.first_needed if lowest is None else min(lowest, self.first_needed)

    def restore_cells(self) -> None:
        """Load the groups' pending messages and the job dependencies from the last checkpoint."""
        if self.kind == QUEUE:
            self.waiting_batches.restore()
            self.groups[""].kinds.blocks.restore()
        for group in self.groups.values():
            group.pending.restore()
        if self.kind == QUEUE:
            self.dependents.restore(self.groups[""].count_unfinished_between)

    def maps(self) -> list[PersistentMap[Any]]:
        """Return the persistent dictionaries that queues have and topics lack, for computing a digest of the state."""
        if self.kind != QUEUE:
            return []
        return [self.waiting_batches, self.dependents.awaited, self.groups[""].kinds.blocks]


def queues_with_cells(store: RowStore) -> set[int]:
    """Return the ids of the queues with pending messages, job dependencies or a job kind index on disk."""
    queue_ids: set[int] = set()
    # Each key consists of one of these prefixes, a 4-byte queue id, and more. Read one row per queue, and then skip to
    # the next queue id.
    for prefix in (PENDING, WAITING_BATCH, AWAITED, JOB_KINDS):
        start = prefix
        while rows := store.disk.rows("cells", start, prefix + END, 1):
            first_key = rows[0][0]
            queue_id = int.from_bytes(first_key[len(prefix) :][:4], "big")
            queue_ids.add(queue_id)
            start = prefix + (queue_id + 1).to_bytes(4, "big")
    return queue_ids

"""A queue's row in a checkpoint, which holds everything about the queue that is not stored in separate rows."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgpack

from ...peers.commands import JobKinds
from ...protocol.queue_options import NEW_OPTIONS, OPTIONS, QUEUE, omit_implied, options_of, read_options
from ..rows.row_store import RowStore, number
from .consumer_group import Group
from .key_order import KeyOrder
from .kind_index import UNKNOWN
from .leases import Lease
from .queue import Queue
from .ranges import RangeSet
from .suspects import Suspects
from .wall_clock import WallClock


class GroupRow(NamedTuple):
    """A consumer group as it is stored in its queue's checkpoint row. The field order is part of the disk format."""

    name: str
    id: int
    floor: int
    cursor: int
    done: int
    dead: int
    ended: tuple[bytes, bytes]
    skipped: tuple[bytes, bytes]
    keys: Any
    # The group's leases, each as (id, session, pull, ends_ms, since_ms, spans, running), plus `shared_by` if it is
    # shared.
    leases: list[tuple[Any, ...]]
    # The messages that were leased when a consumer crashed. Disk format 5 does not have this field.
    suspects: Sequence[tuple[bytes, bytes]] = ()
    kinds: Sequence[JobKinds] = (UNKNOWN,)
    user: int = 0
    # For each job kind in `kinds`, the user who first submitted it. This is stored only if there are users.
    kind_users: Sequence[int] = ()


class QueueRow(NamedTuple):
    """A queue as it is stored in a checkpoint, without the data that has rows of its own.

    The field order is part of the disk format.
    """

    id: int
    name: str
    kind: str
    options: dict[str, Any]
    created_ms: int
    paused: bool
    next: int
    dropped: int
    size: int
    trimmed: int
    deleted: bool
    outcomes: Any
    job_records: Any
    holes: tuple[bytes, bytes]
    next_group_id: int
    has_properties: bool
    message_ids: int
    rate_us: int
    groups: list[Any]  # The queue's consumer groups, each as the fields of a `GroupRow`.
    user: int = 0
    # The options that pools have declared for their tasks. They are stored from disk format 9 on, and only if there are
    # any.
    task_options: Sequence[tuple[str, dict[str, Any]]] = ()
    arrays: Sequence[Any] = ()  # The counts of job arrays. They are stored from disk format 10 on, if there are any.
    set_options: Sequence[tuple[str, bool]] = ()  # They are stored from disk format 11 on.
    sizes: Sequence[Any] = ()  # The fields of `MessageSizes`, from disk format 11 on.
    incarnation: str = ""  # From disk format 11 on.
    held: tuple[tuple[int, int], ...] = ()  # The ranges of `Outcomes.retained`. From disk format 11 on.
    keeping: Sequence[Any] = ()  # The result of `Outcomes.pack_keeping`. From disk format 13 on.

    def is_quiet(self) -> bool:
        """Return whether the queue has no leases and no data waiting to be deleted or measured."""
        if not self.next:  # The queue has never had a message.
            return not self.deleted
        # With `max_bytes`, each message must be measured. `sizes` starts with the bytes that have been measured.
        if self.options.get("max_bytes") and self.size > (self.sizes[0] if self.sizes else 0):
            return False

        groups = [GroupRow(*fields) for fields in self.groups]
        first_needed = groups[0].floor if self.kind == QUEUE else self.trimmed
        # `job_records[1]` lists the job records that wait to be dropped.
        needs_cleanup = self.deleted or self.dropped < first_needed or self.job_records[1] or self.held
        return not needs_cleanup and not any(group.leases for group in groups)


def row_of(queue: Queue, leases: list[Lease]) -> tuple[Any, ...]:
    """Build the checkpoint row for a queue and its leases."""
    # Group the leases in one pass, because a topic may have a thousand groups.
    leases_by_group: dict[str, list[Lease]] = {}
    for lease in leases:
        leases_by_group.setdefault(lease.group.name, []).append(lease)

    options = omit_implied(options_of(queue.options, queue.kind))
    for name in NEW_OPTIONS:  # The stored format omits them if they are unused.
        if name in options and options[name] == OPTIONS[name].default:
            del options[name]

    row = QueueRow(
        queue.id, queue.name, queue.kind, options, queue.created_ms, queue.paused,
        queue.next, queue.dropped, queue.bytes, queue.trimmed, queue.deleted, queue.outcomes.pack(),
        queue.job_records.pack(), queue.holes.pack(), queue.next_group_id, queue.has_properties,
        queue.message_ids.count, queue.rate_limiter.next_us,
        [_group_row(group, leases_by_group.get(group.name, [])) for group in queue.groups.values()], queue.user,
        [*queue.task_options.items()], queue.arrays.pack(), sorted(queue.set_options.items()), queue.sizes.pack(),
        queue.incarnation, tuple(queue.outcomes.retained), queue.outcomes.pack_keeping(),
    )  # fmt: skip

    # The stored format omits unused trailing fields.
    end = len(row)
    while row._fields[end - 1] in row._field_defaults and not row[end - 1]:
        end -= 1
    return row[:end]


def _group_row(group: Group, leases: list[Lease]) -> tuple[Any, ...]:
    """Build the fields of a `GroupRow` for a group and its leases."""
    kind_users = group.kinds.users if any(group.kinds.users) else []
    row = GroupRow(
        group.name, group.id, group.floor, group.cursor, group.done, group.dead, group.ended.pack(),
        group.skipped.pack(), None if group.keys is None else group.keys.pack(),
        [
            (
                lease.id, lease.session, lease.pull, lease.ends_ms, lease.since_ms, lease.spans, sorted(lease.running),
                *(() if lease.shared_by is None else (lease.shared_by,)),
            )
            for lease in sorted(leases, key=lambda lease: lease.id)
        ],
        [] if group.suspects is None else group.suspects.pack(), group.kinds.names, group.user, kind_users,
    )  # fmt: skip

    # Omit `kind_users` and `user`, the last two fields, if they are unused.
    if kind_users:
        return row
    if group.user:
        return row[:-1]
    return row[:-2]


def unpack_row(raw: bytes) -> QueueRow:
    """Decode a queue's row."""
    return QueueRow(*msgpack.unpackb(raw, use_list=False))


def key_of(queue_id: int) -> bytes:
    """Return the key of a queue's row in the LMDB table `state`."""
    return b"q" + number(queue_id)


def read_row(store: RowStore, queue_id: int) -> QueueRow:
    """Return a queue's row from the last checkpoint."""
    raw = store.disk.row("state", key_of(queue_id))
    assert raw is not None, queue_id
    return unpack_row(raw)


def queue_of(row: QueueRow, store: RowStore, clock: WallClock) -> Queue:
    """Build a `Queue` from its checkpoint row, without its leases, pending messages and job dependencies."""
    queue = Queue(row.id, row.name, row.kind, read_options(row.options), row.created_ms, store, clock)
    queue.paused = row.paused
    queue.deleted = row.deleted
    queue.next = row.next
    queue.bytes = row.size
    queue.dropped = row.dropped
    queue.trimmed = row.trimmed
    queue.has_properties = row.has_properties
    queue.holes = RangeSet.unpack(row.holes)
    queue.rate_limiter.next_us = row.rate_us

    queue.outcomes.restore(row.outcomes)
    queue.outcomes.restore_keeping(row.keeping)
    queue.sizes.restore(row.sizes)
    queue.incarnation = row.incarnation
    queue.outcomes.retained = RangeSet(row.held)
    queue.arrays.restore(row.arrays)
    queue.job_records.restore(row.job_records)
    queue.message_ids.count = row.message_ids
    queue.next_group_id = row.next_group_id
    queue.user = row.user
    queue.task_options = dict(row.task_options)
    queue.set_options = dict(row.set_options)

    for fields in row.groups:
        group = _group_of(GroupRow(*fields), queue)
        queue.groups[group.name] = group
    return queue


def _group_of(row: GroupRow, queue: Queue) -> Group:
    """Build a `Group` of `queue` from its checkpoint row, without its leases and pending messages."""
    keys = None if row.keys is None else KeyOrder.unpack(row.keys)
    group = Group(queue.store, queue.id, row.name, row.floor, queue.clock, row.id, keys)
    group.cursor = row.cursor
    group.done = row.done
    group.dead = row.dead
    group.ended = RangeSet.unpack(row.ended)
    group.skipped = RangeSet.unpack(row.skipped)
    group.suspects = Suspects(row.suspects) if row.suspects else None
    group.kinds.names = list(row.kinds)
    group.kinds.users = list(row.kind_users) or [0] * len(row.kinds)
    group.user = row.user
    return group

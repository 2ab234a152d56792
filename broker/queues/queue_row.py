"""The row of a queue in a checkpoint, and queues of which only that row exists.

A start makes a `StoredQueue` of each row. It knows its name, kind and creator. The first use of anything else reads the
row from disk and makes the object a complete `Queue`. So a queue that nobody uses takes a start microseconds, and
little memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple

import msgpack

from ...peers.commands import JobKinds
from ...peers.queue_options import QUEUE, Options, options_of
from ..rows.row_store import RowStore, number
from .consumer_group import Group
from .extents import Extents
from .key_order import KeyOrder
from .kind_index import UNKNOWN
from .leases import Lease
from .message_ids import MessageIds
from .outcomes import Outcomes
from .queue import Queue
from .ranges import RangeSet
from .suspects import Suspects
from .wall_clock import WallClock


class GroupRow(NamedTuple):
    """A group within the row of its queue. The order of the fields is the disk format, here and in `QueueRow`."""

    name: str
    id: int
    floor: int
    cursor: int
    done: int
    dead: int
    ended: tuple[bytes, bytes]
    skipped: tuple[bytes, bytes]
    keys: Any
    leases: list[tuple[Any, ...]]  # id, session, pull, ends_ms, since_ms, spans, running, shared_by?
    suspects: Sequence[tuple[bytes, bytes]] = ()  # disk format 5 has none
    kinds: Sequence[JobKinds] = (UNKNOWN,)
    user: int = 0
    kind_users: Sequence[int] = ()  # if there are users


class QueueRow(NamedTuple):
    """All of a queue that has no rows of its own."""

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
    groups: list[Any]  # GroupRow
    user: int = 0

    def is_quiet(self) -> bool:
        """Whether nothing of this queue is leased or has to be deleted."""
        if not self.next:  # it never had a message
            return not self.deleted
        groups = [GroupRow(*fields) for fields in self.groups]
        first_needed = groups[0].floor if self.kind == QUEUE else self.trimmed
        has_rests = self.deleted or self.dropped < first_needed or self.job_records[1]
        return not has_rests and not any(group.leases for group in groups)


def row_of(queue: Queue, leases: list[Lease]) -> tuple[Any, ...]:
    """The row of a queue with these leases."""
    of_group: dict[str, list[Lease]] = {}  # once for all groups: a topic may have a thousand of them
    for lease in leases:
        of_group.setdefault(lease.group.name, []).append(lease)
    row = QueueRow(
        queue.id, queue.name, queue.kind, options_of(queue.options, queue.kind), queue.created_ms, queue.paused,
        queue.next, queue.dropped, queue.bytes, queue.trimmed, queue.deleted, queue.outcomes.pack(),
        queue.job_records.pack(), queue.holes.pack(), queue.next_group_id, queue.has_properties,
        queue.message_ids.count, queue.rate_limiter.next_us,
        [_group_row(group, of_group.get(group.name, [])) for group in queue.groups.values()], queue.user,
    )  # fmt: skip
    return row if queue.user else row[:-1]  # without users the rows are as earlier versions read them


def _group_row(group: Group, leases: list[Lease]) -> tuple[Any, ...]:
    kind_users = group.kinds.users if any(group.kinds.users) else []
    row = GroupRow(
        group.name, group.id, group.floor, group.cursor, group.done, group.dead, group.ended.pack(),
        group.skipped.pack(), None if group.keys is None else group.keys.pack(),
        [
            (
                it.id, it.session, it.pull, it.ends_ms, it.since_ms, it.spans, sorted(it.running),
                *(() if it.shared_by is None else (it.shared_by,)),
            )
            for it in sorted(leases, key=lambda it: it.id)
        ],
        [] if group.suspects is None else group.suspects.pack(), group.kinds.names, group.user, kind_users,
    )  # fmt: skip
    return row if kind_users else row[:-1] if group.user else row[:-2]


def unpack_row(raw: bytes) -> QueueRow:
    """Read a row."""
    return QueueRow(*msgpack.unpackb(raw, use_list=False))


def key_of(queue_id: int) -> bytes:
    """The key of the row in the table `state`."""
    return b"q" + number(queue_id)


def stored_row(store: RowStore, queue_id: int) -> QueueRow:
    """The row of a queue as of the last checkpoint."""
    raw = store.disk.row("state", key_of(queue_id))
    assert raw is not None, queue_id
    return unpack_row(raw)


class StoredQueue(Queue):
    """A queue that was not used since the start. It has no leases and no pending messages."""

    def __init__(self, row: QueueRow, store: RowStore, clock: WallClock) -> None:
        vars(self).update(id=row.id, name=row.name, kind=row.kind, user=row.user, store=store, clock=clock)

    def __getattr__(self, name: str) -> Any:
        """Python calls this for an attribute that the object lacks."""
        self._load_from_disk()
        return getattr(self, name)

    def __setattr__(self, name: str, value: Any) -> None:
        self._load_from_disk()
        setattr(self, name, value)

    def _load_from_disk(self) -> None:
        self.load(stored_row(self.store, self.id))

    def rests_until_ms(self) -> int:
        """Before this time no outcome, message id or message of it is past its retention."""
        known: int | None = vars(self).get("_rests_until_ms")
        if known is None:
            known = vars(self)["_rests_until_ms"] = min(self._retention_ends())
        return known

    def has_children(self) -> bool:
        """Whether an unfinished job of it may wait for others, or run with their results."""
        known: bool | None = vars(self).get("_has_children")
        if known is None:
            row = stored_row(self.store, self.id)
            known = row.has_properties and row.next > GroupRow(*row.groups[0]).floor
            vars(self)["_has_children"] = known
        return known

    def _retention_ends(self) -> Iterator[int]:
        options = Options(**stored_row(self.store, self.id).options)
        for _, step in islice(Outcomes(self.id, self.store).steps_after(0), 1):
            yield step[0].stamp_ms + options.result_ttl_ms
        yield MessageIds(self.id, self.store).next_recheck_ms()
        has_retention = (options.retention_ms, options.retention_bytes, options.retention_messages) != (None,) * 3
        if has_retention and Extents(self.id, self.store):
            yield 0  # a loaded topic is needed to find out

    def load(self, row: QueueRow) -> None:
        """Become a complete queue, without its leases and cells."""
        store, clock = self.store, self.clock
        vars(self).clear()
        object.__setattr__(self, "__class__", Queue)
        Queue.__init__(self, row.id, row.name, row.kind, Options(**row.options), row.created_ms, store, clock)
        self.paused, self.deleted, self.next, self.bytes = row.paused, row.deleted, row.next, row.size
        self.dropped, self.trimmed, self.has_properties = row.dropped, row.trimmed, row.has_properties
        self.holes = RangeSet.unpack(row.holes)
        self.rate_limiter.next_us = row.rate_us
        self.outcomes.restore(row.outcomes)
        self.job_records.restore(row.job_records)
        self.message_ids.count = row.message_ids
        self.next_group_id = row.next_group_id
        self.user = row.user
        for fields in row.groups:
            group = _group_of(GroupRow(*fields), self)
            self.groups[group.name] = group


def _group_of(row: GroupRow, queue: Queue) -> Group:
    keys = None if row.keys is None else KeyOrder.unpack(row.keys)
    group = Group(queue.store, queue.id, row.name, row.floor, queue.clock, row.id, keys)
    group.cursor, group.done, group.dead = row.cursor, row.done, row.dead
    group.ended, group.skipped = RangeSet.unpack(row.ended), RangeSet.unpack(row.skipped)
    group.suspects = Suspects(row.suspects) if row.suspects else None
    group.kinds.names = list(row.kinds)
    group.kinds.users = list(row.kind_users) or [0] * len(row.kinds)
    group.user = row.user
    return group

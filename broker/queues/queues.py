"""All queues and topics, by name and by id. Those that nobody has used since the start stay on disk.

A start makes an `IdleQueue` of each row of the checkpoint, which takes microseconds and little memory. Whoever looks a
queue up gets a complete `Queue`. Who looks at all of them takes `named` or `loaded`, and so loads none.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import final

from ...peers.queue_options import TOPIC, Options
from ..rows.row_store import RowStore
from .extents import Extents
from .leases import Lease
from .message_ids import MessageIds
from .outcomes import Outcomes
from .queue import Queue
from .queue_row import GroupRow, QueueRow, queue_of, stored_row
from .wall_clock import WallClock


@final
class IdleQueue:
    """What is known of a queue that is on disk only. It has no leases, no pending messages and nothing to delete.
    `may_have_children`: an unfinished job of it may wait for others, or run with their results."""

    __slots__ = ("_rests_until_ms", "id", "kind", "may_have_children", "name", "user")

    def __init__(self, row: QueueRow) -> None:
        self.id, self.name, self.kind, self.user = row.id, row.name, row.kind, row.user
        self.may_have_children = row.kind != TOPIC and row.has_properties and row.next > GroupRow(*row.groups[0]).floor
        self._rests_until_ms: int | None = None

    def rests_until_ms(self, store: RowStore) -> int:
        """Before this time no outcome, message id or message of it is past its retention."""
        if self._rests_until_ms is None:
            self._rests_until_ms = min(self._retention_ends(store))
        return self._rests_until_ms

    def _retention_ends(self, store: RowStore) -> Iterator[int]:
        options = Options(**stored_row(store, self.id).options)
        for _, step in islice(Outcomes(self.id, store).steps_after(0), 1):
            yield step[0].stamp_ms + options.result_ttl_ms
        yield MessageIds(self.id, store).next_recheck_ms()
        has_retention = (options.retention_ms, options.retention_bytes, options.retention_messages) != (None,) * 3
        if has_retention and Extents(self.id, store):
            yield 0  # a loaded topic is needed to find out


class Queues(Mapping[str, Queue]):
    """The queues and topics by name, in the order in which they were created."""

    def __init__(self, store: RowStore, clock: WallClock) -> None:
        self._store = store
        self._clock = clock
        self.named: dict[str, Queue | IdleQueue] = {}
        self.loaded: dict[int, Queue] = {}  # by id; also deleted ones, until all of their rows are deleted
        self.idle: dict[int, IdleQueue] = {}  # by id
        self.topic_count = 0

    def __getitem__(self, name: str) -> Queue:
        found = self.named[name]
        return self._load(found) if type(found) is IdleQueue else found

    def get(self, name: str) -> Queue | None:  # type: ignore[override]  # that of Mapping takes twice as long
        if name not in self.named:
            return None
        found = self.named[name]
        return self._load(found) if type(found) is IdleQueue else found

    def __contains__(self, name: object) -> bool:
        return name in self.named

    def __iter__(self) -> Iterator[str]:
        return iter(self.named)

    def __len__(self) -> int:
        return len(self.named)

    def with_id(self, queue_id: int) -> Queue | None:
        """It may be a deleted one."""
        return self._load(self.idle[queue_id]) if queue_id in self.idle else self.loaded.get(queue_id)

    def of(self, lease: Lease) -> Queue:
        """The queue of the messages of a lease."""
        return self.loaded[lease.queue_id]

    def ids(self) -> list[int]:
        """Of all queues, also deleted ones, ascending."""
        return sorted([*self.loaded, *self.idle])

    def load_all(self) -> dict[int, Queue]:
        """All queues, also deleted ones, by id and ascending."""
        for queue in [*self.idle.values()]:
            self._load(queue)
        return dict(sorted(self.loaded.items()))

    def _load(self, idle: IdleQueue) -> Queue:
        queue = queue_of(stored_row(self._store, idle.id), self._store, self._clock)
        self.named[idle.name] = self.loaded[idle.id] = queue
        del self.idle[idle.id]
        return queue

    def add(self, queue: Queue | IdleQueue) -> None:
        """A queue was created, or read from a checkpoint."""
        if isinstance(queue, IdleQueue):
            self.idle[queue.id] = queue
        else:
            self.loaded[queue.id] = queue
            if queue.deleted:
                return
        self.named[queue.name] = queue
        self.topic_count += queue.kind == TOPIC

    def delete(self, queue: Queue) -> None:
        """Its name is free again. It stays in `loaded` as long as it has rows."""
        queue.deleted = True
        del self.named[queue.name]
        self.topic_count -= queue.kind == TOPIC

"""All queues and topics, by name and by id. A queue stays on disk until it is first used.

At startup, each queue's row becomes an `IdleQueue`, which takes microseconds and little memory. Looking a queue up
loads the complete `Queue`. To scan all queues without loading them, use `named` or `loaded`.
"""

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, final

from ...protocol.incarnations import INCARNATIONS
from ...protocol.job_status import JobStatus
from ...protocol.queue_options import TOPIC, Options, read_options
from ..earlier_rows import has_counts
from ..rows.row_store import RowStore
from .extents import Extents
from .job_arrays import JobArrays
from .leases import Lease
from .message_ids import MessageIds
from .outcomes import Outcomes, weigh_results
from .queue import Queue
from .queue_row import GroupRow, QueueRow, queue_of, read_row
from .wall_clock import WallClock


@final
class IdleQueue:
    """A placeholder for a queue that has not been loaded. It has no leases, pending messages or data to delete.

    `may_have_children` is true if one of its unfinished jobs might wait for other jobs or use their results, or if a
    failed parent might have cancelled one of its jobs.
    """

    __slots__ = ("_next_expiry", "id", "kind", "may_have_children", "name", "user")

    def __init__(self, row: QueueRow) -> None:
        self.id = row.id
        self.name = row.name
        self.kind = row.kind
        self.user = row.user

        # A job's parents are among its properties, so a queue without properties has no children.
        self.may_have_children = row.kind != TOPIC and row.has_properties
        # If all jobs have finished, only cancelled ones matter. `outcomes[2]` has the job counts by status.
        if self.may_have_children and row.next <= GroupRow(*row.groups[0]).floor:
            counts = row.outcomes[2] if has_counts(row.outcomes) else ()
            self.may_have_children = any(status == JobStatus.CANCELLED for status, *_ in counts)
        self._next_expiry: tuple[bool, int] | None = None  # The last argument and result of `next_expiry_ms`.

    def next_expiry_ms(self, store: RowStore, keeps_older: bool) -> int:
        """Return the earliest time at which one of the queue's outcomes, deduplication ids or messages can expire.

        `keeps_older` says whether the queue can keep as many results as its option `keep_results` allows.
        """
        if self._next_expiry is None or self._next_expiry[0] != keeps_older:
            self._next_expiry = keeps_older, min(self._expiry_times(store, keeps_older))
        return self._next_expiry[1]

    def _expiry_times(self, store: RowStore, keeps_older: bool) -> Iterator[int]:
        """Yield the next expiry time of the queue's job arrays, outcomes, deduplication ids and retained messages.

        The times are read from disk without loading the queue. 0 means that something may be due already.
        """
        row = read_row(store, self.id)
        options = read_options(row.options)

        yield from _list_result_expiries(row, options, store, keeps_older)
        yield MessageIds(self.id, store).next_recheck_ms()

        has_retention = (options.retention_ms, options.retention_bytes, options.retention_messages) != (None,) * 3
        if has_retention and Extents(self.id, store):
            # Only the loaded topic can tell when its messages expire, so report that they may have expired already.
            yield 0


def _list_result_expiries(row: QueueRow, options: Options, store: RowStore, keeps_older: bool) -> list[int]:
    """Return the times at which the oldest array and the oldest outcome of an idle queue can expire."""
    outcomes = Outcomes(row.id, store)
    outcomes.restore_keeping(row.keeping)
    ends_ms = [step[0].stamp_ms for _, step in islice(outcomes.steps_after(0), 1)]
    has_outcomes = bool(ends_ms)

    arrays = JobArrays(row.id, store)
    if row.arrays:
        arrays.restore(row.arrays)
        if arrays.purged:
            return [0]
        # No array has finished by the time -1, so `find_ended_by` returns the earliest end as its second result.
        ends_ms.append(arrays.find_ended_by(-1, 1)[1])

    if keeps_older and has_outcomes and options.keep_results is not None:
        outcomes.restore(row.outcomes)
        if weigh_results(outcomes.bytes, outcomes.counts.total, arrays.count) <= options.keep_results:
            ends_ms = [ended_ms for ended_ms in ends_ms if ended_ms <= outcomes.dropped.until_ms]
    return [ended_ms + options.result_ttl_ms for ended_ms in ends_ms]


class Queues(Mapping[str, Queue]):
    """The queues and topics by name, in the order in which they were created."""

    def __init__(self, store: RowStore, clock: WallClock) -> None:
        self._store = store
        self._clock = clock
        self.named: dict[str, Queue | IdleQueue] = {}
        # The queues that are in memory, keyed by id. Deleted queues stay here until all of their rows are deleted.
        self.loaded: dict[int, Queue] = {}
        # Placeholders for the queues that have not been loaded from disk yet, keyed by id.
        self.idle: dict[int, IdleQueue] = {}
        self.topic_count = 0

    def __getitem__(self, name: str) -> Queue:
        queue = self.named[name]
        return self._load(queue) if type(queue) is IdleQueue else queue

    def get(self, name: str) -> Queue | None:  # type: ignore[override]  # that of Mapping takes twice as long
        if name not in self.named:
            return None
        queue = self.named[name]
        return self._load(queue) if type(queue) is IdleQueue else queue

    def __contains__(self, name: object) -> bool:
        return name in self.named

    def __iter__(self) -> Iterator[str]:
        return iter(self.named)

    def __len__(self) -> int:
        return len(self.named)

    def with_id(self, queue_id: int) -> Queue | None:
        """Return the queue with this id, which may be a deleted queue, or None."""
        return self._load(self.idle[queue_id]) if queue_id in self.idle else self.loaded.get(queue_id)

    def find(self, name: str, incarnation: str) -> Queue | None:
        """Return the queue that a reference means, or None if that queue was deleted."""
        queue = self.get(name)
        return queue if queue is not None and queue.incarnation == incarnation else None

    def find_deleted_parents(self, properties: Mapping[str, Any] | None, after: Any = None) -> list[str]:
        """Return the deleted queues among those of a job's parents. A finished job has `after` only in its headers."""
        incarnations = dict((properties := properties or {}).get(INCARNATIONS, ()))
        names = {name: None for name, _, _ in after or properties.get("after", ())}
        return [name for name in names if self.find(name, incarnations.get(name, "")) is None]

    def of(self, lease: Lease) -> Queue:
        """Return the queue that a lease's messages belong to."""
        return self.loaded[lease.queue_id]

    def ids(self) -> list[int]:
        """Return the sorted ids of all queues, including deleted queues."""
        return sorted([*self.loaded, *self.idle])

    def load_all(self) -> dict[int, Queue]:
        """Load all queues, including deleted queues, and return them keyed and sorted by id."""
        for queue in [*self.idle.values()]:
            self._load(queue)
        return dict(sorted(self.loaded.items()))

    def _load(self, idle: IdleQueue) -> Queue:
        queue = queue_of(read_row(self._store, idle.id), self._store, self._clock)
        queue.totals_at_load = queue.totals()
        self.named[idle.name] = self.loaded[idle.id] = queue
        del self.idle[idle.id]
        return queue

    def add(self, queue: Queue | IdleQueue) -> None:
        """Register a queue that was created or read from a checkpoint."""
        if isinstance(queue, IdleQueue):
            self.idle[queue.id] = queue
        else:
            self.loaded[queue.id] = queue
            if queue.deleted:  # A deleted queue no longer has a name.
                return
        self.named[queue.name] = queue
        self.topic_count += queue.kind == TOPIC

    def delete(self, queue: Queue) -> None:
        """Mark a queue as deleted and free its name. It stays in `loaded` as long as it has rows."""
        queue.deleted = True
        del self.named[queue.name]
        self.topic_count -= queue.kind == TOPIC

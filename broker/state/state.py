"""The replicated state (queues, tables, leases, sessions and schedules), and operations that several commands share.

Only log commands (`broker/commands/`) change the state, so it is identical on all nodes that have applied the same
entries. Message bodies stay in the log, and `references` tracks which entries are still needed.

A checkpoint (`broker/node/checkpoint.py`) writes what has changed since the previous one. For this purpose the state
collects the ids of changed queues, tables and sessions, and `rows` tracks all other changes. Log entries that are no
longer needed are also deleted only at a checkpoint, because after a crash the node replays the log from the previous
checkpoint and needs everything that existed then.

The state also collects the follow-up work that commands create for the primary: events to publish, groups whose waiting
pulls may find messages, and timers. These are not replicated.
"""

import math
from collections import deque
from collections.abc import Sequence
from itertools import islice, takewhile
from operator import attrgetter
from typing import Any, NamedTuple

from ...common.errors import InvalidArgument, NotFound
from ...peers.commands import JobKinds, Runs
from ...peers.node_address import Address
from ...protocol.incarnations import make_incarnation
from ...protocol.job_status import JobStatus
from ...protocol.large_values import is_stub
from ...protocol.queue_options import QUEUE, Options
from ...protocol.refusal_texts import QUEUE_OR_TOPIC, describe_missing
from ...protocol.version import LONG_LIFE_PROTOCOL, RESULTS_PROTOCOL, STEPS_PROTOCOL, TASKS_PROTOCOL
from ..queues.consumer_group import Group
from ..queues.dependents import ParentEnd
from ..queues.fair_shares import FairShares
from ..queues.leases import Lease, SharedLeases
from ..queues.message_ranges import Extent, Outcome, SavedValues, Span
from ..queues.outcomes import entries_of
from ..queues.queue import Queue
from ..queues.queue_row import key_of
from ..queues.queues import Queues
from ..queues.submitters import UNKNOWN, Submitter, user_of
from ..queues.wall_clock import WallClock
from ..rows.cells import BOUND, HOLD, TABLE, PersistentMap, read_cells
from ..rows.row_store import CheckpointReader, Meter, RowStore
from ..tables.changes import RowChanges
from ..tables.table import ONCE, Row, Table
from .access import AccessTable
from .audit import AuditLog
from .children import Children
from .entry_references import EntryReferences
from .events import TEXT_MAX, TYPES, EventFields
from .job_figures import JobFigures
from .pool_history import PoolHistory
from .schedules import Schedules
from .sessions import Session
from .submitter_rights import find_submitter
from .values import Values

SAVED_TABLE = "penstock.saved"  # The name of the table that holds the values saved by jobs.
# The rows and queues that are bound to one lease, as an ordered set of (table or queue id, row key).
BoundItems = dict[tuple[int, str], None]
EVERY_ROW = ""  # As a key in `State.rows_to_wake`, this means that the table was deleted or cleared.
SWEPT_MAX = 1_000  # The most rows of a deleted table that one command removes; see `State.step_limit`.
STEP_MIN = (
    16  # The fewest items that `State.step_limit` lets one command process. Fewer would not be worth a log entry.
)
FORGET_MAX = 256  # One command forgets the job outcomes of at most this many log entries.
GROUP_TIMER = 0  # The `lease` value of a timer that fires when a delayed message is due or a TTL passes.
RATE_TIMER = -1  # The `lease` value of a timer that fires when the queue's rate limit allows another message.


def _make_saved_key(queue: Queue, saved: SavedValues, name: str) -> str:
    return f"{queue.id}/{saved.first}/{name}"  # Use the queue's id, because its name may be reused later.


class Timer(NamedTuple):
    """A reminder for the primary to check a lease at `due_ms`, or a group if `lease` is GROUP_TIMER or RATE_TIMER."""

    due_ms: int
    lease: int
    queue: str
    group: str


class Hold(NamedTuple):
    """A lease without messages. Rows and queues can be bound to it, so that they are deleted when it ends."""

    session: int
    ends_ms: int


def _bound_cell(lease_id: int, table_id: int, key: str) -> bytes:
    return BOUND + lease_id.to_bytes(8, "big") + table_id.to_bytes(4, "big") + key.encode()


class State(Meter):
    """The replicated state, with the operations that several commands share."""

    def __init__(self, disk: CheckpointReader) -> None:
        super().__init__()
        self.rows = RowStore(disk, self)
        self.applied = 0  # The index of the last applied log entry.
        # The size of that entry and its large values, until an outcome counts it. Checkpoints do not need it.
        self.uncounted_bytes = 0
        self.stamp_ms = 0  # The log time of the last applied entry.
        self.clock = WallClock()
        self.protocol = 1  # The protocol version that all nodes support; see protocol/version.py.
        self.next_queue_id = 1  # Tables take their ids from this counter too.
        self.queues = Queues(self.rows, self.clock)
        # The queues, by id, that have more data to delete than one command can handle. Later `Sweep` commands delete
        # the rest.
        self.unswept: dict[int, Queue] = {}
        self.tables: dict[str, Table] = {}
        # All tables by id, including deleted tables until all of their rows are removed.
        self.tables_by_id: dict[int, Table] = {}
        self.unswept_tables: dict[int, Table] = {}  # Deleted tables whose rows `Sweep` has yet to remove.
        self.row_changes = RowChanges()
        self.leases: dict[int, Lease] = {}
        # The leases that all sessions of a user share, keyed by user id. The id is 0 for a node or if there are no
        # users.
        self.shared_leases: dict[int, SharedLeases] = {}
        self.holds: PersistentMap[Hold] = PersistentMap(self.rows, HOLD, 1, lambda fields: Hold(*fields))
        # Maps each lease to the rows and queues that are deleted when it ends. A queue appears as (queue id, "").
        self.bound: dict[int, BoundItems] = {}
        self.bound_queues: dict[int, int] = {}  # Maps a queue id to the lease that the queue is bound to.
        self.sessions: dict[int, Session] = {}
        self.addresses: dict[int, Address] = {}  # The addresses of all nodes that have ever been members.
        self.disks: dict[int, int] = {}  # The identity of each member's data directory.
        # Notices that jobs have finished, for the dependent jobs that have yet to be released or cancelled.
        self.parent_ends: deque[ParentEnd] = deque()
        self.children = Children(self.queues)  # This index is not replicated.
        self.references = EntryReferences()
        self.values = Values(self.rows, self.references)
        self.schedules = Schedules()
        self.pools = PoolHistory(self.rows)
        self.access = AccessTable()
        self.audit = AuditLog(self.rows)
        # Maps the index of each log entry that could not be applied to its description.
        self.skipped: dict[int, str] = {}
        self.last_event = (0, -1)  # The position of the last event, as (log index, number within that entry).
        # Statistics of job wait and run times. They are local to this node and not replicated.
        self.job_figures = JobFigures()
        # The log time at which this node last became the primary, and the first offset that each queue has used since.
        # They are not replicated either. Imported messages do not count, because they keep their times.
        self.term_ms: float = math.inf
        self.firsts_of_term: dict[int, int] = {}
        self.sizes_cache: tuple[int, Sequence[tuple[int, int, int]]] = (0, ())  # The cache of `measure.sizes_in`.

        # The attributes from `changes` to `unseen_queues` track what has changed, mainly for the next checkpoint.
        self.changes = 0  # A count of appended messages, finished ranges and changed rows since the last checkpoint.
        self.stopping: list[tuple[Queue, int]] = []  # The arrays that stop at the end of the current command.
        self.touched_queues: set[int] = set()  # The queues changed since the last call of `distribute_touched`.
        self.unsaved_queues: set[int] = set()
        self.touched_tables: set[int] = set()
        self.touched_sessions: set[int] = set()

        # The queues changed since `requests/overview.py` last checked, or None if no client is polling the overview.
        self.unseen_queues: set[int] | None = None

        # The attributes from `events` to `timers` collect follow-up work for the primary. The dictionaries are used as
        # ordered sets.
        self.events: list[EventFields] = []
        # The (queue, group) pairs that may have new ready messages or were deleted. A group of None means all groups.
        self.groups_to_wake: dict[tuple[str, str | None], None] = {}
        self.queues_with_ended_jobs: dict[str, None] = {}
        # The (table name, key) of each changed row, so that the requests that wait for it can be woken.
        self.rows_to_wake: dict[tuple[str, str], None] = {}
        self.unmeasured: dict[int, None] = {}  # The ids of the queues with `max_bytes` that have messages to measure.
        self.timers: list[Timer] = []

    # -- queues and groups -------------------------------------------------------------------------------------------

    def queue(self, name: str) -> Queue:
        """Return the queue or topic with this name. Raises NotFound, or InvalidArgument if it is a table."""
        if (queue := self.queues.get(name)) is None:
            if name in self.tables:
                raise InvalidArgument(f"{name} is a table", "it has rows, and no messages")
            raise NotFound(
                describe_missing(QUEUE_OR_TOPIC, name),
                "create it first, or start its pool, which creates the queue; or look at the list for its name",
            )
        return queue

    def group(self, queue: Queue, name: str) -> Group:
        """Return the queue's group with this name, or raise NotFound."""
        group = queue.groups.get(name)
        if group is None:
            if queue.kind == QUEUE:
                raise NotFound(f"queue {queue.name} has no group {name!r}", "groups are for topics; leave it out")
            hint = (
                "create the group first"
                if name
                else "name the group that reads, such as 'archive': each group receives all messages of a topic"
            )
            raise NotFound(f"topic {queue.name} has no group {name!r}", hint)
        return group

    def new_queue(self, name: str, kind: str, options: Options, user: int = 0) -> Queue:
        """Create a queue or topic for this user. The caller has checked that the name is free."""
        queue = Queue(self.next_queue_id, name, kind, options, self.stamp_ms, self.rows, self.clock)
        queue.user = user
        # The incarnation tells this queue from other queues with the same name.
        if self.protocol >= LONG_LIFE_PROTOCOL:
            queue.incarnation = make_incarnation(queue.id, self.stamp_ms, self.protocol)
        if kind == QUEUE:
            queue.new_group("", 0)  # A queue has a single consumer group, whose name is "". It starts at offset 0.

        self.next_queue_id += 1
        self.queues.add(queue)
        self.touched_queues.add(queue.id)
        self.emit(f"{kind}.created", name)
        return queue

    # -- tables ------------------------------------------------------------------------------------------------------

    def table(self, name: str) -> Table:
        """Return the table with this name. Raises NotFound, or InvalidArgument for a queue or a reserved name."""
        # The table ONCE holds the stored replies to idempotent requests.
        if name == ONCE:
            raise InvalidArgument(f"{name} belongs to the broker", "ask for the answer to a request with answered")
        if name not in self.tables:
            if name in self.queues:
                raise InvalidArgument(f"{name} is a {self.queues.named[name].kind} and has no rows", "name a table")
            raise NotFound(
                describe_missing("table", name), "create it first, or look at the list of tables for its name"
            )
        return self.tables[name]

    def new_table(self, name: str, options: Options, user: int = 0) -> Table:
        """Create a table for this user. The caller has checked that the name is free."""
        table = Table(self.next_queue_id, name, options, self.applied, self.stamp_ms, self.rows)
        table.user = user
        self.next_queue_id += 1
        self.tables[name] = self.tables_by_id[table.id] = table
        self.touched_tables.add(table.id)
        return table

    def drop_table(self, table: Table) -> None:
        """Hide a table from clients. Later `Sweep` commands remove its rows."""
        del self.tables[table.name]
        table.deleted = True
        self.rows_to_wake[table.name, EVERY_ROW] = None
        self.row_changes.drop(table.id)
        self.unswept_tables[table.id] = table
        self.touched_tables.add(table.id)

    def step_limit(self, count: int) -> int:
        """Return how many items one command may process when long work, such as deleting a table's rows, is split up.

        `count` is the limit in older protocol versions. Newer versions use a quarter of it, so that a command blocks
        clients for at most about 5 ms. All nodes must use the same limit.
        """
        return count if self.protocol < STEPS_PROTOCOL else min(count, max(count // 4, STEP_MIN))

    def sweep_table(self, table: Table) -> None:
        """Remove a batch of a deleted table's rows, and the table itself once it is empty."""
        has_more = table.sweep(self.step_limit(SWEPT_MAX))
        self.changes += SWEPT_MAX
        if not has_more:
            self.rows.write("cells", TABLE + table.id.to_bytes(4, "big"), None)
            del self.tables_by_id[table.id], self.unswept_tables[table.id]
        self.touched_tables.add(table.id)

    def replace_row(self, table: Table, key: str, old_row: Row | None, row: Row | None) -> None:
        """Write a row, or delete it if `row` is None.

        `old_row` must be what `Table.get_stored` returns for this key.
        """
        if old_row is None and row is None:
            return

        # A row can be bound to a lease, so that it is deleted when the lease ends. Keep the index `bound` up to date.
        if old_row is not None and old_row.lease:
            self._unbind(old_row.lease, table.id, key)
        if row is not None and row.lease:
            self._bind(row.lease, table.id, key)

        table.replace(key, old_row, row)
        self.changes += 1
        self.touched_tables.add(table.id)
        self.row_changes.add(table.id, key, self.applied)
        self.rows_to_wake[table.name, key] = None

    def lease_holder(self, lease_id: int) -> int | None:
        """Return the id of the session that owns a lease (with or without messages), or None if it is unknown."""
        lease = self.leases.get(lease_id) or self.holds.values.get((lease_id,))
        return None if lease is None else lease.session

    def lease_end_ms(self, lease_id: int) -> int | None:
        """Return the time at which a lease, with or without messages, ends, or None if there is no such lease."""
        lease = self.leases.get(lease_id) or self.holds.values.get((lease_id,))
        return None if lease is None else lease.ends_ms

    def end_hold(self, lease_id: int) -> list[Queue]:
        """End a hold (a lease without messages) and delete the rows that are bound to it.

        Returns the queues that were bound to it, which the caller must delete.
        """
        self.changes += 1
        hold = self.holds.pop((lease_id,))
        if hold is not None and hold.session in self.sessions:
            self.sessions[hold.session].holds.remove(lease_id)

        # `bound` lists both rows and queues, so pick out the queues that still exist.
        queue_ids = [id for id, _ in self.bound.get(lease_id, ()) if id in self.bound_queues]
        queues = [*filter(None, map(self.queues.with_id, queue_ids))]
        for queue in queues:
            self.unbind_queue(queue)
        self._remove_bound_rows(lease_id)
        return queues

    def bound_count(self, session: Session) -> int:
        """Return the number of rows and queues that are bound to a session's leases."""
        return sum([len(self.bound.get(lease, ())) for lease in (*session.holds, *session.leases.values())])

    def bind_queue(self, queue: Queue, lease_id: int) -> None:
        """Bind a queue to a lease, so that it is deleted when the lease ends. This replaces any earlier binding."""
        self.unbind_queue(queue)
        self.bound_queues[queue.id] = lease_id
        self._bind(lease_id, queue.id, "")

    def unbind_queue(self, queue: Queue) -> None:
        """Remove a queue's binding to a lease, if it has one."""
        if (lease_id := self.bound_queues.pop(queue.id, None)) is not None:
            self._unbind(lease_id, queue.id, "")

    def _bind(self, lease_id: int, table_id: int, key: str) -> None:
        self.bound.setdefault(lease_id, {})[table_id, key] = None
        self.rows.write("cells", _bound_cell(lease_id, table_id, key), b"")

    def _unbind(self, lease_id: int, table_id: int, key: str) -> None:
        bound = self.bound[lease_id]
        del bound[table_id, key]
        if not bound:
            del self.bound[lease_id]
        self.rows.write("cells", _bound_cell(lease_id, table_id, key), None)

    def _remove_bound_rows(self, lease_id: int) -> None:
        for table_id, key in [*self.bound.get(lease_id, ())]:
            table = self.tables_by_id.get(table_id)
            if table is None or table.deleted:
                self._unbind(lease_id, table_id, key)
            else:
                self.replace_row(table, key, table.get_stored(key), None)

    def restore_bound(self) -> None:
        """Load the bindings of rows and queues to leases from the last checkpoint."""
        for cell, _ in read_cells(self.rows, BOUND):
            lease_id = int.from_bytes(cell[:8], "big")
            id = int.from_bytes(cell[8:12], "big")
            key = cell[12:].decode()
            self.bound.setdefault(lease_id, {})[id, key] = None
            if not key:
                self.bound_queues[id] = lease_id

    # -- values that jobs save for their next attempt ----------------------------------------------------------------

    def save_value(self, queue: Queue, saved: SavedValues, name: str, value: bytes) -> None:
        """Store a value that a job has saved under `name`."""
        table = self.tables.get(SAVED_TABLE) or self.new_table(SAVED_TABLE, Options())
        key = _make_saved_key(queue, saved, name)
        old_row = table.get_stored(key)
        row = Row(value, self.applied, self.applied if old_row is None else old_row.created)
        if is_stub(value) and self.protocol >= RESULTS_PROTOCOL:
            self.references.add(self.applied, self.applied)  # The entry holds the large values of the row.
        self._replace_saved(table, key, old_row, row)

    def _replace_saved(self, table: Table, key: str, old_row: Row | None, row: Row | None) -> None:
        if old_row is not None and is_stub(old_row.value) and self.values.get_held(old_row.version).ids:
            self.references.drop(old_row.version)
        self.replace_row(table, key, old_row, row)

    def get_saved_value(self, queue: Queue, offset: int, name: str) -> bytes | None:
        """Return the value that a job has saved under `name`, or None."""
        row = self.get_saved_row(queue, offset, name)
        return None if row is None else row.value

    def get_saved_row(self, queue: Queue, offset: int, name: str) -> Row | None:
        """Return the row of a saved value. Its version is the index of the log entry that has saved it."""
        record = queue.job_records.at(offset)
        table = self.tables.get(SAVED_TABLE)
        if record is None or record.saved is None or table is None:
            return None
        return table.get_stored(_make_saved_key(queue, record.saved, name))

    def delete_values(self, queue: Queue, saved: SavedValues) -> None:
        """Delete the values that a job has saved."""
        if (table := self.tables.get(SAVED_TABLE)) is not None:
            for name in saved.names:
                key = _make_saved_key(queue, saved, name)
                self._replace_saved(table, key, table.get_stored(key), None)

    def _sweep_job_records(self, queue: Queue) -> bool:
        """Delete a batch of obsolete job records and their saved values. Return whether more remain."""
        has_more = queue.job_records.sweep()
        for saved in queue.job_records.dropped_values:
            self.delete_values(queue, saved)
        return has_more

    # -- messages ----------------------------------------------------------------------------------------------------

    def append(self, queue: Queue, extent: Extent, submitter: Submitter, kinds: JobKinds) -> None:
        """Append the messages that `extent` locates to a queue or topic, recording their submitter and tasks."""
        # Submitters are stored once for each run of messages that have the same submitter and kinds of job.
        if (submitter, kinds) != queue.submitters.latest:
            queue.submitters.begin_run(extent.first, submitter, kinds)
        # Remember the first offset that the queue has used since this node became the primary.
        if queue.id not in self.firsts_of_term and extent.stamp_ms >= self.term_ms:
            self.firsts_of_term[queue.id] = extent.first

        # Keep the log entry that holds the messages for as long as the extent exists.
        self.references.add(extent.entry_index, self.applied)
        queue.extents.append(extent)
        # Record the kind of the new jobs (their task and resource needs) in the queue's only consumer group, "". This
        # is unnecessary in the usual case, in which all jobs in the queue have the same kind.
        if queue.kind == QUEUE and queue.groups[""].kinds.names != [kinds]:
            queue.groups[""].add(extent.first, extent.count, kinds, user_of(submitter), self.protocol)

        self.changes += extent.count
        queue.next += extent.count
        queue.bytes += extent.size
        if extent.properties is not None:
            queue.has_properties = True
            # The property "after" lists the parents that the jobs wait for.
            if "after" in extent.properties:
                self.children.add(queue, extent)

        self.touched_queues.add(queue.id)
        # Wake the waiting pulls. A group of None means all groups of a topic.
        self.groups_to_wake[queue.name, "" if queue.kind == QUEUE else None] = None

    def counts_sizes(self, queue: Queue) -> bool:
        """Return whether the queue needs the size of each message (see `queues/message_sizes.py`)."""
        return queue.options.max_bytes is not None and self.protocol >= LONG_LIFE_PROTOCOL

    def request_measurement(self, *queues: Queue) -> None:
        """Make the primary measure the messages of these queues, if they have `max_bytes` and lack some sizes."""
        self.unmeasured |= {
            queue.id: None for queue in queues if self.counts_sizes(queue) and queue.bytes > queue.sizes.bytes
        }

    def submitter_of(self, session: int) -> Submitter:
        """Return the client name, user and rights to record as the submitter of a session's messages.

        The result is UNKNOWN if there is no such session, as for the commands that the node proposes itself.
        """
        session_state = self.sessions.get(session)
        if session_state is None:
            return UNKNOWN
        if session_state.rights:
            return find_submitter(self.access, self.schedules, session_state)
        return session_state.submitter

    def user_in(self, session: int) -> int:
        """Return the id of a session's user, or 0 for a node, an unknown session, or if there are no users."""
        session_state = self.sessions.get(session)
        return 0 if session_state is None else session_state.user

    # -- leases ------------------------------------------------------------------------------------------------------

    def leases_of(self, queue: Queue) -> list[Lease]:
        """Return the leases of all groups of a queue or topic, sorted by id as they are after a restart."""
        return sorted([lease for lease in self.leases.values() if lease.queue_id == queue.id], key=attrgetter("id"))

    def is_held_by(self, lease: Lease, session: int) -> bool:
        """Return whether this session may ack, fail or release the messages of a lease."""
        return lease.session == session or (
            lease.shared_by is not None and user_of(lease.shared_by) == self.user_in(session)
        )

    def add_lease(self, lease: Lease) -> None:
        """Register a lease that was granted or loaded from disk. Its group has already counted the messages."""
        self.leases[lease.id] = lease
        count = sum([span.end - span.first for span in lease.spans])

        # Add the lease to its holder: either all sessions of a user (a shared lease), or one session that still exists.
        if lease.shared_by is not None:
            user = user_of(lease.shared_by)
            shared = self.shared_leases.setdefault(user, SharedLeases())
            shared.leases[lease.session, lease.pull] = lease.id
            shared.leased += count
        elif (session := self.sessions.get(lease.session)) is not None:
            user = session.user
            session.leases[lease.pull] = lease.id
            session.leased += count
        else:
            return

        # Count the leased messages by user only if the cluster has users, which is when it has a realm.
        if self.access.realm:
            lease.group.count_leased(user, count)

    def end_lease(self, lease: Lease) -> None:
        """Remove a lease that still holds messages. The caller decides what happens to them."""
        self.count_returned(lease, lease.spans)
        lease.spans = []
        self.remove_lease(lease)

    def count_returned(self, lease: Lease, spans: list[Span], runs: Runs | None = ()) -> None:
        """Update the counts of leased messages for messages that leave a lease.

        `runs` has the consumer's records of the messages, and is None if it has not worked on them.
        """
        # Count the messages. A single span is the usual case, and needs no list.
        count = spans[0].end - spans[0].first if len(spans) == 1 else sum([span.end - span.first for span in spans])
        # A fair queue also tracks the leased jobs of each user or tenant.
        if isinstance(lease.group.pending.shares, FairShares):
            lease.group.pending.shares.on_returned(lease, spans, self.stamp_ms, runs)
        lease.group.leased -= count

        # Update the count of the lease's holder: either all sessions of a user (a shared lease), or one session.
        if lease.shared_by is not None:
            user = user_of(lease.shared_by)
            self.shared_leases[user].leased -= count
        elif (session := self.sessions.get(lease.session)) is not None:
            user = session.user
            session.leased -= count
        else:
            return

        # The counts by user are empty unless the cluster has users.
        if lease.group.leased_by:
            lease.group.count_leased(user, -count)

    def remove_lease(self, lease: Lease) -> None:
        """Remove an empty lease, and delete the rows that are bound to it."""
        del self.leases[lease.id]
        if lease.id in self.bound:
            self._remove_bound_rows(lease.id)

        # Remove the lease from its holder: either all sessions of a user (a shared lease), or one session.
        if lease.shared_by is not None:
            shared = self.shared_leases[user_of(lease.shared_by)]
            shared.leases.pop((lease.session, lease.pull), None)
            if not shared.leased:
                del self.shared_leases[user_of(lease.shared_by)]
        elif (session := self.sessions.get(lease.session)) is not None:
            session.leases.pop(lease.pull, None)

    # -- finishing messages ------------------------------------------------------------------------------------------

    def finish(self, queue: Queue, group: Group, first: int, end: int, status: str = JobStatus.DONE) -> None:
        """Mark the messages [first, end) as finished. For jobs, also update the statistics and notify dependent jobs.

        The messages must already have been removed from their lease or from the pending set. The caller must then call
        `drop_unneeded`, once for all messages of the command.
        """
        self.changes += 1
        has_unblocked_messages = group.finish(first, end)  # Other messages may have waited for the same ordering key.
        if has_unblocked_messages:
            self.wake_group(queue.name, group.name)

        if queue.kind != QUEUE:
            return

        self.queues_with_ended_jobs[queue.name] = None
        if queue.letter_counts is not None:
            queue.letter_counts.on_finished(queue.extents, first, end)
        if self.schedules.by_name and status == JobStatus.DONE:
            self.schedules.record_done(queue.extents, first, end)
        # Only the messages below `sizes.end` have known individual sizes, which can be released at once.
        if first < queue.sizes.end:
            queue.release_bytes(queue.sizes.between(first, end))
        # Update the job arrays that contain these jobs, and the queue's statistics.
        if queue.arrays.unfinished:
            queue.arrays.finish(first, end, self.stamp_ms)
        if (figures := self.job_figures.get_for_update(queue, self.applied)) is not None:
            figures.count_end(status, end - first)

        # An older message is still unfinished, so free these messages here. `drop_unneeded` frees only the messages
        # before the oldest unfinished one.
        if group.floor < first:
            for extent in queue.drop_between(first, end):
                self.references.drop(extent.entry_index)
                if extent.properties is not None:
                    self.children.remove(queue, extent)

        # Queue a notice for the jobs that wait for these jobs.
        if queue.dependents:
            self.parent_ends += queue.dependents.record_ended(first, end, status, self.name_for_parent_end(queue))

    def name_for_parent_end(self, queue: Queue) -> str:
        """Return the queue's name for a `ParentEnd`, or "" as long as some nodes cannot store which parent failed."""
        return queue.name if self.protocol >= TASKS_PROTOCOL else ""

    def drop_unneeded(self, queue: Queue) -> None:
        """Delete a queue's data that is no longer needed. If there is too much, later `Sweep` commands continue."""
        # Delete the finished messages, and release the log entries that hold them.
        dropped, has_more = queue.drop_done()
        for extent in dropped:
            self.references.drop(extent.entry_index)
            if extent.properties is not None:
                self.children.remove(queue, extent)

        if queue.job_records.to_drop:
            has_more = self._sweep_job_records(queue) or has_more

        # For a deleted queue, go on to its outcomes, deduplication ids and arrays. Each call deletes one batch and
        # returns whether more remain. Once nothing remains, remove the queue itself.
        if queue.deleted and not has_more:
            has_more = self.forget(queue, self.applied) or self._sweep_ids(queue) or queue.arrays.sweep()
            if not has_more:
                queue.submitters.clear()
                self.rows.write("state", key_of(queue.id), None)
                del self.queues.loaded[queue.id]
                self.unmeasured.pop(queue.id, None)
                self.job_figures.forget(queue.id)
                self.firsts_of_term.pop(queue.id, None)

        if has_more:
            self.unswept[queue.id] = queue
        elif queue.id in self.unswept:
            del self.unswept[queue.id]
        self.touched_queues.add(queue.id)

    def _sweep_ids(self, queue: Queue) -> bool:
        """Remove a batch of a deleted queue's deduplication ids. Return whether more remain."""
        queue.message_ids.sweep()
        return queue.message_ids.count > 0

    # -- outcomes of jobs --------------------------------------------------------------------------------------------

    def forget(self, queue: Queue, entry_index: int) -> bool:
        """Forget the job outcomes of the log entries up to `entry_index`, at most FORGET_MAX entries per call.

        Returns whether more remain.
        """
        outcomes = queue.outcomes
        # A step is the list of outcomes that one log entry produced. `steps_after` yields (log index, step) pairs.
        old_steps = takewhile(lambda step: step[0] <= entry_index, outcomes.steps_after(0))
        # Take one step too many, to find out whether more remain.
        steps = list(islice(old_steps, FORGET_MAX + 1))

        for index, step in steps[:FORGET_MAX]:
            for outcome in step:
                queue.job_records.drop(outcome.first, outcome.first + outcome.count)
            outcomes.forget_step(index, step)
            for referred in entries_of(index, step):  # Release the log entries that the outcomes have kept.
                self.references.drop(referred)

        if self._sweep_job_records(queue):
            self.unswept[queue.id] = queue
        self.touched_queues.add(queue.id)
        return len(steps) > FORGET_MAX

    def forget_outcomes(self, queue: Queue, outcomes: list[Outcome]) -> None:
        """Forget these outcomes and the records of their jobs."""
        for outcome in outcomes:
            queue.job_records.drop(outcome.first, outcome.first + outcome.count)
        for entry_index in queue.outcomes.forget(outcomes):
            self.references.drop(entry_index)
        self.drop_unneeded(queue)

    # -- for the next checkpoint ---------------------------------------------------------------------------------------

    def distribute_touched(self) -> None:
        """Move the ids in `touched_queues` to the sets that the next checkpoint and the `overview` request read.

        This way commands have to update only one set.
        """
        touched = self.touched_queues
        self.touched_queues = set()
        self.unsaved_queues |= touched
        if self.unseen_queues is not None:
            self.unseen_queues |= touched

    # -- for the primary ---------------------------------------------------------------------------------------------

    def set_group_timer(self, queue: Queue, group: Group, now_ms: int) -> None:
        """Set a timer that makes the primary check the group when its next message becomes due or expires."""
        pending = group.pending
        for due_ms in (pending.next_due_ms(now_ms), pending.next_expiry_ms(now_ms)):
            if due_ms is not None and now_ms < due_ms and (group.timer_ms is None or due_ms < group.timer_ms):
                group.timer_ms = due_ms
                self.timers.append(Timer(due_ms, GROUP_TIMER, queue.name, group.name))

    def wake(self, queue: Queue) -> None:
        """Make the primary retry the waiting pulls of all groups of a queue or topic."""
        self.groups_to_wake[queue.name, "" if queue.kind == QUEUE else None] = None

    def wake_group(self, queue: str, group: str) -> None:
        """Make the primary retry the waiting pulls of one group."""
        self.groups_to_wake[queue, group] = None

    def emit(self, type: str, queue: str | None = None, first: int = 0, count: int = 0, **details: Any) -> None:
        """Emit an event for watching clients. One event covers a whole range of messages.

        Call this only after the last check that could refuse the command.
        """
        assert type in TYPES, type
        # Events are numbered from 0 within each log entry.
        index, number = self.last_event
        self.last_event = position = (self.applied, number + 1 if index == self.applied else 0)
        if details:
            for key, value in details.items():
                if value.__class__ is str and len(value) > TEXT_MAX:
                    details[key] = value[:TEXT_MAX]
        self.events.append((position, type, self.stamp_ms + self.clock.offset_ms, queue, first, count, details))

    def emit_of_group(self, type: str, queue: Queue, group: Group, span: Span, **details: Any) -> None:
        """Emit an event about a range of messages. For a topic, the event includes the name of the group."""
        if queue.kind != QUEUE:
            details["group"] = group.name
        self.emit(type, queue.name, span.first, span.end - span.first, **details)

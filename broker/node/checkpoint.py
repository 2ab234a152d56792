"""Checkpoints, which store the replicated state as rows on disk.

`take` packs what has changed since the last checkpoint: one row for each changed queue and session, and one row for
everything else. At startup, `restore` fills an empty state from these rows, and the log entries after the checkpoint
are then applied. Fields are stored by position, so their order, here and in `queue_row.py`, is part of the disk format.
"""

import hashlib
from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgpack

from ...peers.entry import Entry, HardState
from ...peers.node_address import Address
from ...peers.raft.messages import Members
from ...protocol.version import PROTOCOLS
from ..commands.state_machine import StateMachine
from ..earlier_rows import full_lease, full_meta, full_session, has_counts
from ..queues.dependents import ParentEnd
from ..queues.leases import Lease
from ..queues.message_ranges import Span
from ..queues.outcomes import Outcomes
from ..queues.queue import Queue, queues_with_cells
from ..queues.queue_row import GroupRow, QueueRow, queue_of, row_of, unpack_row
from ..queues.queue_row import key_of as queue_key
from ..queues.queues import IdleQueue
from ..rows.cells import TABLE, read_cells
from ..rows.row_store import Changes
from ..state.access import AccessTable
from ..state.pool_history import Drain
from ..state.sessions import Answer, Session
from ..state.sessions import key_of as session_key
from ..state.state import State
from ..tables.changes import RowChanges
from ..tables.table import Table


class Consensus(NamedTuple):
    """The Raft data to keep when the log is deleted up to `floor`: that entry's term and the member history."""

    floor: int
    term: int
    history: list[tuple[int, Members]]


class Checkpoint(NamedTuple):
    """The writes and deletes of one transaction that update the state on disk to include log entry `applied`."""

    applied: int
    disk_format: int
    floor: int  # Log entries up to this index are deleted. Later entries are kept for lagging replicas.
    rows: Changes
    # New log entries that hold message bodies or results which are still needed. They are kept when older entries are
    # deleted.
    used: set[int]
    unused: set[int]  # Log entries whose message bodies and results are no longer needed.


class Writes(NamedTuple):
    """Everything that one iteration of the main loop writes to disk, in one transaction and in this order."""

    truncate_from: int | None
    entries: list[Entry]
    hard: HardState | None
    checkpoint: Checkpoint | None
    # Old entries to overwrite, as (index, encoded entry). An entry that the checkpoint has deleted stays deleted.
    thinned: Sequence[tuple[int, bytes]] = ()


def has_only_entries(writes: Writes) -> bool:
    """Return whether `writes` only appends log entries, so that it can go into the journal.

    Votes, truncations, checkpoints and thinned entries are rare and bypass the journal.
    """
    return writes.truncate_from is None and writes.hard is None and writes.checkpoint is None and not writes.thinned


def take(state_machine: StateMachine, consensus: Consensus) -> Checkpoint:
    """Pack everything that has changed since the last checkpoint.

    Changed rows are removed from memory and will be read from disk afterwards. So commit the checkpoint before using
    the state machine again.
    """
    state = state_machine.state
    rows = state.rows
    leases: dict[int, list[Lease]] = {}
    for lease in state.leases.values():
        leases.setdefault(lease.queue_id, []).append(lease)

    # Write the changed queues, tables and sessions. "state" and "cells" are the names of two tables on disk.
    state.distribute_touched()
    for queue in filter(None, map(state.queues.with_id, sorted(state.unsaved_queues))):
        queue.save_submitters()
        rows.write("state", queue_key(queue.id), msgpack.packb(row_of(queue, leases.get(queue.id, []))))
    for table in [state.tables_by_id[id] for id in sorted(state.touched_tables) if id in state.tables_by_id]:
        rows.write("cells", TABLE + table.id.to_bytes(4, "big"), msgpack.packb(table.pack()))
    for session in [state.sessions[id] for id in sorted(state.touched_sessions) if id in state.sessions]:
        rows.write("state", session_key(session.id), _pack_session(session))
    rows.write("state", b"meta", _pack_meta(state))
    rows.write("state", b"consensus", pack_consensus(consensus))

    # Collect the log entries that have become needed or unneeded. Skipped entries are always kept.
    used, unused = state.references.take()
    checkpoint = Checkpoint(
        state.applied, PROTOCOLS[state.protocol].disk_format, consensus.floor, rows.take(),
        used | state.skipped.keys(), unused,
    )  # fmt: skip

    # Start tracking the changes for the next checkpoint.
    state.unsaved_queues = set()
    state.touched_tables = set()
    state.touched_sessions = set()
    state.changes = 0
    return checkpoint


def _restore_tables(state: State) -> None:
    """Load the tables and the holds (leases without messages) from a checkpoint. The sessions must be loaded first."""
    for _, raw in read_cells(state.rows, TABLE):
        table = Table.unpack(raw, state.rows)
        state.tables_by_id[table.id] = table
        if table.deleted:
            # The rows of a deleted table still have to be removed from disk.
            state.unswept_tables[table.id] = table
        else:
            state.tables[table.name] = table

    state.holds.restore()
    for (lease_id,), hold in sorted(state.holds.values.items()):
        state.sessions[hold.session].holds.append(lease_id)
    # Rebuild the index of what is deleted when a lease ends, and start a new history of row changes.
    state.restore_bound()
    state.row_changes = RowChanges(state.applied)


def pack_consensus(consensus: Consensus) -> bytes:
    packed: bytes = msgpack.packb(consensus)
    return packed


def unpack_consensus(raw: bytes) -> Consensus:
    """Decode the row that `pack_consensus` wrote."""
    floor, term, history = msgpack.unpackb(raw, use_list=False)
    return Consensus(floor, term, [(index, Members(*members)) for index, members in history])


def digest(state_machine: StateMachine) -> str:
    """Return a hash of the state. Nodes that have applied the same entries get the same hash, even after a restart."""
    state = state_machine.state
    leases: dict[int, list[Lease]] = {}
    for lease in state.leases.values():
        leases.setdefault(lease.queue_id, []).append(lease)

    # Hash the packed form of everything: general fields, queues, tables, holds, pools, large values and sessions.
    parts: list[Any] = [_pack_meta(state)]
    for id, queue in state.queues.load_all().items():
        parts.append(row_of(queue, leases.get(id, [])))
        parts += [group.pending.chunks.pack() for group in queue.groups.values()]
        parts += [values.pack() for values in queue.maps()]
    for _, table in sorted(state.tables_by_id.items()):
        parts += [table.pack(), table.all_rows()]
    parts += [state.holds.pack(), [(lease_id, sorted(rows)) for lease_id, rows in sorted(state.bound.items())]]
    parts += state.pools.periods.pack()
    parts += state.values.pack() if state.values.count else []
    parts += [_pack_session(session) for _, session in sorted(state.sessions.items())]
    return hashlib.sha256(msgpack.packb(parts)).hexdigest()


def _pack_meta(state: State) -> bytes:
    """Pack the `meta` row, which holds all parts of the state that have no rows of their own.

    The last four fields are stored only if they are in use.
    """
    packed: bytes = msgpack.packb(
        {
            "applied": state.applied,
            "protocol": state.protocol,
            "stamp_ms": state.stamp_ms,
            "clock_offset_ms": state.clock.offset_ms,
            "next_queue_id": state.next_queue_id,
            # The stored format omits an empty `cause`.
            "parent_ends": [end if end.cause else end[:-1] for end in state.parent_ends],
            "last_event": state.last_event,
            "schedules": state.schedules.pack(),
            "shares": sorted(state.references.shared.items()),
            "addresses": sorted(state.addresses.items()),
            "disks": sorted(state.disks.items()),
            "skipped": sorted(state.skipped.items()),
            **({"access": state.access.pack()} if state.access.realm else {}),
            **({"audit": state.audit.pack()} if state.audit.index else {}),
            **({"values": state.values.count} if state.values.count else {}),
            **({"drains": sorted(state.pools.drains)} if state.pools.drains else {}),
        }
    )
    return packed


def _pack_session(session: Session) -> bytes:
    fields = (
        session.id, session.secret, session.client, session.last, list(session.answers),
        list(session.calls.items()), list(session.cancelled.items()), session.is_silent,
        *([session.user] if session.user else ()), *([session.rights] if session.rights else ()),
    )  # fmt: skip
    packed: bytes = msgpack.packb(fields)
    return packed


def restore(state_machine: StateMachine, meta: bytes | None, queues: list[bytes], sessions: list[bytes]) -> None:
    """Fill an empty state machine from the rows of a checkpoint. `meta` is None if there is no checkpoint yet."""
    state = state_machine.state
    if meta is None:
        return

    fields = full_meta(msgpack.unpackb(meta))
    state.applied = fields["applied"]
    state.stamp_ms = fields["stamp_ms"]
    state.protocol = fields["protocol"]
    state.clock.offset_ms = fields["clock_offset_ms"]
    state.next_queue_id = fields["next_queue_id"]
    state.last_event = tuple(fields["last_event"])
    state.schedules.restore(fields["schedules"])
    state.references.shared = dict(fields["shares"])
    state.parent_ends = deque(ParentEnd(*end) for end in fields["parent_ends"])
    state.addresses = {node: Address(*address) for node, address in fields["addresses"]}
    state.disks = dict(fields["disks"])
    state.skipped = dict(fields["skipped"])
    if "access" in fields:  # The `access` field is stored only if the broker has users.
        state.access = AccessTable.unpack(fields["access"])
    if "audit" in fields:
        state.audit.restore(fields["audit"])

    for raw in sessions:
        row = full_session(msgpack.unpackb(raw, use_list=False))
        id, secret, client, last, answers, calls, cancelled, is_silent, user, rights = row
        session = Session(id, secret, client, last, user, rights)
        session.is_silent = is_silent
        session.answers.extend((sequence, Answer(*answer), crc) for sequence, answer, crc in answers)
        session.calls = {sequence: (Answer(*answer), queue, crc) for sequence, (answer, queue, crc) in calls}
        session.cancelled = {lease: list(ranges) for lease, ranges in cancelled}
        state.sessions[id] = session

    _restore_tables(state)
    state.pools.restore()
    state.pools.drains = {Drain(*drain_fields) for drain_fields in fields.get("drains", ())}
    state.values.restore(fields.get("values", 0))

    # Queues come last, because their leases refer to the sessions. Cells are a queue's additional rows, such as its
    # pending messages.
    with_cells = queues_with_cells(state.rows)
    for raw in queues:
        _restore_queue(state, unpack_row(raw), with_cells)


def _restore_queue(state: State, row: QueueRow, with_cells: set[int]) -> None:
    """Load a queue if it has leases, pending messages or data to delete. Other queues are loaded on first use.

    `with_cells` has the ids of the queues with additional rows, such as pending messages or job dependencies.
    """
    # Old releases did not store the counts of job outcomes. That does not matter if the queue has no outcomes.
    # It has none if `steps_after(0)`, which goes through all stored outcomes, yields nothing.
    is_counted = has_counts(row.outcomes) or next(Outcomes(row.id, state.rows).steps_after(0), None) is None
    # A queue with nothing going on stays on disk, and only a placeholder is kept in memory.
    if row.id not in with_cells and row.is_quiet() and is_counted:
        state.queues.add(IdleQueue(row))
        return

    state.queues.add(queue := queue_of(row, state.rows, state.clock))
    # The stored row had no job counts, so make the next checkpoint save the counts that `queue_of` has computed.
    if not is_counted:
        state.touched_queues.add(row.id)
    for fields in row.groups:
        _restore_leases(state, queue, GroupRow(*fields))
    queue.restore_cells()
    # If the queue has data that is no longer needed, register it so that the data is deleted.
    if queue.deleted or queue.dropped < queue.first_needed or queue.job_records.to_drop:
        state.unswept[row.id] = queue


def _restore_leases(state: State, queue: Queue, row: GroupRow) -> None:
    group = queue.groups[row.name]
    for fields in map(full_lease, row.leases):
        lease_id, session_id, pull, ends_ms, since_ms, spans, running, shared_by = fields
        lease = Lease(lease_id, queue.id, group, session_id, pull, [Span(*span) for span in spans], ends_ms, since_ms)
        lease.running = frozenset(running)
        lease.shared_by = shared_by
        group.leased += sum(span.end - span.first for span in lease.spans)
        state.add_lease(lease)

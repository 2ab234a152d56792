"""Transactions, which atomically change rows, acknowledge messages and publish new messages.

`transact` first runs every check that can refuse the command, without changing anything. The code after the checks must
not raise, because that would leave the transaction half applied. If it raises because of a bug, the node withdraws the
entry (`TurnContext.propose`).
"""

from collections import defaultdict
from typing import Final, NamedTuple

import msgpack

from ...common.errors import AlreadyExists, Conflict, InvalidArgument, LeaseLost, PenstockError
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.limits import INTEGER_MAX
from ...protocol.queue_options import QUEUE
from ...protocol.wire import unpack_payload
from ..state.sessions import Body
from ..state.state import State
from ..tables.table import Row, Table, size_of
from .admin import check_bound
from .complete import Additions, end_jobs, take_jobs
from .delivery import ack, make_not_held_error, require_lease
from .job_arrays import keep_batches_as_arrays
from .publish import Bodies, add_all, check

ABSENT: Final = 0  # If a transaction expects this version of a row, the row must not exist.
PRESENT: Final = -1  # If a transaction expects this version of a row, the row must exist, with any version.
INTEGER_BYTES: Final = 9  # The size in bytes of the largest integer when it is encoded with msgpack.


class Write(NamedTuple):
    """One row change in a transaction.

    `row` is the new row, or None to delete the row. `before` is the row that is currently stored, which may have
    expired.
    """

    table: Table
    key: str
    before: Row | None
    row: Row | None


def transact(state: State, entry: Entry, command: cmd.Transact) -> Body:
    """Apply a transaction.

    The reply contains the new version of all written rows, the results of `adds`, and the first offset of each batch.
    """
    bodies = unpack_payload(entry.payload)[0] if command.puts else []  # The values of `puts` come first.
    for expect in command.expects:
        _check_row_version(state, *expect)
    writes, sums = _plan_writes(state, entry, command, bodies)
    binds_rows_to_leases = any(put[4] is not None for put in command.puts)  # `put[4]` is `cmd.Put.lease`.
    if binds_rows_to_leases:
        _check_leases(state, entry, writes)
    _check_tables(writes)
    _check_queues(state, entry, command)

    try:
        return {"version": entry.index, "sums": sums, "offsets": _apply_transaction(state, entry, command, writes)}
    except PenstockError as error:
        # A PenstockError would count as an ordinary refusal, which must not change anything.
        raise RuntimeError(f"a transaction was refused when it was half done: {error}") from error


# -- checks ------------------------------------------------------------------------------------------------------------


def _check_row_version(state: State, name: str, key: str, version: int | None) -> tuple[Table, Row | None, Row | None]:
    """Look up a row and check its version, raising Conflict on a mismatch.

    `version` is an exact version, ABSENT, PRESENT, or None to skip the check. Returns the table, the stored row (which
    may have expired), and the live row (None if it has expired).
    """
    table = state.table(name)
    stored = table.get_stored(key)
    row = None if stored is None or stored.is_expired(state.stamp_ms) else stored
    actual_version = ABSENT if row is None else row.version
    if version is None or version == actual_version or (version == PRESENT and row is not None):
        return table, stored, row

    actual_text = "does not exist" if row is None else f"has version {actual_version}"
    expected_text = {ABSENT: "not to exist", PRESENT: "to exist"}.get(version, f"to have version {version}")
    raise Conflict(
        f"the row {key!r} of {name} {actual_text}, and was expected {expected_text}",
        "another client changed the row first: read it again, and retry",
        name, key, actual_version,
    )  # fmt: skip


def _plan_writes(
    state: State, entry: Entry, command: cmd.Transact, bodies: list[bytes]
) -> tuple[list[Write], list[int]]:
    """Compute a transaction's row changes and the results of its increments (`adds`), without applying them.

    Raises Conflict or InvalidArgument.
    """
    writes: list[Write] = []
    sums: list[int] = []
    for value, put in zip(bodies, (cmd.Put(*fields) for fields in command.puts), strict=False):
        table, stored, live_row = _check_row_version(state, put.table, put.key, put.version)
        ttl_ms = table.options.ttl_ms if put.ttl_ms is None else put.ttl_ms
        writes.append(Write(table, put.key, stored, _make_row(entry, value, live_row, ttl_ms, put.lease or 0)))

    for increment in (cmd.Add(*fields) for fields in command.adds):
        table, stored, live_row = _check_row_version(state, increment.table, increment.key, None)
        sums.append(_compute_sum(increment, live_row))
        # The final 0 means that the row is not bound to a lease.
        row = _make_row(entry, msgpack.packb(sums[-1]), live_row, table.options.ttl_ms, 0)
        if live_row is not None:
            # An increment keeps the expiry time and the lease of an existing row.
            row = row._replace(expires_ms=live_row.expires_ms, lease=live_row.lease)
        writes.append(Write(table, increment.key, stored, row))

    for removal in (cmd.Remove(*fields) for fields in command.removes):
        table, stored, _ = _check_row_version(state, *removal)
        writes.append(Write(table, removal.key, stored, None))
    return writes, sums


def _make_row(entry: Entry, value: bytes, old_row: Row | None, ttl_ms: int | None, lease: int) -> Row:
    created = entry.index if old_row is None else old_row.created
    return Row(value, entry.index, created, 0 if ttl_ms is None else entry.stamp_ms + ttl_ms, lease)


def _check_leases(state: State, entry: Entry, writes: list[Write]) -> None:
    """Check that the session holds each lease that a written row is bound to, and does not exceed BOUND_MAX."""
    new_count = 0
    for table, key, _, row in writes:
        if row is None or not row.lease:
            continue
        if (lease := state.leases.get(row.lease)) is not None and lease.shared_by is not None:
            raise InvalidArgument(f"lease {row.lease} is shared", "bind rows to a hold, or to a lease of one session")
        if state.lease_holder(row.lease) != entry.session:
            raise LeaseLost(
                f"lease {row.lease} has ended or is not yours", "a row can only belong to a lease that you have"
            )
        # Count the row only if it is not bound to this lease yet.
        new_count += (table.id, key) not in state.bound.get(row.lease, ())
    if new_count:
        check_bound(state, entry, new_count)


def _decode_integer(value: bytes) -> int | None:
    """Decode a row's value as an integer. Return None if a client has stored anything else."""
    try:
        number = msgpack.unpackb(value) if len(value) <= INTEGER_BYTES else None
    except ValueError:
        return None
    return number if type(number) is int else None


def _compute_sum(change: cmd.Add, old_row: Row | None) -> int:
    """Return a row's integer value plus `change.amount`. A missing row counts as 0.

    Raises Conflict if the sum is outside the bounds `change.low` and `change.high`. Raises InvalidArgument if the row
    holds no integer or the sum is too large to store.
    """
    name = f"{change.key!r} of {change.table}"
    number = 0 if old_row is None else _decode_integer(old_row.value)
    if number is None:
        raise InvalidArgument(f"the row {name} is no integer", "add works only on rows that hold an integer")
    total = number + change.amount
    version = 0 if old_row is None else old_row.version

    if change.low is not None and total < change.low:
        violation = f"below {change.low}"
    elif change.high is not None and total > change.high:
        violation = f"above {change.high}"
    elif not -INTEGER_MAX <= total <= INTEGER_MAX:
        raise InvalidArgument(f"the row {name} would be {total}", f"its sum may be {INTEGER_MAX} at most")
    else:
        return total
    raise Conflict(f"{name} is {number} and would be {total}, {violation}", "", change.table, change.key, version)


def _check_tables(writes: list[Write]) -> None:
    """Raise QueueFull if the writes would exceed a table's limits. Expired rows count until they are deleted."""
    growth: dict[str, tuple[Table, int, int]] = {}  # For each table name: (table, added rows, added bytes).
    for table, key, old_row, row in writes:
        if table.options.max_rows is None and table.options.max_bytes is None:
            continue
        _, count, size = growth.get(table.name, (table, 0, 0))
        # A write adds a row (+1), replaces one (0) or deletes one (-1).
        count += (row is not None) - (old_row is not None)
        size += (0 if row is None else size_of(key, row.value)) - (
            0 if old_row is None else size_of(key, old_row.value)
        )
        growth[table.name] = table, count, size
    for table, count, size in growth.values():
        table.check_room(count, size)


def _check_queues(state: State, entry: Entry, command: cmd.Transact) -> None:
    """Check that the transaction still holds the messages that it acks or completes, and that its new messages fit.

    Raises LeaseLost, QueueFull and other errors.
    """
    additions = Additions()
    # Collect the acked and completed ranges of each lease, and check that the lease holds all of them.
    settled: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
    for lease_id, ranges in command.acks:
        settled[lease_id] += ranges
    for lease_id, ranges, size in command.completes:
        settled[lease_id] += ranges
        additions.add_results(state, require_lease(state, entry, lease_id), ranges, size)
    for lease_id, all_ranges in settled.items():
        lease = require_lease(state, entry, lease_id)
        if lease.split(tuple(all_ranges)) is None:
            raise make_not_held_error(lease, tuple(all_ranges))

    # Check each new batch. Collect the kinds of jobs (task and resource needs), whose number per queue is limited.
    kinds: defaultdict[str, list[str | None]] = defaultdict(list)
    ids: set[tuple[str, str]] = set()
    for batch in command.sends:
        batch = cmd.AppendMessages(*batch)
        queue = state.queue(batch.queue)
        properties = batch.properties
        additions.add(queue.name, batch.count, batch.size)
        if properties is not None:
            check(state, queue, properties)
            for id in properties.get("ids", ()):
                if (queue.name, id) in ids:
                    raise AlreadyExists(
                        f"two messages for {queue.name} have the id {id!r}", "each id can be used only once"
                    )
                ids.add((queue.name, id))
        if queue.kind == QUEUE:
            kinds[queue.name] += batch.kinds if isinstance(batch.kinds, tuple) else [batch.kinds]

    # Check the totals for each queue.
    additions.check(state)
    user = state.user_in(entry.session)
    for name, queue_kinds in kinds.items():
        queue = state.queues[name]
        queue.groups[""].check_kinds(queue.next, tuple(queue_kinds), user, state.protocol)


# -- changes -----------------------------------------------------------------------------------------------------------


def _apply_transaction(state: State, entry: Entry, command: cmd.Transact, writes: list[Write]) -> list[int]:
    """Apply a checked transaction, and return the first offset of each published batch.

    Rows are written first, so that a row is deleted again if the same transaction ends the lease that it is bound to.
    """
    for write in writes:
        state.replace_row(*write)
    for lease_id, ranges in command.acks:
        ack(state, entry, cmd.Ack(lease_id, ranges))

    # The payload holds the values of `puts`, the results of `completes` and the bodies of `sends`, in that order.
    total = len(command.puts)
    total += sum([count for _, ranges, _ in command.completes for _, count in ranges])
    total += sum([batch[1] for batch in command.sends])  # `batch[1]` is the number of messages.
    bodies = Bodies(entry.index, len(command.puts), total)
    for lease_id, ranges, size in command.completes:
        jobs = take_jobs(state, entry, lease_id, ranges, bodies.start)
        end_jobs(state, entry, jobs, bodies, size, command.plain)
        bodies = bodies._replace(start=bodies.start + sum([count for _, count in ranges]))

    batches = [cmd.AppendMessages(*fields) for fields in command.sends]
    offsets = add_all(state, entry, batches, bodies)
    sent_count = total - bodies.start
    if sent_count > 1:
        keep_batches_as_arrays(state, entry, batches, offsets)
    return offsets


# -- row expiry ------------------------------------------------------------------------------------------------------


def expire_rows(state: State, entry: Entry, command: cmd.ExpireRows) -> Body:
    """Delete each of the listed rows if its TTL has passed."""
    table = state.tables_by_id.get(command.table_id)
    if table is not None and not table.deleted:
        for key in command.keys:
            row = table.get_stored(key)
            if row is not None and row.is_expired(state.stamp_ms):
                state.replace_row(table, key, row, None)
    return {}

"""Bugs in tables and transactions: each breaks a promise that the feature `accounts` checks."""

from penstock.broker.commands import transact
from penstock.broker.rows.cells import ROW
from penstock.broker.tables.table import ONCE
from penstock.common.errors import PenstockError
from penstock.protocol.wire import unpack_payload

from .planting import plant

COMMANDS = "penstock.broker.commands"
TABLES = "penstock.broker.tables"
STATE = "penstock.broker.state.state.State"
FEATURE = "accounts"


@plant(
    "a transaction changes its rows before it checks its messages", 34, f"{COMMANDS}.transact._check_queues", FEATURE
)
def _(right, state, entry, command):
    try:
        right(state, entry, command)
    except PenstockError:
        for write in transact._plan_writes(state, entry, command, unpack_payload(entry.payload)[0])[0]:
            state.replace_row(*write)
        raise


@plant("a transaction does not settle its messages", 34, f"{COMMANDS}.transact._apply_transaction", FEATURE)
def _(right, state, entry, command, writes):
    return right(state, entry, command._replace(acks=()), writes)


@plant("a sum goes below its bound", 34, f"{COMMANDS}.transact._compute_sum", FEATURE)
def _(right, change, before):
    return right(change._replace(low=None), before)


@plant("a checkpoint lacks a changed row", 22, "penstock.broker.rows.row_store.RowStore.take", FEATURE)
def _(right, store):
    changes = right(store)
    if (rows := [key for key in changes["cells"] if key.startswith(ROW)]) and len(rows) > 1:
        del changes["cells"][max(rows)]
    return changes


@plant("rows stay when their lease ends", 35, f"{STATE}._remove_bound_rows", FEATURE)
def _(right, state, lease_id):
    pass


@plant("leases without messages outlive their session", 35, f"{COMMANDS}.sessions._end_holds", FEATURE)
def _(right, state, session):
    session.holds.clear()


@plant("the leases of rows are not restored", 35, f"{STATE}.restore_bound", FEATURE)
def _(right, state):
    pass


@plant("each node counts the ttl of a row by its own clock", 35, f"{COMMANDS}.transact._plan_writes", FEATURE)
def _(right, state, entry, command, bodies):
    ahead_ms = id(state) >> 4 & 63
    return right(state, entry._replace(stamp_ms=entry.stamp_ms + ahead_ms), command, bodies)


@plant("a row is read after its time", 35, "penstock.broker.requests.table_reads.scan_rows", FEATURE)
def _(right, state, args, now_ms, payload, caller):
    return right(state, args, 0, payload, caller)


@plant(
    "what another client repeats is carried out again", 31, "penstock.broker.state.once.find_repeated_answer", FEATURE
)
def _(right, state, entry):
    if state.sessions[entry.session].last:  # as if only the first request of a session was looked for
        return None
    return right(state, entry)


@plant("a restart forgets the answers that were kept", 31, "penstock.broker.node.checkpoint._restore_tables", FEATURE)
def _(right, state):
    right(state)
    state.tables.pop(ONCE, None)


@plant("a watch does not notice that changes are forgotten", 36, f"{TABLES}.changes.RowChanges.floor", FEATURE)
def _(right, changes, table_id):
    return 0

"""Idempotent requests, which are executed only once even if another process repeats them.

A session recognizes a repeated request by its sequence number, but only while the session lives. If a client gives a
request an id (`once`), the reply is kept for a day as a row of the table `penstock.once`. When the same user repeats
the id, from any process, the broker returns the stored reply and does nothing else. If the arguments or the payload
differ from the first request, the reply says so (`differs`). A request for another tenant is refused. Refused requests
are not stored, because they changed nothing and may be tried again.
"""

from typing import Final
from zlib import crc32

import msgpack

from ...common.errors import InvalidArgument, shown
from ...peers.commands import CODES, AppendMessages
from ...peers.entry import Entry
from ...protocol.queue_options import Options
from ...protocol.version import KEEPING_PROTOCOL
from ..earlier_rows import Fields, full_answer
from ..tables.table import ONCE, Row, Table
from .sessions import Answer, Body
from .state import State
from .tenant_claims import check_key_tenants, list_tenants
from .traced_content import compute_content_checksum, may_be_traced

ANSWER_TTL_MS: Final = 86_400_000
CONTENT: Final = "content_checksum"  # A stored reply has this key if its messages had trace headers.
TENANTS: Final = "for_tenants"  # A stored reply has this key if its request published messages.


def find_repeated_answer(state: State, entry: Entry) -> Answer | None:
    """Return the stored reply for the request's idempotency key (`entry.once`), or None if the key is new.

    Raises InvalidArgument if the key was used for another type of request, or for another tenant.
    """
    if ONCE in state.queues:  # Releases without tables allowed a queue to have this name.
        raise InvalidArgument(
            f"the {state.queues[ONCE].kind} {ONCE} has the name of a table of the broker", "delete it"
        )

    stored = _read_stored(state, state.user_in(entry.session), entry.once)
    if stored is None:
        return None

    code, body, checksum = stored
    if code != CODES[type(entry.command)]:
        raise InvalidArgument(f"the id {entry.once!r} was used for another request", "give each request its own id")
    check_key_tenants(entry.once, body.pop(TENANTS, ()), entry.command)
    content_checksum = body.pop(CONTENT, None)
    if content_checksum is not None and isinstance(entry.command, AppendMessages):
        has_changed = content_checksum != compute_content_checksum(entry.command, entry.payload)
        changes = {"differs": True, "content_differs": True} if has_changed else {}
        return Answer("ok", body | {"repeated": True} | changes)

    # A reply that an older release stored has no checksum.
    differs = {"differs": True} if checksum not in (None, _checksum(entry)) else {}
    return Answer("ok", body | {"repeated": True} | differs)


def _checksum(entry: Entry) -> int:
    return crc32(entry.payload, crc32(msgpack.packb(entry.command)))


def find_answer_body(state: State, user: int, once: str, now_ms: int = 0) -> Body | None:
    """Return the body of the stored reply to a user's request with the idempotency key `once`, or None."""
    stored = _read_stored(state, user, once, now_ms)
    return None if stored is None else {key: value for key, value in stored[1].items() if key not in (CONTENT, TENANTS)}


def has_tenant_record(state: State, user: int, once: str) -> bool:
    """Return whether the stored reply for a user's idempotency key records the tenants of its request."""
    stored = _read_stored(state, user, once)
    return stored is not None and TENANTS in stored[1]


def find_first_ms(state: State, user: int, once: str) -> int:
    """Return the log time of the request whose reply is stored for a user's idempotency key, or 0."""
    row = state.tables[ONCE].find(f"{user}/{once}", state.stamp_ms)
    return 0 if row is None or row.expires_ms is None else row.expires_ms - ANSWER_TTL_MS


def _read_stored(state: State, user: int, once: str, now_ms: int = 0) -> Fields | None:
    """Return the stored (command code, reply body, checksum) for a user's idempotency key, or None."""
    table = state.tables.get(ONCE)
    row = None if table is None else table.find(f"{user}/{once}", max(now_ms, state.stamp_ms))
    return None if row is None else full_answer(msgpack.unpackb(row.value))


def check_answer(value: bytes) -> None:
    """Raise InvalidArgument unless `value` has the format of a stored reply to an idempotent request."""
    try:
        match msgpack.unpackb(value):
            case [int(), dict()] | [int(), dict(), int()]:
                return
    except ValueError:
        pass  # The error below explains what is expected.
    raise InvalidArgument(f"an answer is {shown(value)}", "use the output of penstock export unchanged")


def restore_answer(state: State, key: str, value: bytes, expires_ms: int) -> bool:
    """Store an imported reply to an idempotent request, unless `key` already has one. Return whether it was stored."""
    table = _ensure_table(state)
    old_row = table.get_stored(key)
    if old_row is not None and not old_row.is_expired(state.stamp_ms):
        return False
    state.replace_row(table, key, old_row, Row(value, state.applied, state.applied, expires_ms))
    return True


def _ensure_table(state: State) -> Table:
    return state.tables.get(ONCE) or state.new_table(ONCE, Options(ttl_ms=ANSWER_TTL_MS))


def keep_answer(state: State, entry: Entry, body: Body) -> None:
    """Store the reply to an idempotent request that has just been executed, so that a repeat gets the same reply."""
    table = _ensure_table(state)
    command = entry.command
    if (
        state.protocol >= KEEPING_PROTOCOL
        and isinstance(command, AppendMessages)
        and may_be_traced(command, entry.payload)
    ):
        body = body | {CONTENT: compute_content_checksum(command, entry.payload)}
    if state.protocol >= KEEPING_PROTOCOL and (tenants := list_tenants(command)):
        body = body | {TENANTS: tenants}
    value = msgpack.packb((CODES[type(command)], body, _checksum(entry)))
    row = Row(value, entry.index, entry.index, entry.stamp_ms + ANSWER_TTL_MS)
    key = f"{state.user_in(entry.session)}/{entry.once}"
    state.replace_row(table, key, table.get_stored(key), row)

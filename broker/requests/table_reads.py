"""Read requests for table rows. In a reply, `at` is the log index as of which the rows were read."""

from typing import Any, Final

from ...common.errors import TooLarge
from ...protocol.limits import ANSWER_BYTES
from ...protocol.wire import pack_payload
from ..state.access import Caller
from ..state.once import find_answer_body
from ..state.state import State
from ..tables.table import Row
from .payload_reader import PayloadReader, ReadResult
from .proposals import Args

# The most rows that one scan skips because they have expired but are not deleted yet. This takes about 40 ms.
EXPIRED_MAX: Final = 10_000


def get_rows(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Describe each requested (table, key) row, or give None if it is missing. The payload has the rows' values.

    Raises TooLarge if several values together exceed ANSWER_BYTES.
    """
    infos: list[list[Any] | None] = []
    values: list[bytes] = []
    size = 0
    for name, key in args["rows"]:
        row = state.table(name).find(key, now_ms)
        infos.append(None if row is None else _describe_row(state, row))
        if row is not None:
            values.append(row.value)
            size += len(row.value)
            if size > ANSWER_BYTES and len(values) > 1:
                raise TooLarge(f"these rows have more than {ANSWER_BYTES} bytes", "ask for fewer at once")
    return ReadResult({"rows": infos, "at": state.applied}, pack_payload(values))


def _describe_row(state: State, row: Row) -> list[Any]:
    """Return a row's [version, created, expires_ms]. The last item is None if the row does not expire."""
    return [row.version, row.created, state.clock.at(row.expires_ms) if row.expires_ms else None]


def scan_rows(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Return a page of a table's rows whose keys start with `prefix`, after the key `after`, without expired rows.

    The payload has the rows' values, unless `keys_only` is true.
    """
    table = state.table(args["table"])
    limit = args["limit"]
    # Read one row more than the limit, to find out whether there are more.
    rows = table.scan(args["prefix"], args["after"], args["reverse"], limit + 1)

    items: list[list[Any]] = []
    values: list[bytes] = []
    size = 0
    has_more = False
    expired_count = 0
    for key, row in rows:
        if row.is_expired(now_ms):
            expired_count += 1
            has_more = expired_count == EXPIRED_MAX
            if has_more:
                break
            continue
        size += len(row.value)
        has_more = len(items) == limit or (bool(items) and size > ANSWER_BYTES)
        if has_more:
            break
        items.append([key, *_describe_row(state, row)])
        values.append(row.value)

    body = {"items": items, "more": has_more, "at": state.applied}
    return ReadResult(body, None if args["keys_only"] else pack_payload(values))


def row_changes(
    state: State, args: dict[str, Any], now_ms: int, payload: PayloadReader, caller: Caller | None
) -> ReadResult | None:
    """Return the rows changed since log index `after`, with their current values, or None if there are none."""
    table = state.table(args["table"])
    after = args["after"]
    changes = state.row_changes
    # If the changes since `after` are no longer known, or the cursor is invalid, tell the client to start again.
    if not max(changes.floor(table.id), table.created) <= after <= state.applied:
        return ReadResult({"changes": [], "next": state.applied, "more": True, "reset": True}, pack_payload([]))

    items: list[list[Any]] = []  # Each item is [key, log index of the change, description or None if the row is gone].
    values: list[bytes] = []
    size = 0
    next_index = state.applied
    has_more = False
    changed = changes.after(table.id, after)
    state.work += len(changed)

    for key, index in changed:
        is_requested = key == args["key"] if "key" in args else key.startswith(args["prefix"])
        if not is_requested:
            continue
        # Keep the changes of one transaction together, because the client's cursor is a log index.
        if items and index != items[-1][1] and (len(items) >= args["limit"] or size > ANSWER_BYTES):
            next_index = items[-1][1]
            has_more = True
            break
        row = table.find(key, now_ms)
        items.append([key, index, None if row is None else _describe_row(state, row)])
        if row is not None:
            values.append(row.value)
            size += len(row.value)

    if not items:
        args["after"] = state.applied  # If this request has to wait, it will not scan these changes again.
        return None
    return ReadResult({"changes": items, "next": next_index, "more": has_more, "reset": False}, pack_payload(values))


def get_stored_answer(
    state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None
) -> ReadResult:
    """Return the stored reply to the caller's request with this idempotency key (`once`), or None if there is none."""
    return ReadResult({"answer": find_answer_body(state, 0 if caller is None else caller.user, args["once"])})

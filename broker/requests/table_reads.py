"""Requests that read the rows of tables. Each answer has `at`: the log entry as of which it is true."""

from __future__ import annotations

from typing import Any, Final

from ...peers.errors import TooLarge
from ...peers.limits import ANSWER_BYTES
from ...peers.wire import pack_payload
from ..state.access import Caller
from ..state.once import known_answer
from ..state.state import State
from ..tables.table import Row
from .payload_reader import PayloadReader, ReadResult
from .proposals import Args

EXPIRED_MAX: Final = (
    10_000  # rows that have expired, but are not deleted yet: one scan passes over no more, about 40 ms
)


def get_rows(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    found: list[list[Any] | None] = []
    values: list[bytes] = []
    size = 0
    for name, key in args["rows"]:
        row = state.table(name).find(key, now_ms)
        found.append(None if row is None else _info(state, row))
        if row is not None:
            values.append(row.value)
            size += len(row.value)
            if size > ANSWER_BYTES and len(values) > 1:
                raise TooLarge(f"these rows have more than {ANSWER_BYTES} bytes", "ask for fewer at once")
    return ReadResult({"rows": found, "at": state.applied}, pack_payload(values))


def _info(state: State, row: Row) -> list[Any]:
    """[version, created, expires_ms]; the last one is nil if the row does not expire."""
    return [row.version, row.created, state.clock.at(row.expires_ms) if row.expires_ms else None]


def scan_rows(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    table, limit = state.table(args["table"]), args["limit"]
    rows = table.scan(args["prefix"], args["after"], args["reverse"], limit + 1)
    items: list[list[Any]] = []
    values: list[bytes] = []
    size, more, expired = 0, False, 0
    for key, row in rows:
        if row.is_over(now_ms):
            expired += 1
            if more := expired == EXPIRED_MAX:
                break
            continue
        size += len(row.value)
        if more := len(items) == limit or (bool(items) and size > ANSWER_BYTES):
            break
        items.append([key, *_info(state, row)])
        values.append(row.value)
    body = {"items": items, "more": more, "at": state.applied}
    return ReadResult(body, None if args["keys_only"] else pack_payload(values))


def row_changes(
    state: State, args: dict[str, Any], now_ms: int, payload: PayloadReader, caller: Caller | None
) -> ReadResult | None:
    """The rows that have changed since the log entry `after`, each with its present value. None: there are none."""
    table, after, changes = state.table(args["table"]), args["after"], state.row_changes
    if not max(changes.floor(table.id), table.created) <= after <= state.applied:
        return ReadResult({"changes": [], "next": state.applied, "more": True, "reset": True}, pack_payload([]))
    items: list[list[Any]] = []
    values: list[bytes] = []
    size, next_index, more = 0, state.applied, False
    changed = changes.after(table.id, after)
    state.work += len(changed)
    for key, index in changed:
        if not (key == args["key"] if "key" in args else key.startswith(args["prefix"])):
            continue
        # Changes of one transaction stay together: the client goes on behind a log entry.
        if items and index != items[-1][1] and (len(items) >= args["limit"] or size > ANSWER_BYTES):
            next_index, more = items[-1][1], True
            break
        row = table.find(key, now_ms)
        items.append([key, index, None if row is None else _info(state, row)])
        if row is not None:
            values.append(row.value)
            size += len(row.value)
    if not items:
        args["after"] = state.applied  # these changes are not searched again
        return None
    return ReadResult({"changes": items, "next": next_index, "more": more, "reset": False}, pack_payload(values))


def answered(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """The answer that this user got to a request with `once`; nil if there was none, or it is forgotten."""
    return ReadResult({"answer": known_answer(state, 0 if caller is None else caller.user, args["once"])})

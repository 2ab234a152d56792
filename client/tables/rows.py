"""The row types, and the requests that read rows."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol, runtime_checkable

from ...common.errors import InvalidArgument, ProtocolError, Timeout, shown
from ...common.library_values import is_numpy_scalar, to_built_in
from ...protocol import values, wire
from ...protocol.limits import ROWS_MAX
from ...protocol.operations import KEY, NAME, PREFIX
from ..connection.base_connection import BaseConnection
from ..connection.steps import Deadline, Steps, Wait
from ..session.request import Request
from ..types.checks import check_count, check_list

BEHIND_MAX_S = 1.0  # how long a local read waits for a node whose data is older than what this client has already seen
BEHIND_PAUSE_S = 0.01


class Row(NamedTuple):
    """A row of a table.

    Attributes:
        key: The key of the row.
        value: The value of the row.
        version: The index of the log entry that last changed the row. It rises with each change.
        created: The index of the log entry that created the row.
        expires: When the row will be deleted, in seconds since 1970, or `None` if it has no `ttl`.
    """

    key: str
    value: Any
    version: int
    created: int
    expires: float | None


class PackedRow(NamedTuple):
    """A row whose value is not unpacked yet."""

    key: str
    data: bytes
    version: int
    created: int
    expires_ms: int | None

    def unpacked(self) -> Row:
        """Decode the value. Raises ProtocolError if a client in another language has written invalid bytes."""
        try:
            value = values.unpack(self.data)
        except ProtocolError as error:
            hint = "write this row again, packed with msgpack, or delete it"
            raise ProtocolError(f"the row {shown(self.key)} cannot be read: {error.message}", hint) from error
        expires = None if self.expires_ms is None else self.expires_ms / 1000
        return Row(self.key, value, self.version, self.created, expires)


def pack_row(value: Any) -> bytes:
    """Serialize the value of a row. A NumPy integer becomes an `int`, because the broker can add only to that."""
    return values.pack(int(value) if is_numpy_scalar(value, "iu") else value)


class Leased(Protocol):
    """An object with a lease to which rows can be bound: a hold, a lock or a received message."""

    @property
    def lease(self) -> int: ...


def lease_of(leased: Leased | None) -> int | None:
    """Return the lease id of a hold, lock or message, or None for None. Raises InvalidArgument."""
    if leased is None:
        return None
    if type(number := getattr(leased, "lease", None)) is not int:
        raise InvalidArgument(f"lease is {shown(leased)}", "give a hold, a lock or a received message")
    return number


@runtime_checkable
class Locked(Protocol):
    """The interface of a lock: its table, the key of its row, and that row's version."""

    table: str
    row: str
    token: int


def check_table(name: Any) -> str:
    """Return `name` if it is a valid table name, and raise InvalidArgument otherwise."""
    valid_name: str = NAME.pack(name, "table")
    return valid_name


def check_key(key: Any) -> str:
    """Return `key` if it is a valid row key, and raise InvalidArgument otherwise."""
    valid_key: str = KEY.pack(key, "key")
    return valid_key


def check_prefix(prefix: Any, name: str = "prefix") -> str:
    """Return `prefix` if it is a valid key prefix, which may be empty. Raise InvalidArgument otherwise."""
    valid_prefix: str = PREFIX.kind.pack(prefix, name)
    return valid_prefix


def read_rows(connection: BaseConnection, request: Request) -> Steps[Request]:
    """Send a request for rows, and repeat it until the reply is at least as new as what this client has seen.

    Only a local read from a lagging node needs repeating. Raises Timeout if the node does not catch up.
    """
    deadline = Deadline(BEHIND_MAX_S)
    while True:
        reply: Request = yield request
        # `connection.seen` is the highest log index that this client has read or written.
        applied = reply.body.get("applied", connection.seen)  # only replies to local reads have "applied"
        if applied >= connection.seen:
            # A read reports its log index as "at", and a request for changes reports it as "next".
            connection.saw(reply.body.get("at") or reply.body["next"])
            return reply
        if deadline.over:
            raise Timeout(
                f"this node has applied the log up to entry {applied}, and this client has seen entry "
                f"{connection.seen}",
                'try again, or read from the primary: consistency="primary"',
            )

        yield Wait(lambda: False, BEHIND_PAUSE_S)
        request = Request(request.op, request.args)


def rows_of(items: Iterable[Sequence[Any] | None], payload: bytes | None) -> Iterator[PackedRow | None]:
    """Yield the rows of a reply. Each item is [key, version, created, expires_ms], or None for a missing row."""
    bodies = iter(wire.unpack_payload(payload)[0] if payload else ())
    for item in items:
        yield None if item is None else PackedRow(item[0], next(bodies), *item[1:])


def get_rows(connection: BaseConnection, table: str, keys: Iterable[str]) -> Steps[list[Row | None]]:
    """Read these rows atomically, and return them, with None for each missing row."""
    names = [check_key(key) for key in check_list(keys, "keys", "strings")]
    if len(names) > ROWS_MAX:
        raise InvalidArgument(f"{len(names)} keys are more than {ROWS_MAX}", "ask for fewer at once, or use scan")
    if not names:
        return []

    reply = yield from read_rows(connection, Request("rows_get", {"rows": [[table, key] for key in names]}))
    # The reply omits the keys, which `rows_of` needs as the first field of each item.
    items = [None if row is None else (key, *row) for key, row in zip(names, reply.body["rows"], strict=True)]
    return [None if row is None else row.unpacked() for row in rows_of(items, reply.data)]


class Scan:
    """A cursor that reads a table page by page. `is_over` is true once there are no more rows."""

    def __init__(
        self, connection: BaseConnection, table: str, prefix: str, after: str, reverse: bool, limit: int | None
    ) -> None:
        reverse = to_built_in(reverse)
        if type(reverse) is not bool:
            raise InvalidArgument(f"reverse is {shown(reverse)}", "give True or False")
        self._remaining = None if limit is None else check_count(limit, "limit")
        self.is_over = self._remaining == 0
        self.log_index = 0  # the log index at which the latest page was read
        self._connection = connection
        self._args = {
            "table": table, "prefix": check_prefix(prefix), "after": check_prefix(after, "after"),
            "reverse": reverse,
        }  # fmt: skip

    def read_page(self) -> Steps[list[Row]]:
        """Return the next page of rows."""
        return [row.unpacked() for row in (yield from self.read_packed_page())]

    def read_packed_page(self) -> Steps[list[PackedRow]]:
        """Return the next page of rows without unpacking their values, and advance the cursor."""
        limit = ROWS_MAX if self._remaining is None else min(ROWS_MAX, self._remaining)
        reply = yield from read_rows(self._connection, Request("rows_scan", {**self._args, "limit": limit}))
        self.log_index = reply.body["at"]
        rows = [row for row in rows_of(reply.body["items"], reply.data) if row is not None]
        if rows:
            self._args["after"] = rows[-1].key
        if self._remaining is not None:
            self._remaining -= len(rows)
        self.is_over = not reply.body["more"] or self._remaining == 0
        return rows

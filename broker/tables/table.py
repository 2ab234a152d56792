"""A table, which holds versioned rows ordered by key.

The primary deletes a row some time after its TTL has passed (`find_overdue`). Until then the row is still stored, but
lookups that pass the current time treat it as deleted.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from ...common.errors import QueueFull
from ...protocol.queue_options import TABLE, Options, options_of
from ..rows.cells import ROW, ROW_EXPIRY
from ..rows.row_store import END, READ_MAX, RowKind, Rows, RowStore, fields_of

# The name of the table in which the broker stores the replies to requests with an idempotency key (`once`).
ONCE: Final = "penstock.once"
EXPIRED_MAX: Final = 200  # The most expired rows that one command deletes.


class Row(NamedTuple):
    """A table row. The field order is part of the disk format.

    `version` is the index of the log entry that last changed the row, and `created` of the entry that created it.
    """

    value: bytes
    version: int
    created: int
    expires_ms: int = 0  # The log time at which the row expires, or 0 for never.
    lease: int = 0  # The row is deleted when this lease ends. 0 means that it is not bound to a lease.

    def is_expired(self, now_ms: int) -> bool:
        """Return whether the row's TTL has passed."""
        return 0 < self.expires_ms <= now_ms


def size_of(key: str, value: bytes) -> int:
    """Return the size that a row counts for against `max_bytes`."""
    return len(key.encode()) + len(value)


ROWS: Final = RowKind(
    "cells", ROW, lambda raw: Row(*fields_of(raw)), due_prefix=ROW_EXPIRY, due_ms=lambda row: row.expires_ms or None,
    # Writing a table row costs twice as much as a small row, because with random keys each is on a different LMDB page.
    weight=2,
)  # fmt: skip


class Table:
    """A table of versioned rows.

    `rows` and `bytes` count all rows, including expired rows that have not been deleted yet. No row expires before
    `due_ms`. `created` is the index of the log entry that created or last cleared the table.
    """

    __slots__ = (
        "_rows",
        "bytes",
        "created",
        "created_ms",
        "deleted",
        "due_ms",
        "id",
        "name",
        "options",
        "rows",
        "user",
    )

    def __init__(self, id: int, name: str, options: Options, created: int, created_ms: int, store: RowStore) -> None:
        self.id = id
        self.name = name
        self.options = options
        self.created = created
        self.created_ms = created_ms
        self.user = 0  # The id of the user who created the table, or 0 if there were no users.
        self.deleted = False  # True if the table was deleted or cleared, and its rows are waiting to be removed.
        self.rows = 0
        self.bytes = 0
        self.due_ms = 0  # No row expires before this time. 0 means that the next expiry has not been looked up yet.
        self._rows = Rows(store, ROWS, id)

    # -- reading -----------------------------------------------------------------------------------------------------

    def find(self, key: str, now_ms: int) -> Row | None:
        """Return the row with this key, or None if it is missing or has expired."""
        row = self.get_stored(key)
        return None if row is None or row.is_expired(now_ms) else row

    def get_stored(self, key: str) -> Row | None:
        """Return the row with this key, even if it has expired. Clients must not see an expired row."""
        return self._rows.get(key.encode())

    def scan(
        self, prefix: str, after: str, is_reverse: bool = False, limit: int = READ_MAX
    ) -> Iterator[tuple[str, Row]]:
        """Yield the rows whose keys start with `prefix` and come after `after`, including expired rows.

        If `is_reverse` is true, the order is descending, so the keys are smaller than `after`. Pass "" as `after` to
        start at the beginning. `limit` is a hint for how many rows the caller will take.
        """
        start = prefix.encode()
        # Incrementing the last byte of the prefix gives the first key that no longer starts with it.
        end = start[:-1] + bytes([start[-1] + 1]) if start else END
        if after and is_reverse:
            end = min(end, after.encode())
        elif after:
            start = max(start, after.encode() + b"\0")  # This is the smallest key that is greater than `after`.
        return ((key.decode(), row) for key, row in self._rows.scan(start, end, is_reverse, limit))

    # -- changing ----------------------------------------------------------------------------------------------------

    def replace(self, key: str, old_row: Row | None, row: Row | None) -> None:
        """Write a row, or delete it if `row` is None.

        `old_row` must be what `get_stored` returns for this key. `old_row` and `row` must not both be None.
        """
        if old_row is not None:
            self.rows -= 1
            self.bytes -= size_of(key, old_row.value)
            if row is None:
                self._rows.remove(key.encode(), old_row)
        if row is not None:
            self._rows.put(key.encode(), row, old_row)
            self.rows += 1
            self.bytes += size_of(key, row.value)
            if row.expires_ms and row.expires_ms < self.due_ms:
                self.due_ms = row.expires_ms

    def check_room(self, rows: int, size: int) -> None:
        """Raise QueueFull if adding `rows` rows, of `size` bytes in total, would exceed a limit."""
        options = self.options
        if rows > 0 and options.max_rows is not None and self.rows + rows > options.max_rows:
            raise QueueFull(
                f"the table {self.name} is full: it has {self.rows} of at most {options.max_rows} rows",
                "delete rows, or raise max_rows",
            )
        if size > 0 and options.max_bytes is not None and self.bytes + size > options.max_bytes:
            raise QueueFull(
                f"the table {self.name} is full: it has {self.bytes} of at most {options.max_bytes} bytes",
                "delete rows, or raise max_bytes",
            )

    # -- rows that expire --------------------------------------------------------------------------------------------

    def find_overdue(self, now_ms: int) -> tuple[str, ...]:
        """Return the keys of up to EXPIRED_MAX expired rows. If there are none, set `due_ms` to the next expiry."""
        keys, next_ms = self._rows.find_overdue(now_ms, EXPIRED_MAX)
        if not keys:
            self.due_ms = next_ms
        return tuple([key.decode() for key in keys])

    # -- a deleted table ---------------------------------------------------------------------------------------------

    def sweep(self, count_max: int) -> bool:
        """Remove up to `count_max` rows of a deleted table, and return whether any remain."""
        count = min(count_max, self.rows)
        self._rows.sweep(count)
        self.rows -= count
        return self.rows > 0

    # -- the checkpoint ----------------------------------------------------------------------------------------------

    def pack(self) -> list[Any]:
        """Return the table's own fields for a checkpoint. Their order is part of the disk format."""
        options = options_of(self.options, TABLE)
        return [
            self.id,
            self.name,
            options,
            self.created,
            self.created_ms,
            self.deleted,
            self.rows,
            self.bytes,
            self.user,
        ]

    @classmethod
    def unpack(cls, raw: bytes, store: RowStore) -> Table:
        id, name, options, created, created_ms, deleted, rows, size, user = fields_of(raw)
        table = cls(id, name, Options(**options), created, created_ms, store)
        table.deleted = deleted
        table.rows = rows
        table.bytes = size
        table.user = user
        return table

    def all_rows(self) -> list[tuple[str, Row]]:
        """Return all rows, for computing a digest of the state."""
        return [] if self.deleted else list(self.scan("", ""))

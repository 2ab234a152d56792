"""Deduplication ids: a queue refuses a message whose id was used before, for `unique_ms` and until its job has
ended.

An id is part of the key of a row, and LMDB takes keys of at most 511 bytes. So `_key` replaces a longer id by its hash:
producers may use any text of 200 characters.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from typing import Final, NamedTuple

from ..rows.cells import ID_RECHECK, MESSAGE_ID
from ..rows.row_store import RowKind, Rows, RowStore, fields_of

SWEPT_MAX = 500  # ids of a deleted queue that one command removes
SHORT_BYTES = 498  # of an id in a key: 13 of the 511 bytes are the kind of the row, the queue and a time


def _key(id: str) -> bytes:
    """The id itself, or its hash if a key has no room for it."""
    packed = id.encode()
    return packed if len(packed) <= SHORT_BYTES else b"sha256:" + sha256(packed).hexdigest().encode()


class KnownId(NamedTuple):
    """The message at `offset` has the id. The id is refused until `until_ms`; at `recheck_ms` the primary looks whether
    it can be forgotten."""

    offset: int
    until_ms: int
    recheck_ms: int


IDS: Final = RowKind(
    "cells", MESSAGE_ID, lambda raw: KnownId(*fields_of(raw)), weight=2, due_prefix=ID_RECHECK,
    due_ms=lambda known_id: known_id.recheck_ms,
)  # fmt: skip


class MessageIds:
    """The ids of one queue."""

    __slots__ = ("_ids", "count")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self._ids = Rows(store, IDS, queue_id)
        self.count = 0

    def find(self, id: str) -> KnownId | None:
        """The message that has an id."""
        return self._ids.get(_key(id)) if self.count else None

    def all(self) -> Iterator[tuple[str, KnownId]]:
        """All ids; hashes in place of long ones."""
        return ((key.decode(), known_id) for key, known_id in self._ids.scan())

    def put(self, id: str, known_id: KnownId) -> None:
        """Register an id. An older message may have had it."""
        key = _key(id)
        before = self._ids.get(key) if self.count else None
        self.count += before is None
        self._ids.put(key, known_id, before)

    def remove(self, id: str) -> None:
        """Forget an id."""
        key = _key(id)
        before = self._ids.get(key) if self.count else None
        if before is not None:
            self.count -= 1
            self._ids.remove(key, before)

    def overdue(self, now_ms: int, limit: int) -> list[str]:
        """Up to `limit` ids whose `recheck_ms` has come; hashes in place of long ones."""
        return [key.decode() for key in self._ids.overdue(now_ms, limit)[0]] if self.count else []

    def next_recheck_ms(self) -> int:
        """When the next `recheck_ms` comes, as long as none has come."""
        return self._ids.overdue(0, 0)[1]

    def sweep(self) -> None:
        """Remove up to SWEPT_MAX ids of a deleted queue."""
        count = min(SWEPT_MAX, self.count)
        self._ids.sweep(count)
        self.count -= count

"""Deduplication ids. A queue refuses a message with a known id for `unique_ms`, and until the earlier job has finished.

An id is part of a row's key, and LMDB keys are limited to 511 bytes. Producers may use any string of up to 200
characters, so `_key` replaces an id that is too long with its hash.
"""

from collections.abc import Iterator
from hashlib import sha256
from typing import Final, NamedTuple

import msgpack

from ..rows.cells import ID_RECHECK, MESSAGE_ID
from ..rows.row_store import RowKind, Rows, RowStore, fields_of

SWEPT_MAX = 500  # The most deduplication ids of a deleted queue that one command removes.
# The longest deduplication id that fits into an LMDB key. 13 of the key's 511 bytes hold the row type, the queue id and
# a timestamp.
SHORT_BYTES = 498


def _key(id: str) -> bytes:
    """Return a deduplication id as bytes, or its hash if the id is too long for an LMDB key."""
    packed = id.encode()
    return packed if len(packed) <= SHORT_BYTES else b"sha256:" + sha256(packed).hexdigest().encode()


class KnownId(NamedTuple):
    """A deduplication id that belongs to the message at `offset`.

    The id is refused until `until_ms`. At `recheck_ms`, the primary checks whether it can be forgotten. `tenant`
    is the message's tenant, or "" if it has none. It is None for an id from before `KEEPING_PROTOCOL`.
    """

    offset: int
    until_ms: int
    recheck_ms: int
    tenant: str | None = None

    def pack(self) -> bytes:
        packed: bytes = msgpack.packb(self[:3] if self.tenant is None else self)
        return packed


IDS: Final = RowKind(
    "cells", MESSAGE_ID, lambda raw: KnownId(*fields_of(raw)), KnownId.pack, weight=2, due_prefix=ID_RECHECK,
    due_ms=lambda known_id: known_id.recheck_ms,
)  # fmt: skip


class MessageIds:
    """The deduplication ids of one queue."""

    __slots__ = ("_ids", "count")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self._ids = Rows(store, IDS, queue_id)
        self.count = 0

    def find(self, id: str) -> KnownId | None:
        """Return the offset and expiry time stored for a deduplication id, or None if the id is unknown."""
        return self._ids.get(_key(id)) if self.count else None

    def all(self) -> Iterator[tuple[str, KnownId]]:
        """Yield each deduplication id with its offset and expiry time. Long ids appear as hashes."""
        return ((key.decode(), known_id) for key, known_id in self._ids.scan())

    def put(self, id: str, known_id: KnownId) -> None:
        """Store a deduplication id, replacing any older message's entry for the same id."""
        key = _key(id)
        old_entry = self._ids.get(key) if self.count else None
        self.count += old_entry is None
        self._ids.put(key, known_id, old_entry)

    def remove(self, id: str) -> None:
        """Forget a deduplication id."""
        key = _key(id)
        old_entry = self._ids.get(key) if self.count else None
        if old_entry is not None:
            self.count -= 1
            self._ids.remove(key, old_entry)

    def overdue(self, now_ms: int, limit: int) -> list[str]:
        """Return up to `limit` deduplication ids that may have expired (`recheck_ms` has passed).

        Long ids appear as hashes.
        """
        return [key.decode() for key in self._ids.find_overdue(now_ms, limit)[0]] if self.count else []

    def next_recheck_ms(self) -> int:
        """Return the earliest time at which a deduplication id may expire.

        The result is valid only if no id is overdue.
        """
        return self._ids.find_overdue(0, 0)[1]

    def sweep(self) -> None:
        """Remove up to SWEPT_MAX deduplication ids of a deleted queue."""
        count = min(SWEPT_MAX, self.count)
        self._ids.sweep(count)
        self.count -= count

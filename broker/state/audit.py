"""The audit log: the records of who has changed what. See `peers/users/audit.py` for what a record looks like.

Commands add records while they are applied, so a change and its record are one, and all nodes have the same records.
Old ones are deleted when new ones come: by constants, not by settings, because nodes with different settings would get
different states.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from ...peers.users.audit import CONNECT, NONE_BEFORE, Act, hash_of, line_of
from ..rows.cells import AUDIT
from ..rows.row_store import RowKind, Rows, RowStore, fields_of, number

KEPT_MS, KEPT_BYTES = 90 * 86_400_000, 1 << 30
DROPPED_MAX = 4  # records that a new one replaces: if the time of many is over at once, the next ones go on
ORIGINS_MAX = 5_000  # keys and addresses that are remembered


class Record(NamedTuple):
    """`stamp_ms`: log time."""

    stamp_ms: int
    line: str


RECORDS: Final = RowKind("cells", AUDIT, lambda raw: Record(*fields_of(raw)))


class AuditLog:
    """Records are numbered from 1 on; `first` is the oldest that is kept, and `next` the number of the next one.
    `newest`: the hash of the newest record, which log entry `index` has added."""

    def __init__(self, store: RowStore) -> None:
        self.first = self.next = 1
        self.bytes = 0
        self.newest = NONE_BEFORE
        self.index = 0
        self._records = Rows(store, RECORDS)
        self._origins: dict[tuple[Any, ...], None] = {}  # from where each key has connected, in this order

    # -- writing ------------------------------------------------------------------------------------------------------

    def add(self, act: Act, index: int, stamp_ms: int, time_ms: int) -> None:
        """`time_ms`: what the wall clock shows."""
        line = line_of(self.next, time_ms, act, index, self.newest)
        self._records.put(number(self.next), Record(stamp_ms, line))
        self.next += 1
        self.bytes += len(line)
        self.newest, self.index = hash_of(line), index
        if act.op == CONNECT:
            self._origins[_origin(act)] = None
            if len(self._origins) > ORIGINS_MAX:
                del self._origins[next(iter(self._origins))]
        for _ in range(DROPPED_MAX):
            oldest = self._at(self.first)
            if self.bytes <= KEPT_BYTES and stamp_ms - oldest.stamp_ms < KEPT_MS:
                return
            self.bytes -= len(oldest.line)
            self._records.remove(number(self.first), oldest)
            self.first += 1

    # -- reading ------------------------------------------------------------------------------------------------------

    def is_new_origin(self, act: Act) -> bool:
        """Whether the key has not connected from this address before."""
        return _origin(act) not in self._origins

    def lines(self, first: int) -> Iterator[str]:
        """The records from this number on."""
        for at in range(max(first, self.first), self.next):
            yield self._at(at).line

    def first_since(self, stamp_ms: int) -> int:
        """The number of the first record that was made at this log time or later; `next`, if there is none."""
        low, high = self.first, self.next
        while low < high:
            middle = (low + high) // 2
            if self._at(middle).stamp_ms < stamp_ms:
                low = middle + 1
            else:
                high = middle
        return low

    def _at(self, at: int) -> Record:
        found = self._records.get(number(at))
        assert found is not None, at
        return found

    # -- disk ---------------------------------------------------------------------------------------------------------

    def pack(self) -> list[Any]:
        """All but the records, for a checkpoint and a digest."""
        return [self.first, self.next, self.bytes, self.newest, self.index, [*self._origins]]

    def restore(self, fields: list[Any]) -> None:
        """The inverse of `pack`."""
        self.first, self.next, self.bytes, self.newest, self.index, origins = fields
        self._origins = dict.fromkeys(map(tuple, origins))


def _origin(act: Act) -> tuple[Any, ...]:
    return act.user, act.kind, act.key, act.address, act.fingerprint if act.key else ""  # each login has a new key

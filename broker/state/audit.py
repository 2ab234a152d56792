"""The audit log, which records who changed what. `protocol/users/audit.py` defines the record format.

Commands add their records while they are applied, so a change and its record are atomic, and all nodes have the same
records. Old records are deleted as new ones arrive. The retention limits are constants, because nodes with different
settings would end up with different states.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from ...protocol.users.audit import CONNECT, INITIAL_HASH, Act, format_line, hash_of
from ..rows.cells import AUDIT
from ..rows.row_store import RowKind, Rows, RowStore, fields_of, number

RETENTION_MS = 90 * 86_400_000
RETENTION_BYTES = 1 << 30
DROPPED_MAX = 4  # The most old records deleted per new record. Later records delete any that remain.
# The most combinations of key and client address that are remembered, so that only the first connection of each is
# audited.
ORIGINS_MAX = 5_000


class Record(NamedTuple):
    """A stored audit record. `stamp_ms` is its log time, and `line` is its content."""

    stamp_ms: int
    line: str


RECORDS: Final = RowKind("cells", AUDIT, lambda raw: Record(*fields_of(raw)))


class AuditLog:
    """The stored audit records, which are numbered from 1.

    `first` is the number of the oldest record that is kept, and `next` is the number of the next record. `newest` is
    the hash of the newest record, and `index` is the log entry that added it.
    """

    def __init__(self, store: RowStore) -> None:
        self.first = self.next = 1
        self.bytes = 0
        self.newest = INITIAL_HASH
        self.index = 0
        self._records = Rows(store, RECORDS)
        # The (key, address) combinations that have connected, oldest first.
        self._origins: dict[tuple[Any, ...], None] = {}

    # -- writing ------------------------------------------------------------------------------------------------------

    def add(self, act: Act, index: int, stamp_ms: int, time_ms: int) -> None:
        """Append a record for log entry `index`, and delete a few old records that exceed the retention limits.

        `act` says who did what. `stamp_ms` is the log time, and `time_ms` is the wall-clock time.
        """
        line = format_line(self.next, time_ms, act, index, self.newest)
        self._records.put(number(self.next), Record(stamp_ms, line))
        self.next += 1
        self.bytes += len(line)
        self.newest = hash_of(line)
        self.index = index

        # Remember the key and address of a connection for `is_new_origin`. If there are too many, forget the oldest.
        if act.op == CONNECT:
            self._origins[_origin(act)] = None
            if len(self._origins) > ORIGINS_MAX:
                del self._origins[next(iter(self._origins))]

        for _ in range(DROPPED_MAX):
            oldest = self._get_record(self.first)
            if self.bytes <= RETENTION_BYTES and stamp_ms - oldest.stamp_ms < RETENTION_MS:
                return
            self.bytes -= len(oldest.line)
            self._records.remove(number(self.first), oldest)
            self.first += 1

    # -- reading ------------------------------------------------------------------------------------------------------

    def is_new_origin(self, act: Act) -> bool:
        """Return whether this key has never connected from this address before."""
        return _origin(act) not in self._origins

    def lines(self, first: int) -> Iterator[str]:
        """Yield the records from number `first` on."""
        for record_number in range(max(first, self.first), self.next):
            yield self._get_record(record_number).line

    def first_since(self, stamp_ms: int) -> int:
        """Return the number of the first record made at or after this log time, or `next` if there is none."""
        low = self.first
        high = self.next
        while low < high:
            middle = (low + high) // 2
            if self._get_record(middle).stamp_ms < stamp_ms:
                low = middle + 1
            else:
                high = middle
        return low

    def _get_record(self, record_number: int) -> Record:
        record = self._records.get(number(record_number))
        assert record is not None, record_number
        return record

    # -- disk ---------------------------------------------------------------------------------------------------------

    def pack(self) -> list[Any]:
        """Return all fields except the records, for a checkpoint or a digest."""
        return [self.first, self.next, self.bytes, self.newest, self.index, [*self._origins]]

    def restore(self, fields: list[Any]) -> None:
        """Load the fields that `pack` returned."""
        self.first, self.next, self.bytes, self.newest, self.index, origins = fields
        self._origins = dict.fromkeys(map(tuple, origins))


def _origin(act: Act) -> tuple[Any, ...]:
    # Every login has a new key, so ignore its fingerprint, or each login would look new. Named tokens keep theirs.
    return act.user, act.kind, act.key, act.address, act.fingerprint if act.key else ""

"""The large values that jobs name (`protocol/large_values.py`), and who needs each of them.

A value consists of parts, and each part stays in the log entry that has added it. A log entry that names a value
*holds* it for as long as the entry itself is needed. So dead letters, moved jobs, outcomes and schedules keep their
values without knowing about them. Before an entry names a value, its writer *claims* it, for a session or for a job.
The primary deletes the values that have neither a holder nor a claim (`broker/node/value_scan.py`).
"""

from collections.abc import Collection, Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from ..rows.cells import HELD_VALUES, UNHELD_VALUE, VALUE, VALUE_PART, read_cells
from ..rows.row_store import END, RowKind, Rows, RowStore, fields_of, number
from .entry_references import EntryReferences

FREED_MAX: Final = 32  # The most parts that one command deletes.
# A session that has timed out keeps its claims for this long, because its client repeats requests in a new session.
LINGER_MS: Final = 600_000


class Value(NamedTuple):
    """A large value. It is complete if `stored` equals `size`. Checkpoints store the fields by position."""

    size: int
    stored: int = 0
    holders: int = 0  # The number of log entries that hold the value.
    is_code: bool = False  # A finished job keeps its code whatever the size, unlike its arguments.
    sessions: tuple[int, ...] = ()  # The sessions that claim the value. Some may have ended.
    job: tuple[int, int, int] | None = None  # The (queue id, offset, lease) of the attempt that claims the value.
    queues: tuple[str, ...] = ()  # Unused, but stored rows have this field.


class Held(NamedTuple):
    """The values that one log entry holds. `has_data` is true unless all of them are code."""

    ids: tuple[str, ...]
    has_data: bool


NO_VALUES: Final = Held((), False)
VALUES: Final = RowKind("cells", VALUE, lambda raw: Value(*fields_of(raw)))
HOLDS: Final = RowKind("cells", HELD_VALUES, lambda raw: Held(*fields_of(raw)))
# A part is heavy, because the checkpoint that removes its row also deletes a large log entry.
PARTS: Final[RowKind[int]] = RowKind("cells", VALUE_PART, fields_of, weight=8)


class Values:
    """All large values of a broker. `count` is their number, and `unheld` has the ids of those without a holder."""

    def __init__(self, store: RowStore, references: EntryReferences) -> None:
        self.count = 0
        self.unheld: dict[str, None] = {}
        # The following attributes are not replicated. `to_check` has the unheld values that may have just lost their
        # last claim. `expired` has the times at which sessions have timed out. If `deleted` is a list, it collects the
        # ids of deleted values.
        self.to_check: dict[str, None] = {}
        self.expired: dict[int, int] = {}
        self.deleted: list[str] | None = None
        self._store = store
        self._references = references
        self._values = Rows(store, VALUES)
        self._holds = Rows(store, HOLDS)
        self._parts = Rows(store, PARTS)  # The log index of each part, by the value's id and the part's end.

    def get(self, id: str) -> Value | None:
        return self._values.get(id.encode()) if self.count else None

    def all(self) -> Iterator[tuple[str, Value]]:
        return ((key.decode(), value) for key, value in self._values.scan())

    def get_held(self, entry_index: int) -> Held:
        """Return the values that a log entry holds."""
        return (self.count and self._holds.get(number(entry_index))) or NO_VALUES

    def measure_unheld(self, ids: tuple[str, ...]) -> int:
        """Return the size of the values among these that no log entry holds yet."""
        return sum([value.size for value in map(self.get, ids) if value is not None and not value.holders])

    def parts_after(self, id: str, position: int) -> Iterator[tuple[int, int]]:
        """Yield the end and the log index of each part of a value that ends after `position`, in order."""
        prefix = id.encode()
        for key, entry_index in self._parts.scan(prefix + number(position + 1), prefix + END, limit=2):
            yield int.from_bytes(key[-8:], "big"), entry_index

    def record_expired(self, session: int, now_ms: int) -> None:
        """Record that a session has timed out, and forget the sessions that did so more than LINGER_MS ago."""
        while self.expired and self.expired[oldest := next(iter(self.expired))] + LINGER_MS <= now_ms:
            del self.expired[oldest]
        self.expired[session] = now_ms

    # -- changes -----------------------------------------------------------------------------------------------------

    def put(self, id: str, value: Value, old_value: Value | None) -> None:
        """Add or change a value, and keep `unheld` up to date. `old_value` must be what `get` returns."""
        self._values.put(id.encode(), value, old_value)
        self.count += old_value is None
        if value.holders:
            self._leave_unheld(id)
            return

        # No log entry holds the value, so the primary must check whether it can be deleted.
        self.to_check[id] = None
        if id not in self.unheld:
            self.unheld[id] = None
            self._store.write("cells", UNHELD_VALUE + id.encode(), b"")

    def _leave_unheld(self, id: str) -> None:
        if id in self.unheld:
            del self.unheld[id]
            self.to_check.pop(id, None)
            self._store.write("cells", UNHELD_VALUE + id.encode(), None)

    def add_part(self, id: str, end: int, entry_index: int) -> None:
        """Record that the entry that is being applied has the part of a value that ends at `end`."""
        self._parts.put(id.encode() + number(end), entry_index)
        self._references.add(entry_index, entry_index)

    def hold(self, entry_index: int, ids: tuple[str, ...]) -> None:
        """Make a log entry hold these values, which must exist."""
        has_data = False
        for id in ids:
            value = self.get(id)
            assert value is not None, id
            self.put(id, value._replace(holders=value.holders + 1, job=None), value)
            has_data |= not value.is_code
        self._holds.put(number(entry_index), Held(ids, has_data))

    def release_dropped(self) -> None:
        """Release the values of the log entries that have just lost their last reference."""
        dropped = self._references.dropped
        self._references.dropped = []
        if self.count:
            for entry_index in dropped:
                if (held_values := self._holds.get(key := number(entry_index))) is not None:
                    self._holds.remove(key, held_values)
                    for id in held_values.ids:
                        value = self.get(id)
                        assert value is not None, id
                        self.put(id, value._replace(holders=value.holders - 1), value)

    def free(self, id: str, value: Value) -> None:
        """Delete the last few parts of a value that has no holder, and the value itself once it has no parts."""
        bytes_left = self._drop_parts(id, FREED_MAX)
        if bytes_left:
            self.put(id, Value(value.size, bytes_left), value)
            return

        self._values.remove(id.encode(), value)
        self.count -= 1
        self._leave_unheld(id)
        if self.deleted is not None:
            self.deleted.append(id)

    def discard(self, entry_indexes: Collection[int]) -> None:
        """Empty the values that have a part in these damaged log entries. A client can store them again."""
        damaged = {key[:-8].decode(): None for key, index in self._parts.scan() if index in entry_indexes}
        for id in damaged:
            value = self.get(id)
            assert value is not None, id
            self.put(id, value._replace(stored=self._drop_parts(id, None)), value)

    def _drop_parts(self, id: str, count_max: int | None) -> int:
        """Delete the last `count_max` parts of a value, or all of them, and return how many bytes are left."""
        prefix = id.encode()
        parts = [*islice(self._parts.scan(prefix, prefix + END, is_reverse=True), count_max and count_max + 1)]
        for key, entry_index in parts[:count_max]:
            self._parts.remove(key, entry_index)
            self._references.drop(entry_index)
        return int.from_bytes(parts[-1][0][-8:], "big") if count_max and len(parts) > count_max else 0

    # -- checkpoints -------------------------------------------------------------------------------------------------

    def restore(self, count: int) -> None:
        """Load what is kept in memory from the last checkpoint."""
        self.count = count
        self.unheld = {key.decode(): None for key, _ in read_cells(self._store, UNHELD_VALUE)}

    def pack(self) -> list[Any]:
        """Return all rows, for computing a digest of the state."""
        return [sorted(self.unheld), *([*rows.scan()] for rows in (self._values, self._holds, self._parts))]

"""Cells, which are the small rows of a checkpoint. The first byte of a cell's key gives its type.

Collections that change a little with each command, such as job dependencies, are stored as many cells, so that a
checkpoint writes only what has changed.
"""

import struct
from collections.abc import Callable, Iterator
from typing import Any

import msgpack

from .row_store import END, READ_MAX, Changes, RowStore, fields_of

Key = tuple[int, ...]

# The first byte of each type of key in the LMDB table `cells`. Each comment says what the row is and what follows in
# its key.
MESSAGE_ID = b"i"  # A deduplication id. The key continues with the queue id and the deduplication id.
# When a deduplication id may be forgotten. The key continues with the queue id, that time and the deduplication id.
ID_RECHECK = b"l"
# A chunk of a group's pending messages. The key continues with the queue id, the group id and the chunk number.
PENDING = b"h"
# A batch of jobs that waits for other jobs. The key continues with the queue id and the batch's first offset.
WAITING_BATCH = b"w"
# The job kinds (task and resource needs) of a block of messages. The key continues with the queue id and the block
# number.
JOB_KINDS = b"t"
# A range of jobs that a batch waits for. The key continues with the queue id, the range and the waiting batch.
AWAITED = b"a"
# The submitters of a range of messages. The key continues with the queue id and the range's first offset.
SUBMITTERS = b"s"
SIZES = b"z"  # The sizes of an extent's messages. The key continues with the queue id and the first offset.
ARRAY = b"A"  # A job array. The key continues with the queue id and the array's id.
ARRAY_END = b"E"  # When a job array finished. The key continues with the queue id, that time and the array's id.
ARRAY_MEMBERS = b"M"  # The arrays of a range of jobs. The key continues with the queue id and the first offset.
POOL = b"P"  # A period in the history of pools. The key continues with the log index at which it began.
AUDIT = b"r"  # An audit record. The key continues with the record's number.
VALUE = b"V"  # A large value. The key continues with its id.
VALUE_PART = b"p"  # The log index of a part of a large value. The key continues with the value's id and the part's end.
UNHELD_VALUE = b"U"  # A large value that no log entry holds. The key continues with its id.
HELD_VALUES = b"v"  # The large values that a log entry holds. The key continues with the log index.

TABLE = b"T"  # A table's name, options and counts. The key continues with the table id.
ROW = b"R"  # A row of a table. The key continues with the table id and the row's key.
ROW_EXPIRY = b"x"  # When a table row expires. The key continues with the table id, that time and the row's key.
HOLD = b"H"  # A hold (a lease without messages). The key continues with the hold's id.
# A row or queue that is deleted when a lease ends. The key continues with the lease id, then either the table id and
# the row's key, or the queue id.
BOUND = b"B"


def read_cells(store: RowStore, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield (rest of the key, value) for the rows of the LMDB table `cells` whose keys start with `prefix`.

    The rows come in key order.
    """
    return ((key[len(prefix) :], value) for key, value in store.read("cells", prefix, prefix + END, limit=READ_MAX))


class PersistentMap[Value]:
    """A dictionary that is kept entirely in memory, and stored in checkpoints with one row per value.

    Each key is a tuple of `numbers` integers. `make` builds a value from its stored fields, and `fields` does the
    reverse.
    """

    __slots__ = ("_changed", "_fields", "_make", "_packing", "_prefix", "_store", "values")

    def __init__(
        self, store: RowStore, prefix: bytes, numbers: int, make: Callable[[Any], Value], fields: Any = None
    ) -> None:
        # The dictionary's items. Read them directly, but change them only through `put` and `pop`.
        self.values: dict[Key, Value] = {}
        self._store = store
        self._prefix = prefix
        self._make = make
        self._fields = fields or (lambda value: value)
        self._packing = struct.Struct(f">{numbers}Q")  # Encodes a key as the rest of its row's key after `prefix`.
        self._changed: set[Key] = set()  # The keys that the next checkpoint must write or delete.

    def put(self, key: Key, value: Value) -> None:
        self.values[key] = value
        self._mark_changed(key)

    def pop(self, key: Key) -> Value | None:
        """Remove and return a value, or return None if the key is missing."""
        value = self.values.pop(key, None)
        if value is not None:
            self._mark_changed(key)
        return value

    def clear(self) -> None:
        for key in self.values:
            self._mark_changed(key)
        self.values.clear()

    def _mark_changed(self, key: Key) -> None:
        if key not in self._changed:
            self._changed.add(key)
            self._store.mark_changed(self)

    def save(self, changes: Changes) -> None:
        """Add the changed values to a checkpoint's `changes`."""
        for key in self._changed:
            packed = msgpack.packb(self._fields(self.values[key])) if key in self.values else None
            changes["cells"][self._prefix + self._packing.pack(*key)] = packed
        self._changed = set()

    def restore(self) -> None:
        """Load the values from the last checkpoint into this empty dictionary."""
        for key, raw in read_cells(self._store, self._prefix):
            self.values[self._packing.unpack(key)] = self._make(fields_of(raw))

    def pack(self) -> list[tuple[Key, Value]]:
        """Return all items in key order, for computing a digest of the state."""
        return sorted(self.values.items())

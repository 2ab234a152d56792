"""Cells: small rows of a checkpoint. The first byte of a key says which kind of cell it is.

Sets that change a little with each command, such as who waits for which job, are stored as many cells, so that a
checkpoint writes only what changed.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Any, Generic, TypeVar

import msgpack

from .row_store import END, READ_MAX, Changes, RowStore, fields_of

Value = TypeVar("Value")
Key = tuple[int, ...]

# How keys begin. The id of the queue follows, unless something else is said.
MESSAGE_ID = b"i"  # then the id that a producer gave to a message
ID_RECHECK = b"l"  # then the time at which such an id may be forgotten, and the id
PENDING = b"h"  # then the id of the group, and the number of a chunk of pending messages
WAITING_BATCH = b"w"  # then the first offset of a batch that waits for other jobs
JOB_KINDS = b"t"  # then a block of the numbers of kinds
AWAITED = b"a"  # then a range of jobs that another job waits for, and that job
SUBMITTERS = b"s"  # then the first offset of some runs of messages, each of one submitter
AUDIT = b"r"  # then the number of a record of the audit log

TABLE = b"T"  # then the id of a table
ROW = b"R"  # then the id of a table, and a key in it
ROW_EXPIRY = b"x"  # then the id of a table, the time at which a row expires, and its key
HOLD = b"H"  # then the id of a lease without messages
BOUND = b"B"  # then the id of a lease, and the table and key of a row that ends with it, or only the id of a queue


def read_cells(store: RowStore, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """All cells whose keys begin with `prefix`, by the rest of their keys, ascending."""
    return ((key[len(prefix) :], value) for key, value in store.read("cells", prefix, prefix + END, limit=READ_MAX))


class PersistentMap(Generic[Value]):
    """A dict that is in memory as a whole, and on disk as a cell for each value. Keys are tuples of `numbers` integers;
    `make` makes a value from its fields."""

    __slots__ = ("_changed", "_make", "_packing", "_prefix", "_store", "values")

    def __init__(self, store: RowStore, prefix: bytes, numbers: int, make: Callable[[Any], Value]) -> None:
        self.values: dict[Key, Value] = {}  # to read; `put` and `pop` change it
        self._store = store
        self._prefix = prefix
        self._make = make
        self._packing = struct.Struct(f">{numbers}Q")
        self._changed: set[Key] = set()

    def put(self, key: Key, value: Value) -> None:
        self.values[key] = value
        self._note(key)

    def pop(self, key: Key) -> Value | None:
        """Remove a value; None if there is none."""
        value = self.values.pop(key, None)
        if value is not None:
            self._note(key)
        return value

    def clear(self) -> None:
        for key in self.values:
            self._note(key)
        self.values.clear()

    def _note(self, key: Key) -> None:
        if key not in self._changed:
            self._changed.add(key)
            self._store.note(self)

    def save(self, changes: Changes) -> None:
        """Hand over what has changed to a checkpoint."""
        for key in self._changed:
            packed = msgpack.packb(self.values[key]) if key in self.values else None
            changes["cells"][self._prefix + self._packing.pack(*key)] = packed
        self._changed = set()

    def restore(self) -> None:
        """Fill an empty map from its cells."""
        for key, raw in read_cells(self._store, self._prefix):
            self.values[self._packing.unpack(key)] = self._make(fields_of(raw))

    def pack(self) -> list[tuple[Key, Value]]:
        """Everything, for a digest."""
        return sorted(self.values.items())

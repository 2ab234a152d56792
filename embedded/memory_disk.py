"""An in-memory replacement for a broker's LMDB store, with the same rows and log entries.

It is used by `penstock.testing`, by simulations, and by the broker's own tests.
"""

import copy
from bisect import bisect_left
from collections.abc import Iterator
from typing import Any

from ..broker.node.checkpoint import Checkpoint, Writes
from ..broker.storage.rows import CorruptRow, SavedState, build_saved_state
from ..peers.entry import CorruptEntry, Entry, HardState, decode, encode

KEY_MAX = 511  # LMDB's limit for the size of a key, in bytes
# The tables that a checkpoint writes, named as in `storage.rows.Tables`.
TABLES = ("state", "extents", "outcomes", "steps", "job_records", "cells")


class MemoryDisk:
    """One node's storage in memory. `commit` writes atomically. `room` is the free space that `room_bytes` reports."""

    spare = 1 << 20  # The bytes that small results may use beyond `room`.

    fatal: tuple[type[Exception], ...] = (CorruptEntry, CorruptRow)

    def __init__(self, room: int = 1 << 40) -> None:
        self.room = room
        self.hard = HardState(0, 0)  # Raft's current term and vote.
        self.log: dict[int, bytes] = {}  # The encoded log entries, by index.
        self.tables: dict[str, dict[bytes, bytes]] = {table: {} for table in TABLES}
        # The indexes of the log entries above `floor` whose messages or results are still needed.
        self.pins: set[int] = set()
        self.disks: dict[int, int] = {}  # The id of each other node's data directory, as last seen.
        self.floor = 0  # The index up to which the log is deleted, except for the entries that are still needed.
        # A cache of each table's sorted keys, which is valid until the next checkpoint.
        self._sorted: dict[str, list[bytes]] = {}

    def copy(self) -> MemoryDisk:
        return copy.deepcopy(self)

    # -- writing ------------------------------------------------------------------------------------------------------

    def commit(self, writes: Writes) -> None:
        """Apply the writes of one turn of a node: log entries, Raft's term and vote, and a checkpoint."""
        if writes.truncate_from is not None:
            for index in [index for index in self.log if index >= writes.truncate_from]:
                del self.log[index]
        for entry in writes.entries:
            assert entry.index not in self.log, "an entry is written once"
            self.log[entry.index] = encode(entry)
        if writes.hard is not None:
            self.hard = writes.hard
        if writes.checkpoint is not None:
            self.save(writes.checkpoint)
        # Overwrite old entries with copies that hold only the needed bodies, unless the checkpoint has deleted them.
        for index, raw in writes.thinned:
            if index in self.log:
                self.log[index] = raw

    def keep_members(self, consensus: bytes) -> None:
        self.tables["state"][b"consensus"] = consensus

    def save(self, checkpoint: Checkpoint) -> None:
        """Write a checkpoint's rows, and delete the log entries up to its floor that are no longer needed.

        A row whose value is None is deleted. `checkpoint.used` and `checkpoint.unused` are the indexes of the entries
        whose messages or results have become needed, or are no longer needed.
        """
        for table, rows in checkpoint.rows.items():
            assert all(len(key) <= KEY_MAX for key in rows), "a key is too long for LMDB"
            self.tables[table] |= {key: packed for key, packed in rows.items() if packed is not None}
            for key in [key for key, packed in rows.items() if packed is None]:
                self.tables[table].pop(key, None)

        # Pin the needed entries above the new floor, so that a later checkpoint keeps them.
        self.pins |= {index for index in checkpoint.used if index > checkpoint.floor}

        # Unpin the entries that are no longer needed. Delete them if the floor has already passed them.
        for index in checkpoint.unused:
            self.pins.discard(index)
            if index <= self.floor:
                self.log.pop(index, None)

        # Delete the entries between the old and the new floor, except for those that are still needed.
        for index in range(self.floor + 1, checkpoint.floor + 1):
            if index not in checkpoint.used and index not in self.pins:
                self.log.pop(index, None)
            self.pins.discard(index)

        self.floor = checkpoint.floor
        self._sorted = {}

    # -- reading at the start -----------------------------------------------------------------------------------------

    def read_saved_state(self) -> SavedState:
        return build_saved_state(self.tables["state"])._replace(hard=self.hard, disk=1, disks=self.disks)

    def replay(self, after: int | None = None) -> Iterator[Entry]:
        expected = (self.floor if after is None else after) + 1
        for index in sorted(index for index in self.log if index >= expected):
            if index != expected:
                raise CorruptEntry(expected, f"it is missing, and the next one is {index}")
            yield decode(index, self.log[index])
            expected += 1

    # -- reading while the node runs ----------------------------------------------------------------------------------

    def row(self, table: str, key: bytes) -> bytes | None:
        return self.tables[table].get(key)

    def rows(
        self, table: str, start: bytes, end: bytes, limit: int, is_reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` (key, value) pairs with `start` <= key < `end`, in ascending order of keys.

        With `is_reverse`, return the last pairs of that range in descending order.
        """
        keys = self._sorted.get(table)
        if keys is None:
            keys = self._sorted[table] = sorted(self.tables[table])

        low = bisect_left(keys, start)
        high = bisect_left(keys, end)
        selected = keys[max(low, high - limit) : high][::-1] if is_reverse else keys[low : min(high, low + limit)]
        return [(key, self.tables[table][key]) for key in selected]

    def entries(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        entries: list[Entry] = []
        for index in range(first, last + 1):
            entries.append(self._entry(index))
            bytes_max -= len(self.raw_entry(index) or b"")
            if bytes_max <= 0:
                break
        return entries

    def payload(self, index: int) -> bytes:
        return self._entry(index).payload

    def _entry(self, index: int) -> Entry:
        raw = self.raw_entry(index)
        if raw is None:
            raise CorruptEntry(index, "it is missing")
        return decode(index, raw)

    def raw_entry(self, index: int) -> bytes | None:
        return self.log.get(index)

    def replace_entry(self, index: int, raw: bytes) -> None:
        assert index in self.log, index
        self.log[index] = raw

    def can_write(self, size: int) -> bool:
        return True

    def spare_bytes(self) -> int:
        return self.room + self.spare

    def room_bytes(self, next_bytes: int = 0) -> int:
        return self.room

    def usage(self) -> dict[str, Any]:
        used_bytes = sum(map(len, self.log.values()))
        sizes = {"used_bytes": used_bytes, "file_bytes": used_bytes, "map_bytes": 1 << 40}
        return {**sizes, "room_bytes": self.room, "full": self.room == 0}

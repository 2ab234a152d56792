"""Disk-backed rows, for the parts of the state that are too large for memory.

There may be millions of extents, outcomes, job records, deduplication ids and table rows. They are stored on disk as of
the last checkpoint, and only the rows that have changed since are in memory. `Rows` hides the difference: it is an
ordered mapping of all rows of one type that belong to one queue or table. The owner describes its rows with a
`RowKind`, and knows nothing about checkpoints.

`RowStore` tracks all changes, which the next checkpoint writes. It also counts the rows that are read and written as
work, so that request handlers do not have to.
"""

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Callable, Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from struct import Struct
from typing import Any, Final, NamedTuple, Protocol

import msgpack

# Maps an LMDB table name and a key to the new row, or to None to delete the row.
Changes = dict[str, dict[bytes, bytes | None]]

# Encodes an integer as a key that sorts in numeric order. This is faster than a Python function.
number: Final[Callable[[int], bytes]] = Struct(">Q").pack

NEVER_MS: Final = 1 << 62
# An upper bound for scanning a key prefix. It sorts after every key, because numbers have 8 bytes and UTF-8 never
# contains 0xff.
END: Final = b"\xff" * 9
# For estimating how long a checkpoint takes: a changed queue's or table's own row counts as this many small rows.
QUEUE_ROWS: Final = 3
READ_MIN: Final = 8  # The number of rows that a scan reads at first. Later reads get larger.
READ_MAX: Final = 1_000
AHEAD_BYTES: Final = 8 << 10  # Reading ahead is only for small rows, which cost more to find than to decode.
# The estimated cost of reading a row, in the units of `Meter.work`. It is the same in memory and on disk, so that
# replies do not depend on when the last checkpoint was made.
READ_WORK: Final = 2
# The estimated cost of writing a small row, including its share of the next checkpoint, in the units of `Meter.work`.
WRITE_WORK: Final = 12


def fields_of(raw: bytes) -> Any:
    """Unpack msgpack data, returning arrays as tuples."""
    return msgpack.unpackb(raw, use_list=False)


def _no_due_time(row: Any) -> int | None:
    return None


class CheckpointReader(Protocol):
    """The state machine's read-only view of the last checkpoint. Table names come from `storage.rows.Tables`."""

    def row(self, table: str, key: bytes) -> bytes | None:
        """Return the row with this key, or None."""

    def rows(
        self, table: str, start: bytes, end: bytes, limit: int, is_reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` rows with keys in [start, end), or fewer if the rows are large.

        If `is_reverse` is true, return the last rows instead, in descending order.
        """


class RowKind[Value](NamedTuple):
    """Describes one type of row. Its keys start with `prefix`, followed by the id of the owning queue or table.

    If rows have a due time, each row has an extra index row without a value, whose key starts with `due_prefix`, the
    owner's id and that time. `cached_bytes` is the size of the cache of decoded rows, which is only for rows that
    rarely change. `weight` is the cost of writing one row, measured in small rows. When cached ranges are looked up in
    order, `read_ahead` of them are read in one scan.
    """

    table: str
    prefix: bytes
    unpack: Callable[[bytes], Value]
    pack: Callable[[Value], bytes] = msgpack.packb
    due_prefix: bytes = b""
    due_ms: Callable[[Value], int | None] = _no_due_time
    cached_bytes: int = 0
    weight: int = 1
    read_ahead: int = 0


class RowCache:
    """A cache of recently read rows of one type.

    Deleted rows are never looked up, and a checkpoint that replaces a row drops the cached rows of the row's owner.

    Delayed messages become due one at a time from all over a queue, so each extent is looked up many times. And one row
    may hold thousands of outcomes: decoding it again for each outcome would stall the broker for a minute.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        # For each key prefix, the cached keys in sorted order and their rows.
        self._owners: dict[bytes, tuple[list[bytes], list[Any]]] = {}

    def at_or_below(self, prefix: bytes, key: bytes) -> tuple[bytes, Any] | None:
        """Return the cached (key, row) with the highest key that is not above `key`, or None."""
        keys, rows = self._owners.get(prefix, ((), ()))
        index = bisect_right(keys, key)
        return (keys[index - 1], rows[index - 1]) if index else None

    def keep(self, prefix: bytes, key: bytes, row: Any, size: int) -> None:
        if self._bytes >= self._bytes_max:
            self._owners = {}
            self._bytes = 0
        keys, rows = self._owners.setdefault(prefix, ([], []))
        index = bisect_left(keys, key)
        keys.insert(index, key)
        rows.insert(index, row)
        self._bytes += size

    def forget(self, prefix: bytes) -> None:
        self._owners.pop(prefix, None)


class Rows[Value]:
    """An ordered mapping of the rows of one type that belong to one queue or table, whether in memory or on disk.

    A key is either an integer encoded with `number` or a UTF-8 string. `recent` holds the rows that were written since
    the last checkpoint.
    """

    __slots__ = (
        "_cache",
        "_keys",
        "_kind",
        "_owner",
        "_prefix",
        "_store",
        "_superseded",
        "_swept_key",
        "_weight",
        "recent",
    )

    def __init__(self, store: RowStore, kind: RowKind[Value], owner: int | None = None) -> None:
        self.recent: dict[bytes, Value] = {}
        # The sorted keys of `recent`. The list is built on first use, and is empty until then.
        self._keys: list[bytes] = []
        # Maps the key of each row on disk that has been replaced or removed to that row's due time.
        self._superseded: dict[bytes, int | None] = {}
        self._kind = kind
        self._owner = b"" if owner is None else owner.to_bytes(4, "big")  # The id of the queue or table.
        self._prefix = kind.prefix + self._owner
        self._store = store
        self._cache = store.cache_of(kind)
        self._weight = kind.weight
        self._swept_key = b""  # `sweep` has already removed the rows on disk below this key.

    # -- reading ------------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> Value | None:
        """Return the row with this key, or None. Look in the recent rows, then in the cache, and then on disk."""
        self._store.meter.work += READ_WORK
        recent_row = self.recent.get(key)
        if recent_row is not None or key in self._superseded:  # A superseded row that is not recent was removed.
            return recent_row
        if self._cache is not None:
            cached = self._cache.at_or_below(self._prefix, key)
            if cached is not None and cached[0] == key:
                row: Value = cached[1]
                return row
        raw = self._store.disk.row(self._kind.table, self._prefix + key)
        return None if raw is None else self._unpack_and_cache(key, raw)

    def _unpack_and_cache(self, key: bytes, raw: bytes) -> Value:
        row = self._kind.unpack(raw)
        if self._cache is not None:
            self._cache.keep(self._prefix, key, row, len(raw))
        return row

    def scan(
        self, start: bytes = b"", end: bytes = END, is_reverse: bool = False, limit: int = READ_MIN
    ) -> Iterator[tuple[bytes, Value]]:
        """Yield the rows with keys in [start, end), in ascending order or, with `is_reverse`, in descending order.

        `limit` is a hint for how many rows the caller will take.
        """
        on_disk = self._scan_disk(start, end, is_reverse, limit)
        if not self.recent:
            return on_disk
        return merge(on_disk, self._scan_recent(start, end, is_reverse), key=itemgetter(0), reverse=is_reverse)

    def _scan_disk(self, start: bytes, end: bytes, is_reverse: bool, limit: int) -> Iterator[tuple[bytes, Value]]:
        prefix = self._prefix
        table = self._kind.table
        for full_key, raw in self._store.read(table, prefix + start, prefix + end, is_reverse, limit):
            key = full_key[len(prefix) :]
            if key not in self._superseded:
                self._store.meter.work += READ_WORK
                yield key, self._kind.unpack(raw)

    def _scan_recent(self, start: bytes, end: bytes, is_reverse: bool) -> Iterator[tuple[bytes, Value]]:
        keys = self._get_sorted_keys()
        selected = keys[bisect_left(keys, start) : bisect_left(keys, end)]
        for key in reversed(selected) if is_reverse else selected:
            if (row := self.recent.get(key)) is not None:
                self._store.meter.work += READ_WORK
                yield key, row

    def _get_sorted_keys(self) -> list[bytes]:
        if not self._keys:
            self._keys = sorted(self.recent)
        return self._keys

    def lowest(self) -> bytes | None:
        """Return the lowest key, or None. Its row may have been removed since the last checkpoint."""
        prefix = self._prefix
        disk_keys = [
            full_key[len(prefix) :] for full_key, _ in self._store.disk.rows(self._kind.table, prefix, prefix + END, 1)
        ]
        return min(disk_keys + self._get_sorted_keys()[:1], default=None)

    def find_overdue(self, now_ms: int, limit: int) -> tuple[list[bytes], int]:
        """Return the keys of up to `limit` rows whose due time (such as an expiry) has passed, and the next due time.

        The next due time is NEVER_MS if there is none, and is accurate only if no keys are returned.
        """
        keys: list[bytes] = []
        next_ms = NEVER_MS
        for key, row in self.recent.items():
            due_ms = self._kind.due_ms(row)
            if due_ms is not None and due_ms <= now_ms:
                keys.append(key)
            elif due_ms is not None:
                next_ms = min(next_ms, due_ms)

        # On disk, read the index rows, which are sorted by due time. Each key has the prefix, the 8-byte due time and
        # the row's key.
        prefix = self._kind.due_prefix + self._owner
        for full_key, _ in self._store.read(self._kind.table, prefix, prefix + END):
            due_ms = int.from_bytes(full_key[len(prefix) :][:8], "big")
            key = full_key[len(prefix) + 8 :]
            if key in self._superseded:
                continue
            if due_ms > now_ms or len(keys) >= limit:
                next_ms = min(next_ms, due_ms)
                break
            keys.append(key)
        return keys[:limit], next_ms

    # -- changing -----------------------------------------------------------------------------------------------------

    def put(self, key: bytes, row: Value, old_row: Value | None = None) -> None:
        """Write a row. `old_row` must be what `get` currently returns for this key."""
        self._store.meter.work += WRITE_WORK * self._weight
        if key not in self.recent:
            # If this is the key's first change since the last checkpoint, count it, and hide the row on disk if there
            # is one.
            if key not in self._superseded:
                # Register with the store only for the first changed row. Skipping the call matters, because this runs
                # for every publish.
                if not self.recent:
                    self._store.mark_changed(self, 0)
                self._store.count += self._weight
                if old_row is not None:
                    self._superseded[key] = self._kind.due_ms(old_row)
            if self._keys:  # Keep the sorted keys up to date once they have been built.
                insort(self._keys, key)
        self.recent[key] = row

    def remove(self, key: bytes, old_row: Value) -> None:
        """Remove a row. `old_row` must be what `get` currently returns for this key."""
        # Charge a removal as little as a read, because most rows are removed before they reach the disk.
        self._store.meter.work += READ_WORK
        if self.recent.pop(key, None) is None:  # The row is only on disk, so the next checkpoint must delete it.
            self._store.mark_changed(self, self._weight)
            self._superseded[key] = self._kind.due_ms(old_row)
            return

        if self._keys:
            del self._keys[bisect_left(self._keys, key)]
        if key not in self._superseded:  # The row was never on disk, so the checkpoint has nothing to write.
            self._store.count -= self._weight

    def sweep(self, count: int) -> None:
        """Remove `count` rows after their queue or table was deleted. There must be at least that many.

        Different nodes may remove different rows. That is harmless, because nothing reads them any more.
        """
        # Remove the rows in memory first, and then continue on disk where the last call stopped.
        for key, row in list(islice(self.recent.items(), count)):
            self.remove(key, row)
            count -= 1

        prefix = self._prefix
        for full_key, raw in self._store.read(self._kind.table, prefix + self._swept_key, prefix + END, limit=count):
            if not count:
                return
            key = full_key[len(prefix) :]
            self._swept_key = key + b"\0"  # This is the lowest key above `key`.
            if key not in self._superseded:
                self.remove(key, self._kind.unpack(raw))
                count -= 1

    # -- the checkpoint -----------------------------------------------------------------------------------------------

    def save(self, changes: Changes) -> None:
        """Add the changed rows to a checkpoint's `changes`, and drop them from memory.

        Later reads get them from disk.
        """
        kind = self._kind
        prefix = self._prefix
        rows = changes[self._kind.table]
        due_prefix = kind.due_prefix + self._owner
        # If a row on disk is being replaced, the cache may have its old value.
        if self._cache is not None and not self._superseded.keys().isdisjoint(self.recent):
            self._cache.forget(prefix)

        # Delete the superseded rows and write the recent rows, each with its index row if it has a due time.
        for key, due_ms in self._superseded.items():
            rows[prefix + key] = None
            if due_ms is not None:
                rows[due_prefix + number(due_ms) + key] = None
        for key, row in self.recent.items():
            rows[prefix + key] = kind.pack(row)
            if (due_ms := kind.due_ms(row)) is not None:
                rows[due_prefix + number(due_ms) + key] = b""

        self.recent = {}
        self._keys = []
        self._superseded = {}


class Ranged(Protocol):
    """A range of offsets."""

    @property
    def end(self) -> int: ...


class Ranges[Range: Ranged](Rows[Range]):
    """Rows that describe non-overlapping ranges of offsets, keyed by their first offset."""

    __slots__ = ()

    def over(self, offset: int) -> Range | None:
        """Return the range that contains `offset`, or None."""
        self._store.meter.work += READ_WORK
        key = number(offset)
        row = self.recent.get(key)
        if row is not None:
            return row
        # Try the recent range that starts closest before the offset.
        if self.recent:
            keys = self._keys or self._get_sorted_keys()
            if (index := bisect_right(keys, key)) and offset < (row := self.recent[keys[index - 1]]).end:
                return row
        return self._find_on_disk(key, offset)

    def _find_on_disk(self, key: bytes, offset: int) -> Range | None:
        """Return the range in the last checkpoint that contains `offset`, or None if there is none or it is superseded.

        `key` is the encoded offset.
        """
        prefix = self._prefix
        # `cached` is the (key, row) of the range that starts closest before the offset. If that range ends right at the
        # offset, the ranges are being read in order, so read ahead.
        cached = None if self._cache is None else self._cache.at_or_below(prefix, key)
        if cached is not None and offset == cached[1].end and self._kind.read_ahead:
            cached = self._read_ahead(key) or cached

        # On a cache miss, read the last row whose key is at most `key`: one row, in reverse order. The upper bound is
        # exclusive, and appending a zero byte makes it include `key`.
        if cached is None or offset >= cached[1].end:
            stored = self._store.disk.rows(self._kind.table, prefix, prefix + key + b"\0", 1, True)
            if not stored:
                return None
            ((full_key, raw),) = stored
            cached = full_key[len(prefix) :], self._kind.unpack(raw)
            if offset >= cached[1].end:
                return None
            if self._cache is not None:
                self._cache.keep(prefix, *cached, len(raw))

        first, row = cached
        return None if first in self._superseded else row

    def _read_ahead(self, key: bytes) -> tuple[bytes, Range] | None:
        """Cache the rows from `key` on, and return the (key, row) pair for `key`.

        If no row has exactly this key, cache nothing and return None.
        """
        prefix = self._prefix
        match = None
        size = 0
        for full_key, raw in self._store.disk.rows(self._kind.table, prefix + key, prefix + END, self._kind.read_ahead):
            # Stop if the first row has another key, or once enough bytes have been read.
            if (match is None and full_key != prefix + key) or size > AHEAD_BYTES:
                break
            row = self._unpack_and_cache(full_key[len(prefix) :], raw)
            size = size + len(raw)
            match = match or (key, row)  # Only the first row is returned.
        return match

    def next_over(self, offset: int, end: int) -> Range | None:
        """Return the first range that overlaps [offset, end), or None."""
        row = self.over(offset)
        if row is not None or offset + 1 >= end:
            return row
        return next((row for _, row in self.scan(number(offset), number(end), limit=1)), None)


class Checkpointed(Protocol):
    """An object that has changes for the next checkpoint to write."""

    def save(self, changes: Changes) -> None:
        """Add this object's changes to `changes`, and consider them written."""


class Meter:
    """Adds up in `work` the estimated cost of the requests in the current loop iteration. One unit is about 2 us.

    Reading and writing rows is counted automatically. Any other code that may take more than a millisecond must add to
    `work`, in proportion to the items that it examines, not the items that it finds. Work is counted instead of timed
    so that simulated runs are reproducible.
    """

    def __init__(self) -> None:
        self.work = 0


class RowStore:
    """Tracks all row changes since the last checkpoint, which is read from `disk`.

    `count` is roughly the number of rows that the next checkpoint will write or delete.
    """

    def __init__(self, disk: CheckpointReader, meter: Meter | None = None) -> None:
        self.disk = disk
        self.meter = meter or Meter()
        self.count = 0
        # The objects that have changes for the next checkpoint. The dictionary is used as an ordered set.
        self._changed: dict[Checkpointed, None] = {}
        self._written: Changes = defaultdict(dict)
        self._caches: dict[str, RowCache] = {}

    def cache_of(self, kind: RowKind[Any]) -> RowCache | None:
        """Return the cache shared by all rows of this type, or None if they are not cached."""
        if not kind.cached_bytes:
            return None
        if kind.table not in self._caches:
            self._caches[kind.table] = RowCache(kind.cached_bytes)
        return self._caches[kind.table]

    def read(
        self, table: str, start: bytes, end: bytes, is_reverse: bool = False, limit: int = READ_MIN
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the last checkpoint's rows with keys in [start, end), in descending order if `is_reverse` is true."""
        while rows := self.disk.rows(table, start, end, min(limit, READ_MAX), is_reverse):
            yield from rows
            # Continue after the last row, with a larger batch. Appending a zero byte gives the next possible key.
            if is_reverse:
                end = rows[-1][0]
            else:
                start = rows[-1][0] + b"\0"
            limit *= 4

    def mark_changed(self, owner: Checkpointed, weight: int = 1) -> None:
        """Register an object that has changes for the next checkpoint.

        `weight` is their cost, counted in small rows.
        """
        if owner not in self._changed:
            self._changed[owner] = None
            weight += QUEUE_ROWS
        self.count += weight

    def write(self, table: str, key: bytes, packed: bytes | None) -> None:
        """Make the next checkpoint write this row, or delete it if `packed` is None.

        This is for data that the caller keeps in memory, because the row cannot be read back before the checkpoint.
        """
        self._written[table][key] = packed
        self.count += 1

    def take(self) -> Changes:
        """Collect and return all changed rows for a checkpoint.

        From then on, reads expect to find those rows on disk.
        """
        changes = self._written
        self._written = defaultdict(dict)
        for owner in self._changed:
            owner.save(changes)
        self._changed = {}
        self.count = 0
        return changes

"""Compact storage for a group's pending ranges, with incremental checkpoints.

A million pending messages would be too large as Python objects, so the ranges are packed into arrays. Each array,
called a chunk, covers 1024 offsets. A checkpoint writes the chunks that have changed.

A full chunk takes about 57 KB. If a million messages become due in random order, each of a thousand chunks loses a few
ranges between two checkpoints, and every checkpoint would write 57 MB. So if a chunk has only lost ranges, the
checkpoint writes a bitmap of the removed ranges in a separate cell, until little of the chunk is left.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final, NamedTuple

from ..rows.cells import PENDING, read_cells
from ..rows.row_store import Changes, RowStore
from .message_ranges import PendingRange
from .wall_clock import MOMENT

# The pending messages within each 2**10 = 1024 consecutive offsets are stored together as one chunk.
CHUNK_BITS: Final = 10
CHUNK_MASK: Final = (1 << CHUNK_BITS) - 1
FIELD_COUNT: Final = len(PendingRange._fields)
DUE_MS_INDEX: Final = PendingRange._fields.index("due_ms")
NUMBER_BYTES: Final = 8
# The suffix that turns a chunk's key on disk into the key of the bitmap that marks the chunk's removed ranges.
REMOVED_SUFFIX: Final = b"-"
# For estimating how long a checkpoint takes: writing one chunk of pending messages counts as this many small rows.
CHUNK_ROWS: Final = 8
# A chunk of pending messages is rewritten on disk once less than 1/REWRITE_RATIO of its stored ranges are left.
REWRITE_RATIO: Final = 8


class Chunk(NamedTuple):
    """The pending messages within 1024 consecutive offsets, packed into arrays.

    `firsts` has the first offset of each range in ascending order, and `fields` has all fields of all ranges in
    sequence.
    """

    firsts: array[int]
    fields: array[int]


class PendingChunks:
    """Compact storage for a group's `PendingRange` values.

    The ranges neither overlap nor cross a multiple of 1024 offsets.
    """

    __slots__ = ("_changed", "_chunks", "_prefix", "_removed", "_shrunk", "_store")

    def __init__(self, store: RowStore, queue_id: int, group_id: int) -> None:
        self._store = store
        # The start of the keys of this group's chunks on disk.
        self._prefix = PENDING + queue_id.to_bytes(4, "big") + group_id.to_bytes(4, "big")
        self._chunks: dict[int, Chunk] = {}  # The chunks of pending ranges, keyed by offset >> CHUNK_BITS.
        # `_changed` and `_shrunk` track which chunks have changed since the last checkpoint.
        self._changed: set[int] = set()  # The numbers of the chunks that the next checkpoint must rewrite or delete.
        # The numbers of the chunks from which ranges were removed since the last checkpoint.
        self._shrunk: set[int] = set()
        # For each chunk, a bitmap of the ranges that have been removed but are still in the chunk on disk.
        self._removed: dict[int, bytearray] = {}

    def add(self, item: PendingRange) -> None:
        """Insert a range into its chunk, keeping the chunk sorted by offset, and mark the chunk as changed."""
        number = item.first >> CHUNK_BITS
        chunk = self._chunks.get(number)
        if chunk is None:
            chunk = self._chunks[number] = Chunk(array("q"), array("q"))

        firsts, fields = chunk
        if not firsts or firsts[-1] < item.first:
            firsts.append(item.first)
            fields.extend(item)
        else:
            index = bisect_left(firsts, item.first)
            firsts.insert(index, item.first)
            fields[index * FIELD_COUNT : index * FIELD_COUNT] = array("q", item)
        self._mark_changed(number)

    def remove(self, first: int) -> None:
        """Remove the range that starts at `first`, and record the removal for the next checkpoint."""
        number = first >> CHUNK_BITS
        firsts, fields = self._chunks[number]
        index = bisect_left(firsts, first)
        assert firsts[index] == first, first
        del firsts[index], fields[index * FIELD_COUNT : (index + 1) * FIELD_COUNT]
        if not firsts:
            del self._chunks[number]

        # If the chunk will be rewritten anyway, nothing more is needed. Otherwise set the range's bit in the chunk's
        # bitmap, which has one bit per offset.
        if number in self._changed:
            return
        removed = self._removed.get(number)
        if removed is None:
            # Allocate one bit for each of the chunk's 1024 offsets. Bit n is in byte n // 8, at position n % 8.
            removed = self._removed[number] = bytearray(1 << CHUNK_BITS >> 3)
        bit = first & CHUNK_MASK
        removed[bit >> 3] |= 1 << (bit & 7)

        if number not in self._shrunk:
            self._shrunk.add(number)
            self._store.mark_changed(self)

    def clear(self) -> None:
        for number in (*self._chunks, *self._removed):
            self._mark_changed(number)
        self._chunks.clear()

    def _mark_changed(self, number: int) -> None:
        if number not in self._changed:
            self._changed.add(number)
            self._store.mark_changed(self, CHUNK_ROWS)

    def at(self, offset: int) -> PendingRange | None:
        """Return the range that contains `offset`, or None."""
        chunk = self._chunks.get(offset >> CHUNK_BITS)
        if chunk is None:
            return None

        firsts, fields = chunk
        # Find the fields of the last range that starts at or before `offset`. A range's second field is its end.
        start = (bisect_right(firsts, offset) - 1) * FIELD_COUNT
        if start < 0 or offset >= fields[start + 1]:
            return None
        return PendingRange(*fields[start : start + FIELD_COUNT])

    def lowest(self) -> int | None:
        """Return the lowest pending offset, or None."""
        return self._chunks[min(self._chunks)].firsts[0] if self._chunks else None

    def ranges(self) -> Iterator[PendingRange]:
        """Yield all ranges in offset order."""
        for number in sorted(self._chunks):
            fields = self._chunks[number].fields
            for start in range(0, len(fields), FIELD_COUNT):
                yield PendingRange(*fields[start : start + FIELD_COUNT])

    def between(self, first: int, end: int) -> Iterator[PendingRange]:
        """Yield the ranges that overlap [first, end), in offset order."""
        for number in range(first >> CHUNK_BITS, ((end - 1) >> CHUNK_BITS) + 1):
            fields = self._chunks[number].fields if number in self._chunks else ()
            for start in range(0, len(fields), FIELD_COUNT):
                if first < fields[start + 1] and fields[start] < end:
                    yield PendingRange(*fields[start : start + FIELD_COUNT])

    def due_between(self, least_ms: int, most_ms: int, moment_ms: int) -> Iterator[PendingRange]:
        """Yield the ranges whose `due_ms` is in [least_ms, most_ms] or is a wall-clock time up to `moment_ms`.

        They are yielded in offset order.

        This is faster than filtering `ranges()`, because the other ranges are not unpacked.
        """
        for number in sorted(self._chunks):
            fields = self._chunks[number].fields
            for index, due_ms in enumerate(fields[DUE_MS_INDEX::FIELD_COUNT]):
                if least_ms <= due_ms <= most_ms or MOMENT <= due_ms <= moment_ms:
                    yield PendingRange(*fields[index * FIELD_COUNT : (index + 1) * FIELD_COUNT])

    # -- disk --------------------------------------------------------------------------------------------------------

    def save(self, changes: Changes) -> None:
        """Add the changed chunks to a checkpoint's `changes`. A value of None deletes a row."""
        cells = changes["cells"]
        for number in sorted(self._changed | self._shrunk):
            key = self._prefix + number.to_bytes(NUMBER_BYTES, "big")
            chunk = self._chunks.get(number)
            removed = self._removed.get(number)
            # If the chunk has only lost ranges and enough are left, write just the bitmap of the removed ones.
            if (
                removed is not None
                and number not in self._changed
                and chunk is not None
                and _is_worth_bitmap(chunk, removed)
            ):
                cells[key + REMOVED_SUFFIX] = bytes(removed)
                continue

            # Otherwise rewrite or delete the chunk, which makes its bitmap obsolete.
            cells[key] = None if chunk is None else chunk.fields.tobytes()
            if removed is not None:
                cells[key + REMOVED_SUFFIX] = None
                del self._removed[number]

        self._changed = set()
        self._shrunk = set()

    def restore(self) -> None:
        """Load the chunks from the last checkpoint into this empty object."""
        # Keys are sorted, so each chunk comes before its bitmap of removed ranges.
        for key, value in read_cells(self._store, self._prefix):
            number = int.from_bytes(key[:NUMBER_BYTES], "big")
            if len(key) == NUMBER_BYTES:  # This row is a chunk.
                fields = array("q", value)
                self._chunks[number] = Chunk(fields[::FIELD_COUNT], fields)
                continue

            # This row is a bitmap, so drop the ranges whose bit is set from the chunk.
            self._removed[number] = bytearray(value)
            firsts, fields = self._chunks[number]
            remaining = array("q")
            for index, first in enumerate(firsts):
                bit = first & CHUNK_MASK
                is_removed = value[bit >> 3] >> (bit & 7) & 1
                if not is_removed:
                    remaining.extend(fields[index * FIELD_COUNT : (index + 1) * FIELD_COUNT])
            self._chunks[number] = Chunk(remaining[::FIELD_COUNT], remaining)

    def pack(self) -> list[tuple[int, bytes]]:
        """Return all chunks, for computing a digest of the state."""
        return [(number, self._chunks[number].fields.tobytes()) for number in sorted(self._chunks)]


def _is_worth_bitmap(chunk: Chunk, removed: bytearray) -> bool:
    """Return whether so many of a chunk's ranges are left that only a bitmap of the removed ones is written."""
    remaining = len(chunk.firsts)
    return remaining * REWRITE_RATIO >= remaining + int.from_bytes(removed, "big").bit_count()

"""Sets of offsets, stored as sorted disjoint ranges, so that time and memory depend only on the number of ranges.

The ranges are stored in chunks of packed integers, so adding a range to a set of a million takes microseconds.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator

CHUNK_MAX = 512  # A `RangeSet` stores its ranges in arrays (chunks), and splits a chunk that has more ranges than this.


class RangeSet:
    """A set of offsets, stored as half-open ranges [start, end) that neither overlap nor touch."""

    __slots__ = ("_ends", "_lows", "_starts", "total")

    def __init__(self, ranges: Iterable[tuple[int, int]] = ()) -> None:
        # The lowest offset in each chunk, which is one pair of arrays in `_starts` and `_ends`.
        self._lows: list[int] = []
        self._starts: list[array[int]] = []
        self._ends: list[array[int]] = []
        self.total = 0  # The number of offsets in the set.
        for start, end in ranges:
            self.add(start, end)

    def __iter__(self) -> Iterator[tuple[int, int]]:
        for starts, ends in zip(self._starts, self._ends, strict=True):
            yield from zip(starts, ends, strict=True)

    def __len__(self) -> int:
        return sum(map(len, self._starts))

    def __bool__(self) -> bool:
        return bool(self._lows)

    @property
    def start(self) -> int:
        """The lowest offset in the set, which must not be empty."""
        return self._lows[0]

    def add(self, start: int, end: int) -> None:
        """Add the range [start, end), which must not overlap the set."""
        assert start < end, (start, end)
        self.total += end - start
        if not self._lows:
            self._insert_chunk(0, array("q", (start,)), array("q", (end,)))
            return

        chunk = max(0, bisect_right(self._lows, start) - 1)
        starts = self._starts[chunk]
        ends = self._ends[chunk]
        index = bisect_left(starts, start)

        # Find the neighbouring ranges. The following one may be the first of the next chunk.
        previous_end = ends[index - 1] if index else None
        if index < len(starts):
            next_start = starts[index]
        elif chunk + 1 < len(self._lows):
            next_start = self._lows[chunk + 1]
        else:
            next_start = None
        assert previous_end is None or previous_end <= start, "overlaps the range before"
        assert next_start is None or end <= next_start, "overlaps the range behind"

        # If the following range touches the new one, absorb it.
        if next_start == end:
            if index < len(starts):
                end = ends[index]
                self._delete(chunk, index)
            else:
                end = self._ends[chunk + 1][0]
                self._delete(chunk + 1, 0)

        # Extend the previous range if it touches the new one. Otherwise insert the new range.
        if previous_end == start:
            ends[index - 1] = end
        elif chunk < len(self._lows) and self._starts[chunk] is starts:
            self._insert(chunk, index, start, end)
        else:  # Merging with the following range emptied this chunk and deleted it, so create it again.
            self._insert_chunk(chunk, array("q", (start,)), array("q", (end,)))

    def _insert(self, chunk: int, index: int, start: int, end: int) -> None:
        """Insert a range at position `index` of a chunk, and split the chunk in half if it gets too large."""
        starts = self._starts[chunk]
        ends = self._ends[chunk]
        starts.insert(index, start)
        ends.insert(index, end)
        if index == 0:
            self._lows[chunk] = start
        if len(starts) > CHUNK_MAX:
            half = len(starts) // 2
            self._insert_chunk(chunk + 1, starts[half:], ends[half:])
            del starts[half:], ends[half:]

    def _insert_chunk(self, chunk: int, starts: array[int], ends: array[int]) -> None:
        self._lows.insert(chunk, starts[0])
        self._starts.insert(chunk, starts)
        self._ends.insert(chunk, ends)

    def _delete(self, chunk: int, index: int) -> None:
        starts = self._starts[chunk]
        del starts[index], self._ends[chunk][index]
        if not starts:
            del self._lows[chunk], self._starts[chunk], self._ends[chunk]
        elif index == 0:
            self._lows[chunk] = starts[0]

    def end_at(self, offset: int) -> int | None:
        """Return the end of the range that contains `offset`, or None."""
        chunk = bisect_right(self._lows, offset) - 1
        if chunk < 0:
            return None
        end = self._ends[chunk][bisect_right(self._starts[chunk], offset) - 1]
        return end if offset < end else None

    def next_start(self, offset: int) -> int | None:
        """Return the lowest range start that is at least `offset`, or None."""
        chunk = bisect_right(self._lows, offset) - 1
        if chunk >= 0:
            starts = self._starts[chunk]
            index = bisect_left(starts, offset)
            if index < len(starts):
                return starts[index]
        return self._lows[chunk + 1] if chunk + 1 < len(self._lows) else None

    def pop_first(self) -> tuple[int, int]:
        """Remove and return the lowest range."""
        start = self._starts[0][0]
        end = self._ends[0][0]
        self._delete(0, 0)
        self.total -= end - start
        return start, end

    def cut_below(self, offset: int) -> None:
        """Remove all offsets below `offset`."""
        while self._lows and self._lows[0] < offset:
            end = self._ends[0][0]
            if end > offset:
                self.total -= offset - self._lows[0]
                self._lows[0] = self._starts[0][0] = offset
                return
            self.pop_first()

    def cut(self, start: int, end: int) -> None:
        """Remove the range [start, end), which must be entirely in the set."""
        chunk = bisect_right(self._lows, start) - 1
        index = bisect_right(self._starts[chunk], start) - 1
        low = self._starts[chunk][index]
        high = self._ends[chunk][index]
        assert low <= start < end <= high, (low, start, end, high)

        # Remove the whole range that contains [start, end), and add back what is before and after the cut.
        self._delete(chunk, index)
        self.total -= high - low
        if low < start:
            self.add(low, start)
        if end < high:
            self.add(end, high)

    def include(self, start: int, end: int) -> None:
        """Add the range [start, end), which may overlap the set."""
        for gap in list(self.gaps(start, end)):
            self.add(*gap)

    def within(self, start: int, end: int) -> Iterator[tuple[int, int]]:
        """Yield the subranges of [start, end) that are in the set."""
        while start < end:
            stop = self.end_at(start)
            if stop is not None:
                yield start, min(stop, end)
                start = stop
            elif (next_start := self.next_start(start)) is not None:
                start = next_start
            else:
                return

    def gaps(self, start: int, end: int) -> Iterator[tuple[int, int]]:
        """Yield the subranges of [start, end) that are not in the set."""
        while start < end:
            range_end = self.end_at(start)
            if range_end is not None:
                start = range_end
                continue
            next_start = self.next_start(start)
            stop = end if next_start is None else min(end, next_start)
            yield start, stop
            start = stop

    def count_between(self, start: int, end: int) -> int:
        """Return how many offsets of [start, end) are in the set."""
        return end - start - sum(stop - first for first, stop in self.gaps(start, end))

    def to_count_pairs(self) -> tuple[tuple[int, int], ...]:
        """Return the ranges as (first, count) pairs, as commands have them."""
        return tuple([(start, end - start) for start, end in self])

    def pack(self) -> tuple[bytes, bytes]:
        """Return the starts and the ends as two byte strings of 8-byte integers. Equal sets give equal bytes."""
        return b"".join(map(array.tobytes, self._starts)), b"".join(map(array.tobytes, self._ends))

    @staticmethod
    def unpack(packed: tuple[bytes, bytes]) -> RangeSet:
        """Rebuild a set from the result of `pack`."""
        range_set = RangeSet()
        starts = array("q", packed[0])
        ends = array("q", packed[1])
        # Fill each chunk only halfway, which leaves room for new ranges.
        for index in range(0, len(starts), CHUNK_MAX // 2):
            range_set._insert_chunk(
                len(range_set._lows), starts[index : index + CHUNK_MAX // 2], ends[index : index + CHUNK_MAX // 2]
            )
        range_set.total = sum(ends) - sum(starts)
        return range_set

"""Which batches wait for jobs of a queue to end.

The queue of the parents has `Dependents`: by ranges of offsets, the batches that wait for them. The queue of the
children has a `WaitingBatch` for each batch: how many parents have not ended. When parents end, `Dependents.ended`
makes a `ParentEnd` for each batch, and `broker/commands/dependencies.py` carries it out.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from ...peers.job_status import JobStatus
from ..rows.cells import AWAITED, Key, PersistentMap
from ..rows.row_store import RowStore

Range = tuple[int, int]  # (first offset, end)
Child = tuple[int, int]  # (queue id, first offset): a batch that waits
BUCKET_BITS = 10  # the smallest bucket of the index holds 1024 offsets


class WaitingBatch(NamedTuple):
    """A batch, up to offset `end`, that waits for its parents; `left` of them have not ended. `due_ms`: its delay, or
    0."""

    end: int
    left: int
    on_failure: str  # "cancel" or "release": what becomes of it when a parent fails
    due_ms: int


class ParentEnd(NamedTuple):
    """`ended` parents of the batch that begins at offset `first` have ended. `failed`: one of them, or one before."""

    queue_id: int
    first: int
    ended: int
    failed: bool


class AwaitedRange(NamedTuple):
    """A range for which a batch waits. `left`: jobs that had not ended when the batch last heard of it; `times`: how
    often the batch named the range."""

    left: int
    times: int


class Dependents:
    """The batches that wait for jobs of one queue. Their ranges may overlap.

    Thousands of batches may wait for the same array of jobs. So the jobs of a range that have not ended are counted
    once for all of them, and a batch hears of the range when all of it has ended, or at a failure.
    """

    __slots__ = ("_buckets", "_by_offset", "_children", "_left", "awaited")

    def __init__(self, store: RowStore, queue_id: int) -> None:
        # by (first, end, queue id of the child, first offset of the child)
        self.awaited: PersistentMap[AwaitedRange] = PersistentMap(
            store, AWAITED + queue_id.to_bytes(4, "big"), 4, lambda packed: AwaitedRange(*packed)
        )
        self._by_offset: dict[int, list[Key]] = {}  # ranges of one offset
        self._children: dict[Range, set[Key]] = {}  # the others
        self._left: dict[Range, int] = {}  # how many jobs of these have not ended
        # These ranges by the size of a bucket in bits, then by offset >> bits. A range is no longer than its buckets,
        # so it reaches into one or two of them, however long it is.
        self._buckets: dict[int, dict[int, set[Range]]] = {}

    def __bool__(self) -> bool:
        return bool(self.awaited.values)

    def add(self, first: int, end: int, child: Child, left: int) -> None:
        """The child waits for all of [first, end), of which `left` have not ended."""
        key = (first, end, *child)
        known = self.awaited.values.get(key)
        if known is None:
            self._index(key, lambda first, end: left)
        self.awaited.put(key, AwaitedRange(left, 1 if known is None else known.times + 1))

    def _index(self, key: Key, left: Callable[[int, int], int]) -> None:
        first, end = found = key[0], key[1]
        if end - first == 1:
            self._by_offset.setdefault(first, []).append(key)
            return
        if found not in self._children:
            self._children[found], self._left[found] = set(), left(first, end)
            bits = _bits(first, end)
            for number in _numbers(first, end, bits):
                self._buckets.setdefault(bits, {}).setdefault(number, set()).add(found)
        self._children[found].add(key)

    def ended(self, first: int, end: int, status: str) -> list[ParentEnd]:
        """The jobs [first, end) have ended with this status: what their children have to know."""
        ends: list[tuple[Key, ParentEnd]] = []
        failed = status != JobStatus.DONE
        ones = self._by_offset
        for offset in range(first, end) if end - first < len(ones) else [it for it in ones if first <= it < end]:
            ends += [(key, self._tell(key, 0, failed)) for key in ones.pop(offset, ())]
        for found in self._overlapping(first, end):
            left = self._left[found] = self._left[found] - (min(found[1], end) - max(found[0], first))
            if failed or not left:
                ends += [(key, self._tell(key, left, failed)) for key in self._children[found]]
            if not left:
                self._forget(found)
        return [parent_end for _, parent_end in sorted(ends)]

    def _tell(self, key: Key, left: int, failed: bool) -> ParentEnd:
        """What a batch hears of its range, of which `left` jobs have not ended."""
        known = self.awaited.values[key]
        if left:
            self.awaited.put(key, known._replace(left=left))
        else:
            self.awaited.pop(key)
        return ParentEnd(key[2], key[3], (known.left - left) * known.times, failed)

    def _overlapping(self, first: int, end: int) -> set[Range]:
        found = set[Range]()
        for bits, buckets in self._buckets.items():
            numbers = _numbers(first, end, bits)
            some = numbers if len(numbers) < len(buckets) else [it for it in buckets if it in numbers]
            found.update(each for it in some for each in buckets.get(it, ()) if each[0] < end and first < each[1])
        return found

    def _forget(self, found: Range) -> None:
        del self._children[found], self._left[found]
        bits = _bits(*found)
        buckets = self._buckets[bits]
        for number in _numbers(*found, bits):
            buckets[number].discard(found)
            if not buckets[number]:
                del buckets[number]

    def take_all(self) -> list[Child]:
        """Remove all batches and return them: the queue is deleted."""
        found = sorted({(key[2], key[3]) for key in self.awaited.values})
        self.awaited.clear()
        self._by_offset.clear()
        self._children.clear()
        self._left.clear()
        self._buckets.clear()
        return found

    def restore(self, left: Callable[[int, int], int]) -> None:
        """Read the batches from the last checkpoint. `left`: how many jobs of a range have not ended."""
        self.awaited.restore()
        for key in self.awaited.values:
            self._index(key, left)


def _bits(first: int, end: int) -> int:
    """The size of the buckets that list this range."""
    return max(BUCKET_BITS, (end - first - 1).bit_length())


def _numbers(first: int, end: int, bits: int) -> range:
    return range(first >> bits, (end - 1 >> bits) + 1)

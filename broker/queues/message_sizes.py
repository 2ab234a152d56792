"""The sizes of single messages, with which `Queue.bytes` counts only unfinished messages.

An extent has only the total size of its batch. It counts with that size until it is dropped, unless it has been
*measured*. Each message of a measured extent counts with its own size until it finishes.

A queue with `max_bytes` measures each batch when it is published. Other queues save that work. The primary measures
stored messages later, if their sizes turn out to matter (`broker/node/size_scan.py`).
"""

from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Any, Final

from ..rows.cells import SIZES
from ..rows.row_store import RowKind, Rows, RowStore, fields_of, number
from .extents import Extents
from .message_ranges import Extent
from .ranges import RangeSet

# A row has the running totals of an extent's sizes, from 0 on. If the messages share its size equally, there is no row.
TOTALS: Final[RowKind[Sequence[int]]] = RowKind("cells", SIZES, fields_of, cached_bytes=512 << 10)


class MessageSizes:
    """The measured extents of one queue."""

    __slots__ = ("_extents", "_rows", "bytes", "end", "measured", "searched")

    def __init__(self, extents: Extents, store: RowStore) -> None:
        self._extents = extents
        self._rows = Rows(store, TOTALS, extents.queue_id)
        self.measured = RangeSet()  # The offsets of the measured extents.
        self.end = 0  # No message is measured from this offset on, which is quicker to check than `measured`.
        self.bytes = 0  # The total size of the measured, unfinished messages.
        self.searched = 0  # The primary has found nothing to measure below this offset. This is not replicated.

    def is_measured(self, offset: int) -> bool:
        """Return whether the message's extent is measured."""
        return offset < self.end and self.measured.end_at(offset) is not None

    def is_exact(self, extent: Extent, first: int, end: int) -> bool:
        """Return whether `size` is more than an estimate for these messages."""
        return end - first == extent.total or self.is_measured(first)

    def size(self, extent: Extent, first: int, end: int) -> int:
        """Return the size of an extent's messages [first, end). Unless they are measured, use the extent's average."""
        if not self.is_measured(first):
            return extent.size * (end - first) // extent.count
        low, high = self._totals(extent, (first, end))
        return high - low

    def list_sizes(self, extent: Extent, first: int, end: int) -> list[int]:
        """Return the sizes of the messages [first, end) of a measured extent."""
        return [high - low for low, high in pairwise(self._totals(extent, range(first, end + 1)))]

    def _totals(self, extent: Extent, offsets: Sequence[int]) -> list[int]:
        if (totals := self._rows.get(number(extent.first))) is None:
            return [extent.size * (offset - extent.first) // extent.count for offset in offsets]
        return [totals[offset - extent.first] for offset in offsets]

    def between(self, first: int, end: int) -> int:
        """Return the total size of the measured messages in [first, end)."""
        return sum(self.size(*part) for run in self.measured.within(first, end) for part in self._extents.between(*run))

    def add(self, extent: Extent, sizes: Sequence[int]) -> None:
        """Record the size of each message of an extent. The size of a finished message must be 0."""
        totals = [*accumulate(sizes, initial=0)]
        if totals != [extent.size * index // extent.count for index in range(extent.count + 1)]:
            self._rows.put(number(extent.first), totals)
        self.measured.add(extent.first, extent.end)
        self.end = max(self.end, extent.end)
        self.bytes += totals[-1]

    def drop(self, extent: Extent) -> int:
        """Forget an extent that is being dropped, and return the size with which it still counted."""
        if not self.is_measured(extent.first):
            return extent.size
        self.measured.cut(extent.first, extent.end)
        if (totals := self._rows.get(number(extent.first))) is not None:
            self._rows.remove(number(extent.first), totals)
        return 0

    def pack(self) -> Sequence[Any]:
        """Return the fields for the queue's row in a checkpoint."""
        return (self.bytes, self.end, self.measured.pack()) if self.end else ()

    def restore(self, fields: Sequence[Any]) -> None:
        if fields:
            self.bytes = fields[0]
            self.end = fields[1]
            self.measured = RangeSet.unpack(fields[2])

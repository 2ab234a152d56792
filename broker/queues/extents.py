"""Extents, which record the log entries that hold a queue's messages.

Messages are never copied. A published batch stays in its log entry, and the queue adds an `Extent` that maps a range of
offsets to the bodies in that entry. To deliver a message, the node looks up its extent and reads the entry. Dead
letters, results and moved jobs work the same way: another queue gets an extent that refers to the same entry.

`Queue` drops an extent when all of its messages have finished. `EntryReferences` (`broker/state/entry_references.py`)
counts the extents that refer to each log entry, and the entry is deleted after the last one is dropped.
"""

from collections.abc import Iterator
from typing import Final

from ..rows.row_store import Ranges, RowKind, RowStore, fields_of, number
from .message_ranges import Extent

# The row type for message locations (extents). A cache of 512 KiB of packed rows takes a few MiB of memory once
# unpacked.
EXTENTS: Final = RowKind("extents", b"", lambda raw: Extent(*fields_of(raw)), cached_bytes=512 << 10, read_ahead=32)


class Extents:
    """The extents of one queue in offset order.

    An extent says which log entry holds a range of the queue's messages.
    """

    __slots__ = ("_last", "_rows", "queue_id")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self.queue_id = queue_id
        self._rows = Ranges(store, EXTENTS, queue_id)
        # The result of the last lookup by offset, which the next lookup often needs again.
        self._last: Extent | None = None

    def append(self, extent: Extent) -> None:
        self._rows.put(number(extent.first), extent)

    def replace(self, old_extent: Extent, extent: Extent) -> None:
        self._last = None
        self._rows.put(number(extent.first), extent, old_extent)

    def at(self, offset: int) -> Extent:
        """Return the `Extent` that says which log entry holds the message at `offset`. The message must still exist."""
        last = self._last
        if last is not None and last.first <= offset < last.first + last.count:
            return last
        extent = self._rows.over(offset)
        assert extent is not None, (self.queue_id, offset)
        self._last = extent
        return extent

    def between(self, start: int, end: int) -> Iterator[tuple[Extent, int, int]]:
        """Split the messages [start, end) by the log entry that holds them, yielding (extent, first, end)."""
        while start < end:
            extent = self.at(start)
            stop = min(end, extent.end)
            yield extent, start, stop
            start = stop

    def drop(self, extent: Extent) -> None:
        """Delete the record of where a range of messages is stored, because the messages are no longer needed."""
        if self._last is extent:
            self._last = None
        self._rows.remove(number(extent.first), extent)

    def __bool__(self) -> bool:
        """Return whether the queue has any stored messages.

        Messages dropped since the last checkpoint may still count.
        """
        return self._rows.lowest() is not None

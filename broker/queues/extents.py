"""Which log entries hold the messages of a queue.

Messages are never copied: a published batch stays in its log entry, and the queue adds an `Extent`, which says that
certain offsets are the bodies of that entry. To deliver a message, the node looks up its extent here and reads the
entry. Dead letters, results and moved jobs work in the same way: another queue gets an extent that refers to the same
entry.

When all messages of an extent have ended, `Queue` drops it. `EntryReferences` (`broker/state/entry_references.py`)
counts how many extents refer to a log entry, which is deleted after the last one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ..rows.row_store import Ranges, RowKind, RowStore, fields_of, number
from .message_ranges import Extent

EXTENTS: Final = RowKind("extents", b"", lambda raw: Extent(*fields_of(raw)), cached_bytes=512 << 10)  # some MiB


class Extents:
    """The extents of one queue, in order of offset."""

    __slots__ = ("_last", "_rows", "queue_id")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self.queue_id = queue_id
        self._rows = Ranges(store, EXTENTS, queue_id)
        self._last: Extent | None = None  # the one that was looked up last: the next look-up often wants it again

    def append(self, extent: Extent) -> None:
        self._rows.put(number(extent.first), extent)

    def at(self, offset: int) -> Extent:
        """The extent that holds `offset`, whose message must not have been deleted."""
        last = self._last
        if last is not None and last.first <= offset < last.first + last.count:
            return last
        found = self._rows.over(offset)
        assert found is not None, (self.queue_id, offset)
        self._last = found
        return found

    def between(self, start: int, end: int) -> Iterator[tuple[Extent, int, int]]:
        """The extents over [start, end), each with the part of it that lies inside."""
        while start < end:
            extent = self.at(start)
            stop = min(end, extent.end)
            yield extent, start, stop
            start = stop

    def drop(self, extent: Extent) -> None:
        """Nobody needs the messages of this extent any more."""
        if self._last is extent:
            self._last = None
        self._rows.remove(number(extent.first), extent)

    def __bool__(self) -> bool:
        """Whether there are any, perhaps some that were dropped since the last checkpoint."""
        return self._rows.lowest() is not None

"""Counts the messages of a dead-letter queue by the consumer group in which they failed."""

from collections import Counter

from ...protocol.headers import ORIGIN_GROUP, ORIGIN_QUEUE
from .extents import Extents
from .message_ranges import Extent


class LetterCounts:
    """The numbers of unfinished dead letters below the offset `end`, by topic and group.

    The counts are not part of the replicated state. Each node builds them in memory when a client first asks for them.
    """

    __slots__ = ("by_group", "end")

    def __init__(self) -> None:
        self.by_group: Counter[tuple[str | None, str | None]] = Counter()
        self.end = 0

    def add(self, extent: Extent, count: int) -> None:
        headers = extent.extra_headers or {}
        self.by_group[headers.get(ORIGIN_QUEUE), headers.get(ORIGIN_GROUP)] += count

    def on_finished(self, extents: Extents, first: int, end: int) -> None:
        """Subtract the dead letters [first, end), as far as they have been counted."""
        for extent, start, stop in extents.between(first, min(end, self.end)):
            self.add(extent, start - stop)

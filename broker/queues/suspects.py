"""Which messages may have ended their consumers.

When a consumer dies, nobody knows which of its messages was the cause, or whether any was. So no failure is counted,
unless it had a single one. All others become suspects: the group remembers of how many deaths each of them was a part.
Before these are as many as its `max_failures`, the message is delivered alone (`is_isolated` in commands/retries.py).
Then the next death is a failure of this message, and of no other.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from .ranges import RangeSet

DEATHS_MAX: Final = 4  # more of them are not counted


class Suspects:
    """The suspects of one group."""

    __slots__ = ("_sets",)

    def __init__(self, packed: Sequence[tuple[bytes, bytes]] = ()) -> None:
        # Those that were a part of at least one death, of at least two, and so on.
        self._sets = [RangeSet.unpack(each) for each in packed]

    def pack(self) -> list[tuple[bytes, bytes]]:
        """For a checkpoint."""
        return [each.pack() for each in self._sets]

    def __bool__(self) -> bool:
        return bool(self._sets)

    def add(self, first: int, end: int) -> None:
        """Messages [first, end) were a part of another death."""
        found = [(first, end)]
        for suspects in self._sets:
            known = list(suspects.within(first, end))
            for start, stop in found:
                suspects.include(start, stop)
            found = known
        if found and len(self._sets) < DEATHS_MAX:
            self._sets.append(RangeSet(found))

    def forget(self, first: int, end: int) -> None:
        """Messages [first, end) have ended."""
        for suspects in self._sets:
            for start, stop in list(suspects.within(first, end)):
                suspects.cut(start, stop)
        while self._sets and not self._sets[-1]:
            self._sets.pop()

    def deaths(self, first: int, end: int) -> int:
        """Of how many deaths a message was a part; of several messages the highest number."""
        for number, suspects in enumerate(self._sets):  # who was a part of two deaths was a part of one, too
            if next(suspects.within(first, end), None) is None:
                return number
        return len(self._sets)

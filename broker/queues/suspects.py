"""Tracks suspects, which are messages that may have crashed their consumers.

When a consumer dies, it is unknown which of its messages was the cause, if any. So a failure is counted only if the
consumer held a single message. Otherwise all its messages become suspects, and the group counts how many crashes each
one was involved in. Before that count reaches `max_failures`, the message is delivered alone (`is_isolated` in
commands/retries.py). The next crash then counts as a failure of that message only.
"""

from collections.abc import Sequence
from typing import Final

from .ranges import RangeSet

DEATHS_MAX: Final = 4  # The most consumer crashes that are counted for one message.


class Suspects:
    """The messages of one group that were leased when a consumer crashed."""

    __slots__ = ("_sets",)

    def __init__(self, packed: Sequence[tuple[bytes, bytes]] = ()) -> None:
        # The first set holds the messages involved in at least one crash, the second in at least two, and so on.
        self._sets = [RangeSet.unpack(ranges) for ranges in packed]

    def pack(self) -> list[tuple[bytes, bytes]]:
        """Return the sets of suspected messages in the form that a checkpoint stores."""
        return [suspects.pack() for suspects in self._sets]

    def __bool__(self) -> bool:
        return bool(self._sets)

    def add(self, first: int, end: int) -> None:
        """Record that the messages [first, end) were leased to yet another consumer that crashed."""
        # Move each message up one level: all of them enter the first set, and those that were in a set already also
        # enter the next one.
        to_add = [(first, end)]
        for suspects in self._sets:
            already_in_set = list(suspects.within(first, end))
            for start, stop in to_add:
                suspects.include(start, stop)
            to_add = already_in_set
        if to_add and len(self._sets) < DEATHS_MAX:
            self._sets.append(RangeSet(to_add))

    def forget(self, first: int, end: int) -> None:
        """Forget the messages [first, end), because they have finished."""
        for suspects in self._sets:
            for start, stop in list(suspects.within(first, end)):
                suspects.cut(start, stop)
        while self._sets and not self._sets[-1]:
            self._sets.pop()

    def deaths(self, first: int, end: int) -> int:
        """Return the highest number of crashes that any of the messages [first, end) was involved in."""
        # Each set holds the messages with one more crash, so it is a subset of the one before it.
        for number, suspects in enumerate(self._sets):
            if next(suspects.within(first, end), None) is None:
                return number
        return len(self._sets)

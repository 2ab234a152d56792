"""Conversion between the broker's two clocks: log time and the wall clock.

*Log time* is elapsed time, as recorded in the timestamps of the log. It continues from one primary to the next and
never decreases. Leases, delays, TTLs and retention use log time.

A machine's *wall clock* may be wrong and can be changed at any time. Absolute due times, such as 23:59, use the wall
clock. The code calls such a due time a *moment*.

The log records how far the primary's wall clock is ahead of log time, and `SetClock` changes that offset. Times shown
to users are converted with the current offset when they are read. So a clock that was wrong for a while leaves no wrong
timestamps behind.
"""

from typing import Final

MOMENT: Final = 1 << 60  # A `due_ms` of at least this value is a wall-clock time with this constant added.


class WallClock:
    """Converts between log time and wall-clock time. `offset_ms` is how far the wall clock is ahead of log time."""

    __slots__ = ("offset_ms",)

    def __init__(self) -> None:
        self.offset_ms = 0

    def at(self, stamp_ms: int) -> int:
        """Convert a log time to wall-clock time. 0 means "unknown" and is returned unchanged."""
        return stamp_ms + self.offset_ms if stamp_ms else 0

    def moment(self, stamp_ms: int) -> int:
        """Convert a log time to the form in which `due_ms` stores wall-clock times, which has MOMENT added."""
        return MOMENT + stamp_ms + self.offset_ms

    def stamp_ms(self, due_ms: int) -> int:
        """Convert a `due_ms` value to log time, assuming that the wall clock is not changed before then."""
        return due_ms if due_ms < MOMENT else due_ms - MOMENT - self.offset_ms

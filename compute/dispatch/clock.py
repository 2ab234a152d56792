"""The dispatcher's only source of time. A pool passes the system's clocks, and the simulated pool passes its own."""

from collections.abc import Callable
from typing import NamedTuple


class Clock(NamedTuple):
    """`now_s` reads the monotonic clock, which the worker processes share. `wall_ns` reads the time since 1970."""

    now_s: Callable[[], float]
    wall_ns: Callable[[], int]

    def now_ms(self) -> int:
        return int(1000 * self.now_s())

    def wall_us(self, at_s: float) -> int:
        """Convert a time on the monotonic clock to microseconds since 1970."""
        return self.wall_ns() // 1000 - int(1e6 * (self.now_s() - at_s))

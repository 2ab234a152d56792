"""The clocks of the machine, and warnings about a wall clock that is wrong or was set."""

from __future__ import annotations

import logging
import time

from ...peers.units import duration_text
from ..node.turn_context import TurnContext

CHECK_MS = 500  # from one look at the wall clock to the next
READ_NS = 10_000_000  # a look that took longer was interrupted, and says nothing
STEP_MS = 10_000  # a step of the wall clock that is worth a line in the log
SLEEP_MS = 1_000  # shorter ones make no difference to a lease
APART_MS = 1_000  # between the wall clocks of two nodes
APART_FOR_MS = 10_000  # a replica that has just started does not have the latest entries yet
AGAIN_MS = 3_600_000  # from one warning about that to the next
logger = logging.getLogger("penstock.daemon")


class Clock:
    """`now_ms` counts elapsed time, also while the machine is suspended. It begins with what the wall clock shows, but
    does not follow it. `wall_ahead_ms`: how far the wall clock is ahead of it. `slept_ms`: for how long the machine was
    suspended before the last `check`."""

    def __init__(self) -> None:
        self._start_ms = time.time_ns() // 1_000_000 - _elapsed_ns() // 1_000_000
        self.wall_ahead_ms = 0
        self.slept_ms = 0
        self._asleep_ns = _asleep_ns()
        self.check_ms = 0  # when to call `check`

    def now_ms(self) -> int:
        return self._start_ms + time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000

    def check(self, now_ms: int) -> None:
        """Look at the wall clock, and whether the machine was suspended."""
        self.check_ms = now_ms + CHECK_MS
        before_ns, self._asleep_ns = self._asleep_ns, _asleep_ns()
        slept_ms = (self._asleep_ns - before_ns) // 1_000_000
        self.slept_ms = slept_ms if slept_ms >= SLEEP_MS else 0
        before_ns, wall_ns, after_ns = _elapsed_ns(), time.time_ns(), _elapsed_ns()
        if after_ns - before_ns < READ_NS:
            self.wall_ahead_ms = wall_ns // 1_000_000 - after_ns // 1_000_000 - self._start_ms


def _elapsed_ns() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def _asleep_ns() -> int:
    """For how long the machine was suspended since it started: only one of the two clocks counts that."""
    return _elapsed_ns() - time.clock_gettime_ns(time.CLOCK_MONOTONIC)


class ClockLog:
    """Logs what the state says about the wall clocks of the nodes."""

    def __init__(self, context: TurnContext, now_ms: int) -> None:
        self._offset_ms = context.state.clock.offset_ms
        self._due_ms = now_ms + APART_FOR_MS

    def look(self, now_ms: int, context: TurnContext) -> None:
        """Call this between two turns."""
        offset_ms = context.state.clock.offset_ms
        if abs(offset_ms - self._offset_ms) >= STEP_MS:
            logger.warning(
                "the wall clock shows %s than the log expected: it was set, or no node ran for more than a day. "
                "Due times and cron lines follow it; delays, leases, times to live and retention do not",
                _way(offset_ms - self._offset_ms, "{} more", "{} less"),
            )
        self._offset_ms = offset_ms
        if abs(context.clock_ahead_ms) < APART_MS:
            self._due_ms = now_ms + APART_FOR_MS
        elif now_ms >= self._due_ms:
            self._due_ms = now_ms + AGAIN_MS
            logger.warning(
                "the wall clock of this node is %s that of the primary: synchronise the clocks, or due times will jump "
                "when this node becomes the primary",
                _way(context.clock_ahead_ms, "{} ahead of", "{} behind"),
            )


def _way(ms: int, forward: str, back: str) -> str:
    """A difference of clocks in words."""
    return (forward if ms > 0 else back).format(duration_text(round(abs(ms) / 1000) * 1000))

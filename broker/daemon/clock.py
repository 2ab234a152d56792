"""The machine's clocks, and warnings about a wall clock that is wrong or has been changed."""

import logging
import time

from ...common.system import system
from ...common.units import duration_text
from ..node.turn_context import TurnContext

CHECK_MS = 500  # The interval between checks of the wall clock.
READ_NS = 10_000_000  # A clock reading that took longer than this was interrupted, and is discarded.
STEP_MS = 10_000  # Jumps of the wall clock of at least this size are logged.
SLEEP_MS = 1_000  # Shorter suspensions of the machine are ignored, because they make no difference to a lease.
SKEW_MS = 1_000  # The difference between the wall clocks of two nodes that triggers a warning.
# Two nodes' clocks must differ for this long before a warning is logged. A replica that has just started may see a
# false difference, because it lacks the latest log entries.
SKEW_DURATION_MS = 10_000
# The interval between repeated warnings that this node's clock differs from the primary's.
REPEAT_INTERVAL_MS = 3_600_000
logger = logging.getLogger("penstock.daemon")


class Clock:
    """A monotonic clock that keeps counting while the machine is suspended.

    `now_ms` starts at the wall-clock time but does not follow later changes to the wall clock. `wall_ahead_ms` is how
    far the wall clock is ahead of `now_ms`. `slept_ms` is how long the machine was suspended between the last two calls
    of `check`.
    """

    def __init__(self) -> None:
        self._start_ms = time.time_ns() // 1_000_000 - _read_elapsed_ns() // 1_000_000
        self.wall_ahead_ms = 0
        self.slept_ms = 0
        self._asleep_ns = _read_asleep_ns()
        self.check_ms = 0  # The time at which `check` should next be called.

    def now_ms(self) -> int:
        return self._start_ms + time.clock_gettime_ns(system.ELAPSED_CLOCK) // 1_000_000

    def check(self, now_ms: int) -> None:
        """Update `wall_ahead_ms` and `slept_ms` from the system clocks."""
        self.check_ms = now_ms + CHECK_MS
        before_ns = self._asleep_ns
        self._asleep_ns = _read_asleep_ns()
        slept_ms = (self._asleep_ns - before_ns) // 1_000_000
        self.slept_ms = slept_ms if slept_ms >= SLEEP_MS else 0

        # Read the wall clock between two readings of the monotonic clock, to detect whether the process was
        # interrupted.
        before_ns = _read_elapsed_ns()
        wall_ns = time.time_ns()
        after_ns = _read_elapsed_ns()
        if after_ns - before_ns < READ_NS:
            self.wall_ahead_ms = wall_ns // 1_000_000 - after_ns // 1_000_000 - self._start_ms


def _read_elapsed_ns() -> int:
    return time.clock_gettime_ns(system.ELAPSED_CLOCK)


def _read_asleep_ns() -> int:
    """Return the total time that the machine has been suspended since boot."""
    return _read_elapsed_ns() - time.clock_gettime_ns(system.AWAKE_CLOCK)


class ClockLog:
    """Logs a warning when the wall clock jumps, or when it differs from the primary's wall clock."""

    def __init__(self, context: TurnContext, now_ms: int) -> None:
        self._offset_ms = context.state.clock.offset_ms  # The wall clock minus the log's time, at the last check.
        self._due_ms = now_ms + SKEW_DURATION_MS  # The earliest time for a warning that the clocks differ.

    def check(self, now_ms: int, context: TurnContext) -> None:
        """Check the clocks and log any warnings. Call this between iterations of the main loop."""
        # A change of the offset means that the wall clock has jumped.
        offset_ms = context.state.clock.offset_ms
        if abs(offset_ms - self._offset_ms) >= STEP_MS:
            logger.warning(
                "the wall clock shows %s than the log expected: it was set, or no node ran for more than a day. "
                "Due times and cron lines follow it; delays, leases, TTLs and retention do not",
                _format_difference(offset_ms - self._offset_ms, "{} more", "{} less"),
            )
        self._offset_ms = offset_ms

        # Warn about a difference from the primary's clock only if it lasts.
        if abs(context.clock_ahead_ms) < SKEW_MS:
            self._due_ms = now_ms + SKEW_DURATION_MS
        elif now_ms >= self._due_ms:
            self._due_ms = now_ms + REPEAT_INTERVAL_MS
            logger.warning(
                "the wall clock of this node is %s the primary's: synchronise the clocks, or due times will jump "
                "when this node becomes the primary",
                _format_difference(context.clock_ahead_ms, "{} ahead of", "{} behind"),
            )


def _format_difference(ms: int, forward: str, back: str) -> str:
    """Format a clock difference, using the template `forward` if it is positive and `back` otherwise."""
    return (forward if ms > 0 else back).format(duration_text(round(abs(ms) / 1000) * 1000))

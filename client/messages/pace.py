"""Adaptive prefetching: how many messages a consumer leases in advance by default.

With too few, each `receive` waits for the broker. With too many, other consumers sit idle. The target is the number of
messages that the application handles in `AHEAD_MS` at its recent speed. It starts at 0, and during the first `AHEAD_MS`
it at most doubles with each update, because the first messages may have been unusually fast.
"""

AHEAD_MS = 200  # prefetch enough messages for this much work, which is several times the duration of a pull
AHEAD_MAX = 2_000  # the most messages to prefetch; one reply brings up to half of them
STUCK_CHECK_MS = (
    2 * AHEAD_MS
)  # the interval between checks for prefetched messages that are stuck behind a slow message
STUCK_FACTOR = 5  # prefetched messages count as stuck if handling them would take this many times `STUCK_CHECK_MS`


class Pace:
    """An estimate of how fast the application handles messages. `ahead` is the number of messages to prefetch."""

    def __init__(self, now_ms: int) -> None:
        self.ahead = 0
        self._updated_ms = now_ms  # when the estimate was last updated
        self._handled_count = 0  # the number of handled messages counted so far
        # A decaying sum of the application's working time. `_recent_handled` is the matching sum of handled messages.
        self._work_ms = 0.0
        self._recent_handled = 0.0

    def update(self, now_ms: int, received_count: int, in_hand: int) -> None:
        """Update the speed estimate, and set `ahead` to the number of messages that are handled in AHEAD_MS.

        The application has received `received_count` messages in total, and has not settled `in_hand` of them.
        """
        self._work_ms += now_ms - self._updated_ms
        self._updated_ms = now_ms
        # At first, messages that are received but not yet acked do not count as handled, because threads may still be
        # working on them. After AHEAD_MS they count, because the application is probably holding them to ack them
        # together.
        is_warmed_up = self._work_ms > AHEAD_MS
        handled = received_count if is_warmed_up else received_count - in_hand
        if handled > self._handled_count:
            self._recent_handled += handled - self._handled_count
            self._handled_count = handled
            # Before the estimate is warmed up, `ahead` may only double. The minimum of 0.1 ms avoids a division by
            # zero.
            limit = AHEAD_MAX if is_warmed_up else min(AHEAD_MAX, 2 * self.ahead + 1)
            self.ahead = int(min(limit, AHEAD_MS * self._recent_handled / max(self._work_ms, 0.1)))

        # Halve both sums, so that the recent speed counts most.
        if is_warmed_up:
            self._work_ms /= 2
            self._recent_handled /= 2

    def skip_idle_time(self, now_ms: int) -> None:
        """Leave the time since the last update out of the speed estimate, because the application was idle."""
        self._updated_ms = now_ms

    def reset(self) -> None:
        """Reset the speed estimate, because the queue ran empty or a message took unusually long."""
        self.ahead = 0
        self._work_ms = self._recent_handled = 0.0

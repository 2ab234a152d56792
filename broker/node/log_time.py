"""Log time, which is the elapsed time used to timestamp log entries.

A node is given `now_ms`, which counts elapsed time from an arbitrary start. Log time is `now_ms` plus `ahead_ms`. A
replica learns the log time from each heartbeat, so log time continues under the next primary, whatever that node's wall
clock shows.

After the whole cluster restarts, only the wall clock can tell how long it was down. The wall clock may be wrong by
years, and advancing log time cannot be undone, because messages would have expired. So the downtime counts as at most
DOWNTIME_MAX_MS.
"""

from ..state.state import State

DOWNTIME_MAX_MS = 24 * 3_600_000


class LogTime:
    """The offset between this node's clock and log time, which is the clock of the log entries' timestamps.

    `is_known` is true once the node has been the primary or has heard from one.
    """

    def __init__(self) -> None:
        self.ahead_ms = 0
        self.is_known = False

    def on_stamp_received(self, stamp_ms: int, now_ms: int) -> None:
        """Update the offset between this node's clock and log time from a timestamp that the primary sent.

        The largest offset is kept, because it comes from the message with the lowest latency.
        """
        if stamp_ms and (not self.is_known or stamp_ms - now_ms > self.ahead_ms):
            self.ahead_ms = stamp_ms - now_ms
            self.is_known = True

    def estimate(self, state: State, now_ms: int, wall_ms: int) -> None:
        """Estimate the current log time, using the wall clock to tell how long ago the last entry was written.

        An empty log starts at the wall-clock time.
        """
        downtime_ms = wall_ms - state.clock.at(state.stamp_ms)
        if state.stamp_ms:
            downtime_ms = max(0, min(downtime_ms, DOWNTIME_MAX_MS))
        self.ahead_ms = state.stamp_ms + downtime_ms - now_ms

    def begin(self, state: State, now_ms: int, wall_ms: int) -> None:
        """Set the offset between this node's clock and log time when the node has become the primary.

        The node must have applied the whole log.
        """
        if not self.is_known:
            self.estimate(state, now_ms, wall_ms)
        self.ahead_ms = max(self.ahead_ms, state.stamp_ms - now_ms)
        self.is_known = True

"""Counts each user's connections and request rate on this node."""

from collections import deque

AVERAGED_S = 10.0  # Rates are averaged over this period, so a user may exceed the rate briefly after being idle.
# A small amount that is added to a computed allowance, so that floating-point error does not round it down.
ROUNDING_MARGIN = 1e-3


class EventRateLimiter:
    """A rate limiter for events per second, averaged over AVERAGED_S.

    It uses the generic cell rate algorithm, like a queue's `RateLimiter`: the allowance refills steadily. Times are in
    seconds of the monotonic clock.
    """

    __slots__ = ("_full_s",)

    def __init__(self) -> None:
        self._full_s = 0.0  # The time at which the rate limiter's allowance of events will be full again.

    def allowance(self, rate: int, now_s: float) -> int:
        """Return how many events are allowed right now."""
        return int(rate * min(AVERAGED_S, now_s + AVERAGED_S - self._full_s) + ROUNDING_MARGIN)

    def count(self, rate: int, now_s: float, events: int) -> None:
        """Record that `events` events have happened. Any excess is forgiven, so the allowance never drops below 0."""
        self._full_s = min(max(self._full_s, now_s) + events / rate, now_s + AVERAGED_S)


class UserLoad:
    """The connection count and rate limiters of one user.

    The gate's thread calls `admit` and `count_connections`. The broker's loop counts the connections that have sent a
    message (`identified`), and how many of those have `closed`. So each counter is written by only one thread.
    """

    __slots__ = ("_admitted_s", "_last_identified", "arrivals", "closed", "identified", "requests")

    def __init__(self) -> None:
        self.arrivals = EventRateLimiter()  # The rate limiter for new connections, used by the `ConnectionGate` thread.
        self.requests = EventRateLimiter()  # The rate limiter for requests, used by the broker's loop.
        self.identified = 0
        self.closed = 0
        self._admitted_s: deque[float] = deque()  # The admission times of connections that have not sent a message yet.
        self._last_identified = 0  # The value of `identified` at the last call of `count_connections`.

    def admit(self, now_s: float) -> None:
        self._admitted_s.append(now_s)

    def count_connections(self, since_s: float) -> int:
        """Return the number of the user's open connections.

        A connection that was admitted before `since_s` and has not sent anything counts as closed.
        """
        identified = self.identified
        closed = self.closed
        # Connections that have sent their first message since the last call now count as `identified`.
        for _ in range(min(identified - self._last_identified, len(self._admitted_s))):
            self._admitted_s.popleft()
        self._last_identified = identified
        # Drop the connections that have been silent for too long.
        while self._admitted_s and self._admitted_s[0] < since_s:
            self._admitted_s.popleft()
        return identified - closed + len(self._admitted_s)

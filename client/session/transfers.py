"""Decides how much longer a session waits because large messages are crossing its connection (decision 64).

Three things say that a silent node may only be busy: the kernel's counters, the size of what was sent, and the node's
own `progress` notices. Where there are no counters, the size alone decides, and each failed attempt prolongs the next.
"""

from collections.abc import Collection
from typing import Final
from weakref import WeakKeyDictionary

from ...common.errors import TooLarge
from ...common.flow import HANDLED_BYTES_PER_MS, LARGE_BYTES
from .request import Request

ASSUMED_BYTES_PER_MS: Final = 1_000  # Without counters, a link is first assumed to carry about 10 Mbit/s.
# The broker closes a connection on which one frame takes this long. So no attempt needs to last longer.
CROSSING_MS: Final = 29_000
ATTEMPTS_MAX: Final = 2  # After so many of those attempts, a request fails.
RECHECK_MS: Final = 500


class Transfers:
    """The large requests and replies of one session. `has_counters` is false if their progress cannot be seen."""

    def __init__(self) -> None:
        self.has_counters = True
        self.answered_ms = 0  # When the latest reply arrived.
        self.answered_requested_ms = 0  # When the request of that reply was made.
        self._moved_since_ms = self._moved_ms = 0  # Data last moved at some time between these two.
        self._reply_bytes = WeakKeyDictionary[Request, int]()  # The sizes that the node has announced.
        self._attempts = WeakKeyDictionary[Request, list[int]]()  # How long each failed attempt lasted.
        # The endpoint of the last broken connection, and how long each stuck request had waited on it, in ms.
        self._broken: tuple[str | None, dict[Request, int]] = None, {}

    def on_data_moved(self, since_ms: int, now_ms: int) -> None:
        self._moved_since_ms = max(since_ms, self._moved_since_ms)
        self._moved_ms = now_ms

    def record_reply_size(self, request: Request, size: int) -> None:
        """Record that the node has started to send a large reply."""
        self._reply_bytes[request] = size

    def compute_grace(self, outstanding: Collection[Request]) -> int:
        """Return for how many more milliseconds than usual the node may be silent."""
        size = sum(size for size in map(self._measure, outstanding) if size >= LARGE_BYTES)
        failed_totals_ms = (sum(times) for request, times in self._attempts.items() if not request.done)
        failed_ms = min(CROSSING_MS, max(failed_totals_ms, default=0))
        return size // (HANDLED_BYTES_PER_MS if self.has_counters else ASSUMED_BYTES_PER_MS) + 2 * failed_ms

    def extend(self, due_ms: int, overdue_max_ms: int) -> int:
        """Return how long to wait for a reply that became due at `due_ms`, and may be `overdue_max_ms` late.

        Traffic counts only while the reply may still be behind it, and not once later requests are answered.
        """
        if self.answered_requested_ms > due_ms:
            return due_ms + overdue_max_ms
        return max(max(due_ms, self._moved_since_ms) + overdue_max_ms, self._moved_ms + RECHECK_MS)

    def record_break(self, endpoint: str | None, outstanding: Collection[Request], now_ms: int) -> None:
        """Remember what was under way when a connection was lost or given up."""
        stuck = [request for request in outstanding if request in self._reply_bytes][:1]
        stuck = stuck or [request for request in outstanding if self._measure(request) >= LARGE_BYTES][:1]
        self._broken = endpoint, {request: now_ms - max(request.sent_ms, self.answered_ms) for request in stuck}

    def take_hopeless(self, endpoint: str | None) -> list[tuple[Request, TooLarge]]:
        """Count the failed attempts after a reconnect, and return the requests that should not be sent again.

        Each request comes with the error to raise. A large request is hopeless after ATTEMPTS_MAX attempts that each
        lasted CROSSING_MS. Attempts count only if the client has reconnected to the same `endpoint`, because otherwise
        the node may be to blame rather than the link.
        """
        (previous_endpoint, stuck) = self._broken  # `record_break` has noted how long each request had waited.
        self._broken = (None, {})

        hopeless = []
        if previous_endpoint == endpoint:
            for request, lasted_ms in stuck.items():
                attempts_ms = self._attempts.setdefault(request, [])
                attempts_ms.append(lasted_ms)
                size = self._measure(request)
                if (
                    size >= LARGE_BYTES
                    and sum(attempt_ms >= CROSSING_MS for attempt_ms in attempts_ms) >= ATTEMPTS_MAX
                    and not request.done
                ):
                    subject = "the reply to" if request in self._reply_bytes else "the request"
                    error = TooLarge(
                        f"{subject} {request.op!r} has {size / 2**20:.1f} MiB, and did not get through the link "
                        f"to {endpoint} in {len(attempts_ms)} attempts and {sum(attempts_ms) // 1000} s",
                        "one message must cross the link in 30 s: use smaller messages or a faster link, or pass the "
                        "data as a job's argument, which is sent in parts",
                    )
                    hopeless.append((request, error))
        return hopeless

    def _measure(self, request: Request) -> int:
        """Return the announced size of the reply in bytes, or else the size of the request."""
        return self._reply_bytes.get(request) or sum(map(len, request.frames))

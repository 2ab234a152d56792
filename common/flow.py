"""Tells a slow connection from a silent one (decision 64). This module does no I/O.

libzmq shows only whole messages, so a large message that is still arriving looks like silence. But the kernel counts
every byte.
"""

from typing import Final, NamedTuple

BULK_BYTES: Final = 4_096  # This is more than heartbeats and pings add up to between two samples.
# Slower traffic is no progress. So a transfer can postpone a timeout only for a time that its size determines.
SLOWEST_BYTES_PER_MS: Final = 16
LARGE_BYTES: Final = 64 << 10  # A smaller message crosses any usable link well within the shortest timeout.
# A process is silent while it encrypts a message or writes it to disk, and a busy machine may do that this slowly.
HANDLED_BYTES_PER_MS: Final = 20_000


class ByteCounts(NamedTuple):
    """The bytes that a connection has received, that the other side has acknowledged, and that wait to be sent."""

    received: int = 0
    acked: int = 0
    queued: int = 0


class Flow:
    """The progress of one connection between the last two calls of `update`, at `since_ms` and `updated_ms`."""

    def __init__(self, now_ms: int) -> None:
        self.since_ms = self.updated_ms = now_ms
        self.is_arriving = self.is_leaving = False  # Whether a large transfer makes progress, in each direction.
        self.is_quiet = False  # True if not a single byte has arrived.
        self._counts = ByteCounts()

    def update(self, counts: ByteCounts, now_ms: int) -> None:
        """Take a new sample of the kernel's counters, and set the three flags from the change since the last sample."""
        previous = self._counts
        self._counts = counts
        self.since_ms = self.updated_ms
        self.updated_ms = now_ms

        # Fewer bytes than this may be only heartbeats, or are too slow to count as progress.
        min_bytes = max(BULK_BYTES, SLOWEST_BYTES_PER_MS * (now_ms - self.since_ms))
        self.is_arriving = counts.received - previous.received >= min_bytes
        # The kernel also acknowledges the pings and small messages for a hung process, so only a backlog counts.
        self.is_leaving = (
            counts.acked - previous.acked >= min_bytes and max(counts.queued, previous.queued) >= BULK_BYTES
        )
        # Some sandboxes always report 0 received bytes, which must not count as silence.
        self.is_quiet = counts.received == previous.received and previous.received > 0

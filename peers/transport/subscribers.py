"""Limits the memory used by broadcasts that are queued for a frozen, disconnected or slow node.

libzmq limits a subscriber's queue by the number of messages, but each message may have megabytes. So this module counts
the published bytes, and asks the kernel how many were delivered. A connection with too large a backlog is closed. Its
node reconnects when it can, and fetches the missing entries from the log.
"""

import logging
from typing import Final

import zmq

from ...common.sockets.kernel_socket import KernelSocket
from .incoming import connection_of

# The most bytes of committed log entries that may be queued for one node. This exceeds the default maximum message
# size.
WAITING_BYTES: Final = 72 << 20
CHECK_INTERVAL_BYTES: Final = 4 << 20  # The connections are checked each time this many bytes have been published.

logger = logging.getLogger("penstock.peering")


class Subscribers:
    """The connections that receive this node's broadcasts."""

    def __init__(self) -> None:
        self._published_bytes = 0
        self._checked_bytes = 0
        # Maps a file descriptor to (connection, bytes published, bytes delivered). The counts date from the last time
        # that the connection had no backlog.
        self._connections: dict[int, tuple[KernelSocket, int, int]] = {}

    def track(self, subscription: zmq.Frame) -> None:
        """Start tracking the connection on which this subscription arrived."""
        connection = connection_of(subscription)
        if connection is not None and self._connections.get(connection.fd, (None,))[0] != connection:
            self._connections[connection.fd] = (
                connection,
                self._published_bytes,
                connection.count_outgoing_bytes()[0] or 0,
            )

    def count(self, size: int) -> None:
        """Record that `size` bytes were published."""
        self._published_bytes += size

    def end_slow(self, uncommitted_bytes: int) -> None:
        """Close the connections whose backlog of undelivered broadcasts is too large.

        `uncommitted_bytes` is added to the allowed backlog, because the primary already limits the size of the
        uncommitted entries. The check is skipped until CHECK_INTERVAL_BYTES more have been published.
        """
        published = self._published_bytes
        if published - self._checked_bytes < CHECK_INTERVAL_BYTES:
            return
        self._checked_bytes = published

        # The `_then` counts date from the last time that the connection had no backlog.
        for descriptor, (connection, published_then, arrived_then) in [*self._connections.items()]:
            # The kernel reports the bytes that have reached the node (or None if unknown), and the bytes still queued.
            arrived, queued = connection.count_outgoing_bytes()
            if not queued:
                self._connections[descriptor] = connection, published, arrived or 0
                continue
            # The backlog is what has been published since then, minus what has arrived since then.
            backlog_bytes = published - published_then - ((arrived or 0) - arrived_then)
            if backlog_bytes > WAITING_BYTES + uncommitted_bytes:
                del self._connections[descriptor]
                connection.shut_down()
                logger.warning(
                    "%d MiB of the log are queued for the node at %s, which is stopped, cut off or slow: closing "
                    "its connection; it will fetch the missing entries when it reconnects",
                    backlog_bytes >> 20, connection.address,
                )  # fmt: skip

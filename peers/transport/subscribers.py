"""Bounds the memory that broadcasts take while they wait for a node that is frozen, cut off or slow.

libzmq limits the queue of a subscriber by messages, of which each may have megabytes. So the bytes are counted here,
and the kernel says how many have arrived. A connection for which too many wait is ended. Its node connects again when
it can, and fetches the entries from the log.
"""

from __future__ import annotations

import logging
from typing import Final

import zmq

from .incoming import connection_of
from .kernel_socket import KernelSocket

WAITING_BYTES: Final = 72 << 20  # that a majority has, and one node lacks: more than the largest message by default
LOOK_BYTES: Final = 4 << 20  # that are published from one look at the connections to the next

logger = logging.getLogger("penstock.peering")


class Subscribers:
    """The connections that receive the broadcasts of this node."""

    def __init__(self) -> None:
        self._published_bytes = 0
        self._looked_bytes = 0
        # By file descriptor: the connection; how much was published, and had arrived, when nothing waited for it.
        self._known: dict[int, tuple[KernelSocket, int, int]] = {}

    def note(self, subscription: zmq.Frame) -> None:
        """The connection of this frame gets the broadcasts from now on."""
        connection = connection_of(subscription)
        if connection is not None and self._known.get(connection.fd, (None,))[0] != connection:
            self._known[connection.fd] = connection, self._published_bytes, connection.sending()[0] or 0

    def count(self, size: int) -> None:
        """So many bytes were published."""
        self._published_bytes += size

    def end_slow(self, uncommitted_bytes: int) -> None:
        """`uncommitted_bytes` may wait for any node: the primary bounds them itself (rule 17)."""
        published = self._published_bytes
        if published - self._looked_bytes < LOOK_BYTES:
            return
        self._looked_bytes = published
        for descriptor, (connection, published_then, arrived_then) in [*self._known.items()]:
            arrived, queued = connection.sending()
            if not queued:
                self._known[descriptor] = connection, published, arrived or 0
                continue
            waiting = published - published_then - ((arrived or 0) - arrived_then)
            if waiting > WAITING_BYTES + uncommitted_bytes:
                del self._known[descriptor]
                connection.shut()
                logger.warning(
                    "%d MiB of the log wait for the node at %s, which is stopped, cut off or slow: it gets no more "
                    "until it connects again, and then fetches what it lacks",
                    waiting >> 20, connection.address,
                )  # fmt: skip

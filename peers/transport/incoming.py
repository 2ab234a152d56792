"""Knows which node each incoming connection belongs to, and ends the connections of a node at once."""

from __future__ import annotations

import zmq

from .kernel_socket import KernelSocket

SRCFD = int(zmq.SRCFD)


def connection_of(frame: zmq.Frame) -> KernelSocket | None:
    """The connection over which `frame` came. None: it has ended already."""
    try:
        return KernelSocket.of(frame.get(SRCFD))
    except zmq.ZMQError:
        return None


class IncomingConnections:
    """The connections that other nodes have made to the sockets of this one."""

    def __init__(self) -> None:
        self._connections: dict[int, tuple[int, KernelSocket]] = {}  # by file descriptor: its node, and the connection

    def note(self, frame: zmq.Frame, node: int) -> None:
        """Record that `frame` came over a connection of `node`. Few messages come this way: see transport.py."""
        if (connection := connection_of(frame)) is not None:
            self._connections[connection.fd] = node, connection

    @staticmethod
    def end(frame: zmq.Frame) -> None:
        """End the connection over which `frame` came."""
        if (connection := connection_of(frame)) is not None:
            connection.shut()

    def cut(self, node: int) -> None:
        """End all connections of a node."""
        for descriptor, (owner, connection) in list(self._connections.items()):
            if owner == node:
                del self._connections[descriptor]
                connection.shut()

"""Tracks which node each incoming connection belongs to, so that all of a node's connections can be closed."""

import zmq

from ...common.sockets.kernel_socket import KernelSocket

SRCFD = int(zmq.SRCFD)


def connection_of(frame: zmq.Frame) -> KernelSocket | None:
    """Return the connection on which `frame` arrived, or None if it is already closed."""
    try:
        return KernelSocket.of(frame.get(SRCFD))
    except zmq.ZMQError:
        return None


class IncomingConnections:
    """The connections that other nodes have made to this node's sockets."""

    def __init__(self) -> None:
        self._connections: dict[int, tuple[int, KernelSocket]] = {}  # Maps a file descriptor to (node, connection).

    def record(self, frame: zmq.Frame, node: int) -> KernelSocket | None:
        """Record that the connection on which `frame` arrived belongs to `node`. Return the connection if it is new."""
        connection = connection_of(frame)
        if connection is None or self._connections.get(connection.fd) == (node, connection):
            return None
        self._connections[connection.fd] = node, connection
        return connection

    @staticmethod
    def close_connection(frame: zmq.Frame) -> None:
        """Close the connection on which `frame` arrived."""
        if (connection := connection_of(frame)) is not None:
            connection.shut_down()

    def close_all(self, node: int) -> None:
        """Close all connections from a node."""
        for descriptor, (owner, connection) in list(self._connections.items()):
            if owner == node:
                del self._connections[descriptor]
                connection.shut_down()

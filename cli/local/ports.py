"""Reserves local TCP ports for private clusters, whose nodes must keep their addresses across restarts."""

import random
import socket
from typing import Final

from ...common.errors import AlreadyExists, LimitReached

# Linux never assigns these ports to outgoing connections, so they are likely to be free again after a restart.
LASTING_PORTS: Final = range(16384, 32768)
TRIES: Final = 100


class ReservedPorts:
    """Loopback addresses that the system gives to no other process until `close`.

    Each port is bound by a socket that never listens. Another socket with SO_REUSEADDR, which zmq sets, can bind the
    port as well, as long as only one of them listens. So a broker can listen there, stop, and listen there again.
    """

    def __init__(self) -> None:
        self._sockets: list[socket.socket] = []

    def endpoint(self) -> str:
        """Reserve a free loopback port, and return its endpoint."""
        return self._reserve(0)

    def lasting_endpoint(self) -> str:
        """Reserve an address that is likely to be available again after a restart.

        Raise LimitReached if none is free.
        """
        for port in random.sample(LASTING_PORTS, TRIES):
            try:
                return self._reserve(port)
            except OSError:
                continue
        raise LimitReached(f"{TRIES} ports from {LASTING_PORTS.start} on are all in use", "stop some programs")

    def reserve(self, endpoint: str) -> None:
        """Reserve this address. Raises AlreadyExists if another process listens there."""
        try:
            self._reserve(int(endpoint.rpartition(":")[2]), is_ours=True)
        except OSError as error:
            raise AlreadyExists(f"another program listens at {endpoint}", "stop it") from error

    def _reserve(self, port: int, is_ours: bool = False) -> str:
        """Bind `port`, or any free port if it is 0, and return its endpoint.

        `is_ours` binds with SO_REUSEADDR, because connections from our previous run may linger on the port. Other ports
        are bound without it, so that they cannot be reserved twice.
        """
        holder = socket.socket()
        self._sockets.append(holder)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_ours)
        holder.bind(("127.0.0.1", port))
        # Now allow the broker to bind the same port.
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
        return f"tcp://127.0.0.1:{holder.getsockname()[1]}"

    def close(self) -> None:
        """Give all addresses back to the system."""
        while self._sockets:
            self._sockets.pop().close()

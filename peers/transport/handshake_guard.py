"""Stops unauthenticated connections from filling a node's memory during the handshake.

During a handshake, libzmq accepts data up to the maximum message size (tens of megabytes) before it checks the key. So
this guard monitors new connections. When they have sent too much in total, it closes the connection that has sent the
most. Real nodes send almost nothing during this time.

The guard runs in its own thread, because the broker's loop may be busy with a commit while gigabytes arrive. For TCP,
the kernel reports how much each connection has sent. `ConnectionGate` (broker/daemon/connection_gate.py) does the same,
and more, for clients.
"""

import logging
import socket
import threading
import time

import zmq

from ...common.sockets.kernel_socket import KernelSocket
from ...common.sockets.monitor import socket_event

RECEIVED_MAX = 16 << 20  # The maximum total bytes that all new connections may have sent.
# The interval between checks of how much the new connections have sent. It grows by this much for every 20 new
# connections.
CHECK_INTERVAL_MS = 2
WATCH_TIMEOUTS = 2.0  # Watch a new connection for this many handshake timeouts, because libzmq may close it late.
LOG_INTERVAL_S = 60.0
ACCEPTED = int(zmq.EVENT_ACCEPTED)

logger = logging.getLogger("penstock.transport")


class HandshakeGuard:
    """Limits the data that new connections to listening sockets may send.

    `handshake_ms` is libzmq's handshake timeout. `fault` is the exception that stopped the guard's thread, if any.
    """

    def __init__(self, context: zmq.Context[zmq.Socket[bytes]], handshake_ms: int) -> None:
        self.fault: BaseException | None = None
        self._context = context
        self._watch_s = WATCH_TIMEOUTS * handshake_ms / 1000
        self._watched: dict[KernelSocket, float] = {}  # The new connections, with the time until which each is watched.
        self._next_log_s = 0.0  # The earliest time for the next log line.
        self._monitors: list[zmq.Socket[bytes]] = []
        self._stopper, self._stopped = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="penstock-handshakes", daemon=True)

    def watch(self, listener: zmq.Socket[bytes]) -> None:
        """Start guarding a listening socket.

        Call this before `start`, and before binding the socket, because libzmq waits until a socket's monitor has a
        reader.
        """
        endpoint = f"inproc://handshakes-{len(self._monitors)}"
        listener.monitor(endpoint, ACCEPTED)
        monitor = self._context.socket(zmq.PAIR)
        self._monitors.append(monitor)
        # Use no queue limit, or libzmq would stop serving the port while the monitor's queue is full.
        monitor.setsockopt(zmq.RCVHWM, 0)
        monitor.connect(endpoint)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        """Stop the thread and close the monitors. This also works if `start` was never called."""
        self._stopper.close()
        if self._thread.ident is not None:
            self._thread.join()
        self._stopped.close()
        for monitor in self._monitors:
            monitor.close(0)

    def _run(self) -> None:
        """Watch new connections and enforce the limit until `close` is called. Runs in the guard's thread."""
        poller = zmq.Poller()
        for source in (self._stopped, *self._monitors):
            poller.register(source, zmq.POLLIN)
        try:
            # `close` closes the other end of `_stopped`, which makes it readable.
            while self._stopped.fileno() not in dict(poller.poll(self._wait_ms())):
                for monitor in self._monitors:
                    self._watch_accepted(monitor)
                self._enforce_limit()
        # The transport re-raises the error, because without this thread the ports are unprotected.
        except BaseException as error:
            self.fault = error

    def _wait_ms(self) -> int | None:
        return CHECK_INTERVAL_MS * (1 + len(self._watched) // 20) if self._watched else None

    def _watch_accepted(self, monitor: zmq.Socket[bytes]) -> None:
        """Start watching the newly accepted connections."""
        while monitor.poll(0):
            connection = KernelSocket.of(socket_event(monitor.recv_multipart()).value)
            if connection is not None:
                self._watched[connection] = time.monotonic() + self._watch_s

    def _enforce_limit(self) -> None:
        """Close the connections that have sent the most, until the rest have sent at most RECEIVED_MAX bytes in total.

        Connections that are no longer new are not watched anymore.
        """
        now_s = time.monotonic()
        self._watched = {connection: until_s for connection, until_s in self._watched.items() if now_s < until_s}

        received = {connection: connection.count_received_bytes() for connection in self._watched}
        while sum(received.values()) > RECEIVED_MAX:
            largest = max(received, key=lambda connection: received[connection])
            del received[largest], self._watched[largest]
            largest.shut_down()
            if now_s >= self._next_log_s:
                self._next_log_s = now_s + LOG_INTERVAL_S
                logger.warning(
                    "closed the connection of %s: it sent too much data before authenticating", largest.address
                )

"""Keeps other system users away from the sockets of a node that has no keys.

An XPUB socket broadcasts the log without being asked, so a stranger's connection must end before its handshake does.
libzmq holds back each handshake until this guard admits it (ZAP, RFC 27), but does not say which connection is waiting.
So the guard shuts down the strangers among all accepted connections, waits until libzmq has closed them, and then
admits whichever connections are left.

The guard runs in its own thread, so that a slow commit does not delay the handshakes of the other nodes.
"""

import logging
import socket
import threading
import time
from collections.abc import Sequence

import zmq

from ...common.sockets.curve import DOMAIN, ZAP_ENDPOINT
from ...common.sockets.kernel_socket import KernelSocket
from ...common.sockets.monitor import socket_event
from ...common.sockets.sockets import Context, Socket
from ...common.sockets.system_users import SystemUsers, name_system_user

ACCEPTED = int(zmq.EVENT_ACCEPTED)
DISCONNECTED = int(zmq.EVENT_DISCONNECTED)
LOG_INTERVAL_S = 60.0

logger = logging.getLogger("penstock.transport")


class OwnerGuard:
    """Admits only this process's user, root and `system_users` to listening sockets.

    `fault` is the exception that stopped the guard's thread, if any. Nobody can connect after that.
    """

    def __init__(self, context: Context, system_users: Sequence[str | int]) -> None:
        self.fault: BaseException | None = None
        self._context = context
        self._system_users = SystemUsers(system_users)
        self._monitors: list[Socket] = []
        # The strangers' connections that libzmq has yet to close, each as its monitor and its file descriptor.
        self._closing: set[tuple[Socket, int]] = set()
        # The ZAP requests that have no reply yet, in batches. Each batch waits for the connections that were closing
        # when it arrived, so that later strangers cannot hold it up.
        self._waiting: list[tuple[list[list[bytes]], set[tuple[Socket, int]]]] = []
        self._next_log_s = 0.0
        self._zap = context.socket(zmq.ROUTER)
        self._zap.setsockopt(zmq.SNDHWM, 0)
        self._zap.setsockopt(zmq.RCVHWM, 0)
        self._stopper, self._stopped = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="penstock-owner", daemon=True)

    def watch(self, listener: Socket) -> None:
        """Start guarding a listening socket. Call this before `start`, and before binding the socket."""
        listener.setsockopt(zmq.ZAP_DOMAIN, DOMAIN)  # Without a domain, libzmq would not ask.
        endpoint = f"inproc://owner-{len(self._monitors)}"
        listener.monitor(endpoint, ACCEPTED | DISCONNECTED)
        monitor = self._context.socket(zmq.PAIR)
        self._monitors.append(monitor)
        # Use no queue limit, or libzmq would stop serving the port while the monitor's queue is full.
        monitor.setsockopt(zmq.RCVHWM, 0)
        monitor.connect(endpoint)

    def start(self) -> None:
        self._zap.bind(ZAP_ENDPOINT)
        self._thread.start()

    def close(self) -> None:
        """Stop the thread and close the guard's sockets. This also works if `start` was never called."""
        self._stopper.close()
        if self._thread.ident is not None:
            self._thread.join()
        self._stopped.close()
        self._system_users.close()
        for source in (self._zap, *self._monitors):
            source.close(0)

    def _run(self) -> None:
        """Examine new connections and answer their handshakes until `close` is called. Runs in the guard's thread."""
        poller = zmq.Poller()
        for source in (self._stopped, self._zap, *self._monitors):
            poller.register(source, zmq.POLLIN)
        try:
            # `close` closes the other end of `_stopped`, which makes it readable.
            while self._stopped.fileno() not in dict(poller.poll()):
                # libzmq reports a connection before it asks about it. So the events that are read after the requests
                # include all their connections.
                requests = _read_all(self._zap)
                for monitor in self._monitors:
                    for event in _read_all(monitor):
                        self._on_event(monitor, event)
                if requests:
                    self._waiting.append((requests, {*self._closing}))
                self._admit_waiting()
        except BaseException as error:  # The transport re-raises the error.
            self.fault = error

    def _on_event(self, monitor: Socket, frames: list[bytes]) -> None:
        """Shut down a new connection if it is a stranger's, or stop waiting for a connection that has closed."""
        event, fd = socket_event(frames)
        # A new connection also proves that the earlier one with its descriptor is closed.
        for connections in (self._closing, *(awaited for _, awaited in self._waiting)):
            connections.discard((monitor, fd))
        if event != ACCEPTED:
            return

        connection = KernelSocket.of(fd)
        stranger = self._system_users.find_stranger(connection)
        if stranger is None:
            return
        self._closing.add((monitor, fd))
        if connection is not None:
            connection.shut_down()
        # An unknown user is usually a node that has just stopped, or a check of whether the port is open.
        if stranger.user is not None and time.monotonic() >= self._next_log_s:
            self._next_log_s = time.monotonic() + LOG_INTERVAL_S
            logger.warning(
                "refused a connection of the system user %s to the sockets between nodes: if that user runs a node, "
                "list it in security.system_users, or give the nodes keys", name_system_user(stranger.user),
            )  # fmt: skip

    def _admit_waiting(self) -> None:
        """Accept the requests that can no longer come from a stranger's open connection."""
        while self._waiting and not self._waiting[0][1]:
            requests, _ = self._waiting.pop(0)
            for request in requests:
                # The reply repeats the routing id, the delimiter, the version and the request's id. Then come the
                # status code, the status text, the user id and the metadata.
                self._zap.send_multipart([*request[:4], b"200", b"", b"", b""], zmq.NOBLOCK)


def _read_all(source: Socket) -> list[list[bytes]]:
    messages = []
    while source.poll(0):
        messages.append(source.recv_multipart())
    return messages

"""One DEALER socket to one node, which lives as long as one connection.

ZeroMQ must not reconnect by itself, because messages that it had queued for the lost connection would arrive before the
next `hello`. So each connection gets a new socket.
"""

import errno
import itertools
import os
from typing import Any

import zmq

from ...common.errors import LimitReached, Unauthenticated
from ...common.flow import ByteCounts
from ...common.sockets.curve import NO_ROOM
from ...common.sockets.host_search import HostSearch
from ...common.sockets.kernel_socket import count_bytes, has_counters
from ...common.sockets.monitor import socket_event
from ...common.text.endpoints import Endpoint, parse
from ...common.text.ssh_addresses import is_ssh
from .credentials import Credentials, diagnose_handshake
from .plain_socket import is_closed_socket_file
from .polling import Poll, watch
from .ssh_link import SshLink, SshLogins

EVENTS = (
    zmq.EVENT_HANDSHAKE_SUCCEEDED
    | zmq.EVENT_CONNECTED
    | zmq.EVENT_DISCONNECTED
    | zmq.EVENT_CLOSED
    | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)
REASONS: dict[int, str] = {
    zmq.EVENT_DISCONNECTED: "the connection was lost",
    zmq.EVENT_CLOSED: "nobody answers there",
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL: "the handshake failed",
    zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL: "the other side does not speak the ZeroMQ protocol",
    zmq.EVENT_HANDSHAKE_FAILED_AUTH: "the handshake was refused",
}
CLOSED_SOCKET_FILE = (
    "your system user may not open that socket file. If you should have access, the broker's owner can add users with "
    "logins (auth = true under [security] in its daemon.toml), or list your account in system_users there"
)
CONNECTION_LIMIT_HINT = (
    "close some, or ask the broker's admin: its log names the limit, such as [limits] user_connections; after many "
    "wrong passwords from your address, wait a few seconds"
)
FAILED_HANDSHAKES = (zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL)
OPTIONS = {
    zmq.LINGER: 0,
    zmq.SNDHWM: 0,  # no limit on queued messages, because the session already limits the requests in flight
    zmq.RCVHWM: 0,
    # With -1, or with the option IMMEDIATE, libzmq would discard the unread replies when the connection ends. A request
    # that has revoked its own key could not be repeated.
    zmq.RECONNECT_IVL: 2**30,
    zmq.CONNECT_TIMEOUT: 5_000,
    zmq.HANDSHAKE_IVL: 5_000,
    zmq.HEARTBEAT_IVL: 5_000,
    zmq.HEARTBEAT_TIMEOUT: 60_000,  # libzmq also cuts a frame that is still arriving.
    zmq.HEARTBEAT_TTL: 15_000,
    zmq.MAXMSGSIZE: 2**30,
}
# These flags are plain integers, because combining zmq's enums takes longer than the socket calls that use them.
NOBLOCK = int(zmq.NOBLOCK)
SEND_MORE = int(zmq.NOBLOCK | zmq.SNDMORE)
POLL_IN = int(zmq.POLLIN)
SOCKET_EVENTS = int(zmq.EVENTS)
COPY_MAX = 2**18  # frames above this size in bytes are sent without copying; for smaller frames, copying is faster

_monitor_numbers = itertools.count()


class NodeSocket:
    """A ZeroMQ socket to one node, with a monitor for its connection events.

    It is not thread-safe: only the thread that holds the connection's lock may use it.
    """

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        endpoint: str,
        credentials: Credentials | None = None,
        node_key: str = "",
        ssh_logins: SshLogins | None = None,
    ) -> None:
        """Start connecting. Raises zmq.ZMQError for an invalid endpoint.

        `node_key` is the node's public key, needed with `credentials`. `ssh_logins` is the client's SSH state.
        """
        self.endpoint = endpoint
        self.refusal: Unauthenticated | LimitReached | None = None  # why the node refuses this client
        self._credentials = credentials
        self._socket = context.socket(zmq.DEALER)
        self._send: Any = super(zmq.Socket, self._socket).send  # This skips a wrapper that is written in Python.
        self._monitor = context.socket(zmq.PAIR)
        # a host name lookup or an ssh login, which yields the address that libzmq connects to
        self._search: HostSearch | SshLink | None = None
        self._is_resolved = False
        self._fd = -1  # The descriptor of the connection, if the kernel counts its bytes.

        try:
            for option, value in OPTIONS.items():
                self._socket.set(option, value)
            if credentials is not None:
                self._socket.set(zmq.CURVE_PUBLICKEY, credentials.keys.public.encode())
                self._socket.set(zmq.CURVE_SECRETKEY, credentials.keys.secret.encode())
                self._socket.set(zmq.CURVE_SERVERKEY, node_key.encode())

            # libzmq reports connection events on an in-process socket, which `_monitor` reads.
            address = f"inproc://penstock-monitor-{os.getpid()}-{next(_monitor_numbers)}"
            self._socket.monitor(address, EVENTS)
            self._monitor.set(zmq.LINGER, 0)
            self._monitor.connect(address)

            # With ssh or a host name, `read_event` connects later, once the address is known.
            if is_ssh(endpoint):
                self._search = (ssh_logins or SshLogins()).link_to(endpoint)
            elif (target := parse(endpoint)).is_name:
                self._search = HostSearch.of(endpoint)
            else:
                self._connect(target)
        except BaseException:
            self.close()
            raise

        # The first descriptor signals messages, and the others signal connection events.
        self.fds: tuple[int, ...] = (
            self._get_int_option(self._socket, zmq.FD),
            self._get_int_option(self._monitor, zmq.FD),
        )
        if self._search is not None:
            self.fds += (self._search.fd,)

    def _connect(self, target: Endpoint) -> None:
        if isinstance(self._search, SshLink):
            self._socket.set(zmq.SOCKS_PROXY, self._search.proxy.encode())
        self._socket.set(zmq.IPV6, int(":" in target.host))
        self._socket.connect(str(target))

    def send(self, frames: list[bytes]) -> None:
        """Send one message. It may raise zmq.Again if the connection is lost."""
        send = self._send
        *leading_frames, last_frame = frames
        for frame in leading_frames[:2]:  # Only the frames of the payload, which follow these, can be large.
            send(frame, SEND_MORE)
        for frame in leading_frames[2:]:
            send(frame, SEND_MORE, len(frame) <= COPY_MAX)  # The third argument is `copy`.
        send(last_frame, NOBLOCK, len(last_frame) <= COPY_MAX)

    def receive(self) -> list[bytes] | None:
        """Return the next message, or None if the socket is drained, which re-arms its file descriptor."""
        if not self._socket.get(SOCKET_EVENTS) & POLL_IN:  # type: ignore[operator]  # this option is an integer
            return None
        receive = self._socket.recv
        # A `zmq.Frame` says whether more frames follow, which is faster than asking the socket.
        frame = receive(NOBLOCK, copy=False)
        frames = [frame.bytes]
        while frame.more:
            frame = receive(NOBLOCK, copy=False)
            frames.append(frame.bytes)
        return frames

    def read_event(self) -> str | None:
        """Return the next connection event: "" for connected, the reason for a disconnect, or None if there is none.

        This also starts connecting once the host lookup or ssh login is done, and sets `refusal` if the node refuses
        this client. Call this once for each new socket, because its descriptor signals only after a call that found
        nothing.
        """
        search = self._search
        monitor = self._monitor

        # If the host lookup or ssh login has just finished, connect to its result.
        if search is not None and not self._is_resolved and search.is_done:
            search.consume_signal()
            self._is_resolved = True
            if search.resolved_endpoint is None:
                return search.failure_reason
            self._connect(search.resolved_endpoint)

        # Take the next event from the monitor, if there is one.
        if not self._get_int_option(monitor, zmq.EVENTS) & POLL_IN:
            return None
        event = socket_event(monitor.recv_multipart(NOBLOCK))
        kind = event.event
        if kind == zmq.EVENT_CONNECTED:  # The handshake is still to come.
            self._fd = event.value if has_counters(self.endpoint) else -1
            return self.read_event()

        # Record why a handshake has failed. The status NO_ROOM means that the user has too many connections. After a
        # successful handshake, reset the count of broken ones.
        if kind == zmq.EVENT_HANDSHAKE_FAILED_AUTH and event.value == NO_ROOM:
            message = f"{self.endpoint} takes no further connection of this user now"
            self.refusal = LimitReached(message, CONNECTION_LIMIT_HINT, retryable=True)
        elif kind == zmq.EVENT_HANDSHAKE_FAILED_AUTH and self._credentials is not None:
            self.refusal = self._credentials.refused(self.endpoint)
        elif kind in FAILED_HANDSHAKES and event.value != errno.ETIMEDOUT:
            greeting = search.greeting if isinstance(search, SshLink) else None
            self.refusal = diagnose_handshake(self.endpoint, self._credentials, greeting)
        elif kind == zmq.EVENT_HANDSHAKE_SUCCEEDED and self._credentials is not None:
            self._credentials.broken.pop(self.endpoint, None)

        reason = REASONS.get(kind, "")  # Only a successful handshake has no reason.
        if kind == zmq.EVENT_CLOSED and is_closed_socket_file(self.endpoint):
            return CLOSED_SOCKET_FILE
        # If ssh has failed, it knows the reason better than libzmq.
        if isinstance(search, SshLink) and reason:
            return search.failure_reason or reason
        return reason

    def count_bytes(self) -> ByteCounts | None:
        """Return the kernel's counters for the connection, or None if its progress cannot be seen."""
        if self._fd < 0:
            return ByteCounts() if self.endpoint.startswith("ipc://") else None  # A local socket is never slow.
        counts = count_bytes(self._fd)
        return counts if counts.received else None

    @staticmethod
    def _get_int_option(socket: zmq.Socket[bytes], option: int) -> int:
        return socket.get(option)  # type: ignore[return-value]  # these options are integers

    def watch(self, poll: Poll) -> None:
        """Make `poll` return when `receive` or `read_event` may have something."""
        watch(poll, *self.fds)

    def close(self) -> None:
        """Close at once and drop what is queued in zmq."""
        if self._search is not None:
            self._search.close()
        if not self._socket.closed:
            self._socket.disable_monitor()
        self._socket.close(0)
        self._monitor.close(0)

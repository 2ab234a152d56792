"""The ROUTER socket that clients connect to.

libzmq identifies each connection by a *route* (its routing id), which is the first frame of every message on a ROUTER
socket. A client can choose its own route, including the route of a client that has left. So the node identifies a
connection by the number that the `ConnectionGate` assigned to it, and only this module uses routes.

If authentication is enabled, the socket uses the node's key pair, accepts only encrypted connections, and records the
public key of each connection in `keys`. A connection without a key is served only if its system user is admitted.
"""

import contextlib
import ctypes
import math
import os
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

import zmq
from zmq import zmq_poll

from ...common.errors import ProtocolError
from ...common.flow import LARGE_BYTES
from ...common.sockets.curve import KeyPair, raw
from ...common.sockets.listening import CannotListen, bind
from ...common.text.endpoints import parse
from ...protocol import wire
from ...protocol.limits import PAYLOAD_FRAMES_MAX
from ..config import Limits
from ..node.outbox import Frames, Message
from ..node.turn_context import READERS, Counters
from ..storage.data_folder import StartError
from .connection_gate import KEY, NO_KEY, REVOKED_S, ZAP_DOMAIN, ConnectionGate, host_of
from .flow_control import POLL_INTERVAL_MS, Connection, FlowControl

# The receive high-water mark is unlimited. With a limit, libzmq stops reading a connection that has reached it, and if
# the client then disconnects, the next heartbeat aborts the process (libzmq issue 3937). The connection gate limits the
# backlog instead.
RECEIVED_MAX = 0
HANDSHAKE_MS = 10_000
# Use plain integers, because pyzmq's enums cost 2 us per frame in the broker's busiest loop.
NOBLOCK = int(zmq.NOBLOCK)
NOBLOCK_SNDMORE = int(zmq.NOBLOCK | zmq.SNDMORE)
POLLIN = int(zmq.POLLIN)
HEARTBEAT_MS = 10_000
COPY_MAX = 256 << 10  # A larger reply is not copied. For a smaller one, copying is faster than tracking the buffer.
USUAL_FRAMES = 3  # A request has more frames only if its payload is spread over several.
# The name of the ZeroMQ message property that holds the number which `ConnectionGate` assigned to the connection.
NUMBER = b"User-Id"
PEER = "Peer-Address"
HEADERS_BYTES = 27  # The maximum total size of the frame headers of one reply.
SEAL_BYTES = 33  # The bytes that encryption adds to each frame.
KEY_NAME = KEY.decode()
# The timeout for unbinding an endpoint. It normally takes under a millisecond, unless the machine is busy.
UNBIND_S = 5.0
LAST_MESSAGES_S = 0.1  # How long a closed connection's last messages may still be in transit inside libzmq.


class Guests(NamedTuple):
    """Who may connect to the broker of a study, besides its program.

    Clients at the endpoint `for_readers` cannot change anything. If the broker has `node_keys`, it also listens at
    `for_nodes`, where it admits only the public keys `pools` and `readers`.
    """

    for_readers: str
    node_keys: KeyPair | None = None
    for_nodes: str = ""
    pools: str = ""
    readers: str = ""


class ClientSocket:
    """The socket on which the broker serves clients. Only one thread may use it.

    `node_keys` is this node's key pair, or None if authentication is disabled. `is_member` says whether the node
    belongs to a cluster whose nodes have keys. `system_users` may connect without a key, like this process's user and
    root. The `keys` attribute maps each connection to its public key.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        frame_max: int,
        limits: Limits,
        counters: Counters,
        node_keys: KeyPair | None = None,
        is_member: bool = False,
        system_users: Sequence[str | int] = (),
    ) -> None:
        """Create the socket and bind it to `endpoints`. Raises StartError if an endpoint cannot be bound."""
        seed_routes()
        self._is_member = is_member
        self._has_system_users = bool(system_users)
        # This socket needs its own ZeroMQ context, because a context can have only one authentication (ZAP) handler.
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._socket = self._context.socket(zmq.ROUTER)
        self._send: Any = super(zmq.Socket, self._socket).send  # This skips a wrapper that is written in Python.
        for option, value in (
            (zmq.LINGER, 1000), (zmq.SNDHWM, 0), (zmq.RCVHWM, RECEIVED_MAX), (zmq.MAXMSGSIZE, frame_max),
            (zmq.HANDSHAKE_IVL, HANDSHAKE_MS), (zmq.HEARTBEAT_IVL, HEARTBEAT_MS),
            (zmq.HEARTBEAT_TIMEOUT, 3 * HEARTBEAT_MS), (zmq.ROUTER_MANDATORY, 1), (zmq.BACKLOG, 1024),
        ):  # fmt: skip
            self._socket.setsockopt(option, value)

        self._first_route = self._learn_route()
        self._counters = counters
        self.gate = ConnectionGate(self._context, counters, system_users)
        self.flow = FlowControl(self.gate, counters)
        self.keys: dict[bytes, bytes] = {}
        self.listeners: set[bytes] = set()  # The connections that are told about a large reply before it is sent.

        if node_keys is not None:
            self._use_keys(node_keys)
        self.change_limits(limits)
        self.gate.open(self._socket)
        self.endpoints = [self._bind(endpoint) for endpoint in endpoints]

        self.signalled = False  # Whether the file descriptor passed to `watch` became readable.
        self._fd = -1  # The file descriptor passed to `watch`, or -1.
        self._poller = zmq.Poller()
        # The second poller leaves out the client socket. It is used while the node reads no requests.
        self._without_clients = zmq.Poller()
        self._poller.register(self._socket, zmq.POLLIN)
        # Polling this list is faster than reading the socket's EVENTS option, which goes through an enum.
        self._socket_poll_list = [(self._socket, POLLIN)]

        # The client connections, keyed by connection number as the string that libzmq reports.
        self._connections: dict[str, Connection] = {}
        # The client connections, keyed by name (the connection number as bytes).
        self._names: dict[bytes, Connection] = {}
        # Whether `receive` reads new requests before it returns previously postponed ones. This alternates from call to
        # call.
        self._reads_new_first = False
        self._is_drained = False  # Whether the last `receive` emptied the socket.

    def _use_keys(self, node_keys: KeyPair) -> None:
        """Accept only encrypted connections on endpoints that are bound after this call."""
        self.gate.keys = {}
        self._socket.setsockopt(zmq.CURVE_SERVER, 1)
        self._socket.setsockopt(zmq.CURVE_SECRETKEY, node_keys.secret.encode())

    def admit_guests(self, guests: Guests) -> None:
        """Listen for the guests of a private broker, and add their endpoints to `endpoints`. Raises StartError.

        A private broker serves one program. Its guests are read-only clients, and pools on other hosts (see `Guests`).
        libzmq applies the options that a socket had when an endpoint was bound, so earlier endpoints stay as they are.
        """
        # The gate learns the authentication (ZAP) domain of each connection, and treats those in `READERS` as
        # read-only.
        self._socket.setsockopt(zmq.ZAP_DOMAIN, READERS)
        self.endpoints.append(self._bind(guests.for_readers))
        if guests.node_keys is not None:
            # The second endpoint is encrypted and admits only two keys: one with full access, and one that is
            # read-only.
            self.gate.guests = {raw(guests.pools): b"", raw(guests.readers): READERS}
            self._socket.setsockopt(zmq.ZAP_DOMAIN, ZAP_DOMAIN)
            self._socket.setsockopt(zmq.CURVE_SERVER, 1)
            self._socket.setsockopt(zmq.CURVE_SECRETKEY, guests.node_keys.secret.encode())
            self.endpoints.append(self._bind(guests.for_nodes))

    def encrypt(self, node_keys: KeyPair) -> None:
        """Switch to encrypted connections: close all connections and bind the same endpoints again.

        Raises StartError if another process has taken one of the endpoints in the meantime.
        """
        until_s = time.monotonic() + UNBIND_S
        expected_unbound = self.gate.unbound + len(self.endpoints)
        for endpoint in self.endpoints:
            self._socket.unbind(endpoint)
        # libzmq unbinds in the background. Wait until the gate has seen every endpoint close.
        while self.gate.unbound < expected_unbound and time.monotonic() < until_s:
            time.sleep(0.001)

        self._use_keys(node_keys)
        self.endpoints = [self._bind(endpoint) for endpoint in self.endpoints]
        self.cut(self._names)

    def _learn_route(self) -> int:
        """Return the first routing id that libzmq assigns to a connection. Later routing ids count up from it."""
        with self._context.socket(zmq.DEALER) as probe:
            self._socket.bind("inproc://first-route")
            probe.connect("inproc://first-route")
            probe.send(b"")
            route, _ = self._socket.recv_multipart()
            self._socket.unbind("inproc://first-route")
        return int.from_bytes(route[1:])

    def _bind(self, endpoint: str) -> str:
        """Bind the socket to `endpoint`, and return the bound address.

        On failure, close the socket and raise StartError.
        """
        try:
            bound = bind(self._socket, endpoint, self._is_member)
        except CannotListen as error:
            self.close()  # An open socket would stop the context from terminating, so the process would hang.
            raise StartError(error.message, f"{error.hint} Give another with --listen") from error
        path = parse(bound).path
        is_for_other_accounts = self.gate.keys is not None or self._has_system_users
        # A path that starts with "@" is an abstract Unix socket, which has no file.
        if is_for_other_accounts and path and not path.startswith("@"):
            os.chmod(path, 0o666)  # The gate decides which of them are served.
        return bound

    def change_limits(self, limits: Limits) -> None:
        """Apply new limits to both new and existing connections."""
        self.gate.hello_timeout_s = limits.hello_timeout_ms / 1000
        self.gate.backlog_bytes = limits.backlog_bytes
        self.flow.unread_bytes = limits.unread_bytes
        self.flow.unread_timeout_s = limits.unread_timeout_ms / 1000
        self.flow.request_rate = limits.user_request_rate
        self.gate.user_connections = limits.user_connections
        self.gate.user_connection_rate = limits.user_connection_rate

    def slow_down(self) -> None:
        """Throttle users who have sent too many requests.

        Call this several times a second if authentication is enabled.
        """
        self.flow.slow_down(self._names.values())

    def cut(self, names: Iterable[bytes]) -> None:
        """Close these connections after a short delay, because their keys were revoked or their clients were kicked."""
        due_s = time.monotonic() + REVOKED_S
        self.gate.revoked += [(due_s, self._names[name].arrival.socket) for name in names if name in self._names]

    def address_of(self, name: bytes) -> str | None:
        """Return the client's address in human-readable form, or None if the connection is unknown."""
        connection = self._names.get(name)
        return None if connection is None else connection.arrival.socket.address

    def host_of(self, name: bytes) -> str | None:
        """Return the client's host for the audit log. The port is omitted, because it differs for each connection."""
        connection = self._names.get(name)
        return None if connection is None else connection.host

    def take_refused(self) -> list[str]:
        """Return the addresses of the handshakes that were refused since the last call."""
        refused = self.gate.refused
        return [refused.popleft() for _ in range(len(refused))]

    def watch(self, fd: int) -> None:
        """Make `receive` return as soon as this file descriptor is readable."""
        self._fd = fd
        self.share(lambda poller: poller.register(fd, zmq.POLLIN))

    def share(self, register: Callable[[zmq.Poller], None]) -> None:
        """Make `receive` also wake up for other sockets. `register` is called with each poller to add them."""
        register(self._poller)
        register(self._without_clients)

    # -- receiving ----------------------------------------------------------------------------------------------------

    def receive(self, wait_ms: Callable[[], int], messages_max: int, bytes_max: int) -> list[Message]:
        """Wait for requests and return at most `messages_max` of them, with about `bytes_max` bytes in total.

        If `messages_max` is 0, no requests are read and an incoming request does not end the wait. `wait_ms` returns
        the timeout. It is called only if there is nothing to read, so a busy broker does not have to compute it.
        """
        received: list[Message] = []
        flow = self.flow
        receive = self._socket.recv
        connections = self._connections
        self.signalled = False
        size = 0
        new_max = messages_max

        # Start with the postponed requests (`flow.lines`), or else wait for a new request. A connection is "held" while
        # it is paused or rate-limited.
        if flow.held_connections:
            flow.release()
        if flow.lines and messages_max:
            received, size, new_max = self._take_postponed_in_turn(messages_max, bytes_max)
        elif not (messages_max and zmq_poll(self._socket_poll_list, 0)) and not self._wait(wait_ms(), messages_max > 0):
            # No request was waiting, and none has arrived during the wait.
            self._is_drained = messages_max > 0
            return received

        # Read the new requests. Each consists of a frame with the route, followed by the frames of the request.
        self._is_drained = False
        for count in range(new_max):
            try:
                route_frame = receive(NOBLOCK, copy=False)
            except zmq.Again:
                self._is_drained = True
                break
            number = route_frame.get(NUMBER)
            connection = connections[number] if number in connections else self._register_connection(route_frame)

            frames, read_bytes = self._read_request(route_frame, connection.seal_bytes)
            size += read_bytes
            connection.arrival.read_bytes += read_bytes
            connection.arrival.read_count += 1
            if connection.is_held:
                self._hold_or_refuse(connection, frames)
            else:
                received.append((connection.name, frames))

            is_full = size >= bytes_max
            # The first request is usually the only one waiting, and polling for more is cheaper than catching
            # `zmq.Again`.
            self._is_drained = count == 0 and not is_full and not zmq_poll(self._socket_poll_list, 0)
            if is_full or self._is_drained:
                break

        # If it was the turn of the new requests to go first, add postponed requests now.
        if self._reads_new_first and flow.lines and size < bytes_max:
            received += flow.take(messages_max, bytes_max - size)
        return received

    def _read_request(self, frame: zmq.Frame, seal_bytes: int) -> tuple[Frames, int]:
        """Return the frames that follow a request's route, and their size on the wire.

        If the payload has several frames, they are joined with a single copy.
        """
        receive = self._socket.recv
        frames: list[Any] = []
        read_bytes = count = 0
        while frame.more:  # This is faster than asking the socket whether more frames follow.
            frame = receive(NOBLOCK, copy=False)
            count += 1
            # A view saves a copy, but would take too much memory for countless tiny frames.
            data = frame.bytes if count <= USUAL_FRAMES or count > 2 + PAYLOAD_FRAMES_MAX else frame.buffer
            frames.append(data)
            length = len(data) + seal_bytes
            read_bytes += length + (2 if length < 256 else 9)  # These are the sizes of ZeroMQ's frame headers.

        if USUAL_FRAMES < count <= 2 + PAYLOAD_FRAMES_MAX:  # The node refuses a request with still more frames.
            frames[2:] = [b"".join(frames[2:])]
        return frames, read_bytes

    def _take_postponed_in_turn(self, messages_max: int, bytes_max: int) -> tuple[list[Message], int, int]:
        """Take the postponed requests that go before the new ones.

        Every second call takes none, so that both get a turn.

        Returns the requests, their size in bytes, and the number of new requests that may still be read.
        """
        self._reads_new_first = not self._reads_new_first
        if self._reads_new_first:
            return [], 0, messages_max

        postponed = self.flow.take(messages_max, bytes_max)
        size = sum([len(frame) for _, frames in postponed for frame in frames])
        new_max = messages_max if size < bytes_max else 0
        return postponed, size, new_max

    def _wait(self, wait_ms: int, with_clients: bool) -> bool:
        """Wait up to `wait_ms` for any input, and return whether there is a request. Also sets `signalled`.

        If `with_clients` is false, requests do not end the wait. Raises the exception of the gate's thread, if it has
        failed.
        """
        if self.gate.error is not None:
            raise self.gate.error

        poller = self._poller if with_clients else self._without_clients
        if with_clients:
            # `read_s` tells the gate up to which time all requests have been read. It is infinite during the wait.
            self.gate.read_s = math.inf
        # Wake up early while connections are paused or rate-limited, to check whether they may continue.
        timeout_ms = min(wait_ms, POLL_INTERVAL_MS) if self.flow.held_connections else wait_ms
        ready = dict(zmq_poll(poller.sockets, timeout_ms))
        self.signalled = self._fd in ready
        if with_clients:
            self.gate.read_s = time.monotonic()
        return self._socket in ready

    def put_back(self, postponed: list[Message]) -> None:
        """Requeue requests that the node has postponed. They are returned again in order, before newer requests."""
        by_connection: dict[bytes, list[Frames]] = {}
        for name, frames in postponed:
            by_connection.setdefault(name, []).append(frames)
        for name, requests in by_connection.items():
            if name in self._names:
                self.flow.put_back(self._names[name], requests)

    def _register_connection(self, route_frame: zmq.Frame) -> Connection:
        """Register and return a new connection, given the first frame of its first message."""
        number = str(route_frame.get(NUMBER))
        route = route_frame.bytes
        name = number.encode()
        # The arrival is the gate's record of the connection, which it made when it admitted the client.
        fd = int(route_frame.get(zmq.SRCFD))
        arrival = self.gate.claim_arrival(fd, int(number), name)
        connection = self._connections[number] = self._names[name] = Connection(name, route, arrival)
        # The Peer-Address property is available even if the client has already disconnected.
        connection.host = host_of(str(route_frame.get(PEER)))

        # The routing ids that libzmq assigns start with a zero byte.
        if route[:1] == b"\0" and not self._is_assigned_route(route):
            # This client chose a routing id that libzmq may later assign itself, which would abort the process. Ignore
            # the client, exactly as if the id were in use, so that it cannot probe which ids are in use.
            connection.is_held = True
            connection.is_served = False

        # Record the client's public key, the overhead of encryption, and the connection in its user's statistics.
        self.keys[name] = key = bytes.fromhex(str(route_frame.get(KEY_NAME)))
        has_key = key not in (NO_KEY, READERS)
        connection.seal_bytes = SEAL_BYTES if has_key else 0
        connection.load = load = self.gate.load_of(key)
        if load is not None:
            load.identified += 1

        if not has_key and connection.is_served:
            connection.refusal = self.gate.strangers.find_refusal(fd, int(number))
        if connection.refusal is not None:
            connection.is_held = True
            connection.is_served = False
            self.gate.log(f"refused the client at {arrival.socket.address}", connection.refusal.message)
        return connection

    def _hold_or_refuse(self, connection: Connection, frames: Frames) -> None:
        """Keep a request for later, or refuse it if the client's system user is not served."""
        if connection.refusal is None:
            self.flow.hold(connection, frames)
        elif connection.name not in self.flow.paused:  # A client that reads no replies gets no more.
            try:
                sequence = wire.parse_request(frames).sequence
            except ProtocolError:
                sequence = 0  # The node answers malformed requests under this number too.
            self.send([(connection.name, wire.refusal(sequence, connection.refusal))])

    def _is_assigned_route(self, route: bytes) -> bool:
        """Return whether libzmq itself could have assigned this routing id to a connection."""
        return len(route) == 5 and (int.from_bytes(route[1:]) - self._first_route) % 2**32 <= self.gate.last_number

    # -- sending ------------------------------------------------------------------------------------------------------

    def send(self, messages: Sequence[Message]) -> list[bytes]:
        """Send replies, and return the names of the connections that turned out to be closed."""
        lost: list[bytes] = []
        send = self._send
        names = self._names
        for name, frames in messages:
            if name not in names:
                self._counters.dropped_replies += 1
                continue  # The connection was closed some time ago.

            connection = names[name]
            size = sum(map(len, frames))
            try:
                if size >= LARGE_BYTES and name in self.listeners:
                    self._announce(connection, frames, size)
                send(connection.route, NOBLOCK_SNDMORE)
                for frame in frames[:-1]:
                    send(frame, NOBLOCK_SNDMORE)
                send(frames[-1], NOBLOCK, size <= COPY_MAX)  # The third argument is `copy`.
            except zmq.ZMQError as error:
                if error.errno != zmq.EHOSTUNREACH:
                    raise
                self._counters.dropped_replies += 1
                lost.append(name)

            # Estimate the bytes on the wire, so that flow control can pause a client that does not read its replies.
            # The estimate allows for the encryption of four frames.
            connection.sent_bytes += HEADERS_BYTES + 4 * connection.seal_bytes + size
            if connection.sent_bytes > connection.allowed_bytes:
                self.flow.check(connection)
        return lost

    def _announce(self, connection: Connection, frames: Frames, size: int) -> None:
        """Tell a client how large the following reply is, and which lease it has to renew while it waits for it."""
        reply = wire.parse_reply(frames)
        notice = wire.reply(reply.sequence, wire.PROGRESS, {"bytes": size, "lease": reply.body.get("lease")})
        self._socket.send_multipart([connection.route, *notice], NOBLOCK)
        connection.sent_bytes += HEADERS_BYTES + 3 * connection.seal_bytes + sum(map(len, notice))
        connection.announced_bytes = size

    def greet(self, names: Sequence[bytes]) -> None:
        """Record that the node has accepted the hello request of these connections."""
        for name in names:
            connection = self._names.get(name)
            if connection is not None:
                connection.arrival.greeted = True

    def take_ended(self) -> list[bytes]:
        """Forget closed connections whose last messages have been received, and return their names."""
        names: list[bytes] = []
        ended = self.gate.ended  # Pairs of (time of closing, connection name), oldest first.
        cutoff_s = time.monotonic() - LAST_MESSAGES_S
        # A connection's last messages have been received if it closed before the cutoff and the socket is empty.
        while ended and self._is_drained and ended[0][0] < cutoff_s:
            _, name = ended.popleft()
            connection = self._names.pop(name, None)
            if connection is not None:
                del self._connections[name.decode()]
                self.keys.pop(name, None)
                self.flow.forget(connection)
                if connection.load is not None:
                    connection.load.closed += 1
                names.append(name)
        return names

    def close(self) -> None:
        with contextlib.suppress(zmq.ZMQError):
            self._socket.close()
        self.gate.close()
        self._context.term()


def seed_routes() -> None:
    """Seed the C library's random generator, so that the routing ids which libzmq assigns are unpredictable.

    Routing ids count up from a random number, which would be the same in every process without a seed. A client that
    chose the id of the next connection would make libzmq abort the process.
    """
    ctypes.CDLL(None).srand(ctypes.c_uint(int.from_bytes(os.urandom(4))))

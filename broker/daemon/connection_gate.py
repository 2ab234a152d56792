"""The connection gate, which admits clients and closes connections that use too many resources.

The gate runs in its own thread, because a commit can block the broker's loop for longer than a client should wait for
its handshake.

libzmq asks the gate about each new connection (ZAP, RFC 27) and reports accepted and closed connections through a
socket monitor. The gate's reply assigns the connection a *number*, which libzmq attaches to all of its messages. A
client can neither choose nor inherit this number. A routing id would not identify a client, because a client can choose
its own, including the id of a client that has left.

If authentication is enabled, clients connect with a CURVE key pair, and the gate admits only public keys that the node
knows. The broker's loop replaces the set of keys after each change. Otherwise the gate asks the kernel which system
user has made each connection (`strangers.py`).

The gate also enforces these limits:

- Each user has a limit on open connections and on new connections per second. A refused client can try again.
- A client that tries many passwords has to wait for the replies (`guesses.py`).
- Admins can still connect when the process has almost no file descriptors left.
- A new connection must send its hello soon, and may send only a little data before that. So unknown clients cannot hold
  much memory, or hold file descriptors for long.
- If too many requests are unread, the connection with the largest backlog is closed (`backlog.py`).
"""

import itertools
import logging
import math
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from heapq import heappop, heappush

import zmq

from ...common.sockets.curve import NO_ROOM
from ...common.sockets.kernel_socket import KernelSocket
from ...common.sockets.monitor import socket_event
from ...protocol.access import PASSWORD
from ..node.limit_checks import RESERVED
from ..node.turn_context import READERS, Counters
from ..state.access import Caller
from .backlog import Arrival, Backlog
from .guesses import Guesses
from .strangers import Strangers
from .system import count_free_files
from .user_load import UserLoad

ZAP_ENDPOINT = "inproc://zeromq.zap.01"  # This address is fixed by RFC 27. Each ZeroMQ context has its own.
# Without a ZAP domain, libzmq would not ask `ConnectionGate` about new clients, and a client could choose its own
# connection number.
ZAP_DOMAIN = b"clients"
ACCEPTED = int(zmq.EVENT_ACCEPTED)
DISCONNECTED = int(zmq.EVENT_DISCONNECTED)
UNBOUND = int(zmq.EVENT_CLOSED)  # The event for a listening endpoint that has been closed.
NOBLOCK = int(zmq.NOBLOCK)
UNGREETED_MAX = 1_000  # The most connections that have not sent a hello. Beyond this, the oldest is closed.
UNGREETED_BYTES = 64 << 10  # The most that a client may send before its hello is accepted.
# The interval between checks of the connections that have not sent a hello yet. It grows by this much for every 20 of
# these connections.
POLL_INTERVAL_MS = 2
KEY = b"Key"  # The name of the message property that holds a client's public key.
NO_KEY = b""  # The placeholder for the public key of a client that connected while authentication was disabled.
ACCEPTED_KEY = b"200"
# The ZAP status code for a refused key. After this status, the client's libzmq does not reconnect automatically.
BAD_KEY = 400
UNDECIDED_MAX = 1_000
REFUSED_MAX = 100_000  # The most refused handshakes that can wait to be written to the audit log.
# The delay before closing a revoked key's connections, so that the reply to the last request can still arrive.
REVOKED_S = 0.25
LOG_S = 10.0  # The minimum interval between log lines with the same reason.
logger = logging.getLogger("penstock.clients")


class ConnectionGate:
    """Authenticates and monitors client connections in a background thread.

    - `ended` holds the time and name of each connection that has closed.
    - `error` is the exception that stopped the thread, if any.
    - `keys` maps each accepted public key to its wall-clock expiry time. It is None if authentication is disabled.
    - `knows_all_keys` is false until the node has read the end of the log. Until then, a client with an unknown key is
      kept waiting instead of being refused.
    - `strangers` knows the connections of system users who need a key. `system_users` need none, like the owner.
    """

    def __init__(
        self, context: zmq.Context[zmq.Socket[bytes]], counters: Counters, system_users: Sequence[str | int] = ()
    ) -> None:
        self.strangers = Strangers(system_users)
        self.hello_timeout_s = 0.0  # How long a new connection has to send its hello.
        self.backlog_bytes = 0  # The limit on the unprocessed requests of all connections.
        self.ended: deque[tuple[float, bytes]] = deque()
        self.error: BaseException | None = None
        self.last_number = 0  # The number of the connection that was admitted last.
        self.unbound = 0  # The number of endpoints that have been unbound.
        self.keys: Mapping[bytes, int | None] | None = None
        self.knows_all_keys = False
        # The keys that may connect to the encrypted endpoint of a private broker, each with b"" or READERS.
        self.guests: Mapping[bytes, bytes] = {}
        # A function that returns the user and rights for a public key, or None for unknown keys and for the keys of
        # nodes.
        self.caller_of: Callable[[bytes], Caller | None] = lambda public: None
        self.user_connections = self.user_connection_rate = 0  # The per-user limits from the configuration.
        self.loads: dict[int, UserLoad] = {}  # Each user's connection count and rate limiters, keyed by user id.

        self._free_files = count_free_files()
        # Connections to close, each with the time at which to close it.
        self.revoked: deque[tuple[float, KernelSocket]] = deque()
        # The addresses of clients without a valid key, for the audit log.
        self.refused: deque[str] = deque(maxlen=REFUSED_MAX)
        # Authentication requests with unknown keys. They wait until this node has loaded all user keys
        # (`knows_all_keys`).
        self._undecided: deque[list[bytes]] = deque(maxlen=UNDECIDED_MAX)
        self._guesses = Guesses()
        # A heap of authentication requests that are delayed to slow password guessing, ordered by when to answer them.
        self._delayed_requests: list[tuple[float, int, list[bytes]]] = []
        # The monotonic time up to which the broker's loop has read all requests. It is infinite while the loop is idle.
        self.read_s = 0.0

        self._counters = counters
        self._numbers = itertools.count(1)
        self._arrivals: dict[int, Arrival] = {}  # The accepted client connections, keyed by file descriptor.
        self._backlog = Backlog(self._arrivals)
        self._ungreeted: dict[int, Arrival] = {}  # The connections whose hello has not been accepted, oldest first.
        # For each warning reason, the time when it may be logged again and the number of lines suppressed so far.
        self._log_lines: dict[str, tuple[float, int]] = {}
        # Protects `_log_lines` and the counters, because the broker's loop also closes connections.
        self._lock = threading.Lock()

        self._zap = context.socket(zmq.ROUTER)
        self._monitor = context.socket(zmq.PAIR)
        self._zap.bind(ZAP_ENDPOINT)
        # Do not limit the queue of monitor events, because libzmq would stop serving clients while it is full.
        self._monitor.setsockopt(zmq.RCVHWM, 0)
        # Closing `_stopper` makes `_stopped` readable, which ends the thread.
        self._stopper, self._stopped = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="penstock-gate", daemon=True)

    def open(self, clients: zmq.Socket[bytes]) -> None:
        """Start admitting clients on this ROUTER socket.

        Call this before binding the socket, because libzmq blocks until the monitor has a reader.
        """
        clients.setsockopt(zmq.ZAP_DOMAIN, ZAP_DOMAIN)
        clients.monitor("inproc://clients", ACCEPTED | DISCONNECTED | UNBOUND)
        self._monitor.connect("inproc://clients")
        self._thread.start()

    def close(self) -> None:
        self._stopper.close()
        if self._thread.ident is not None:
            self._thread.join()
        self._stopped.close()
        self._backlog.close()
        self.strangers.close()
        self._zap.close(0)
        self._monitor.close(0)

    # -- called by the broker's loop ---------------------------------------------------------------------------------

    def claim_arrival(self, fd: int, number: int, name: bytes) -> Arrival:
        """Return the `Arrival` record of the connection whose first message came from `fd` and carried `number`.

        The record gets the connection's `name`. If the connection has already closed, it is added to `ended`, and the
        result is an `Arrival` without a socket.
        """
        arrival = self._arrivals.get(fd)
        if arrival is not None and arrival.number < number:  # Otherwise a newer connection has reused the descriptor.
            arrival.name = name
            # Look again, because the gate's thread may have removed the connection before it had a name.
            if self._arrivals.get(fd) is arrival:
                return arrival
        self.ended.append((time.monotonic(), name))
        return Arrival()

    def load_of(self, public: bytes) -> UserLoad | None:
        """Return the connection and request counters of the user with this key, or None if no user has it."""
        caller = self.caller_of(public)
        return None if caller is None else self.loads.get(caller.user)

    def close_connection(self, connection: KernelSocket, reason: str) -> None:
        """Close a connection and log the reason. This method is thread-safe."""
        connection.shut_down()
        self.log(f"closed the connection of {connection.address}", reason)
        with self._lock:
            self._counters.closed_connections += 1

    def log(self, action: str, reason: str) -> None:
        """Log a warning, at most once per LOG_S for each reason, because a client may reconnect over and over."""
        now_s = time.monotonic()
        with self._lock:
            next_s, skipped = self._log_lines.get(reason, (0.0, 0))
            self._log_lines[reason] = (next_s, skipped + 1) if now_s < next_s else (now_s + LOG_S, 0)
        if now_s >= next_s:
            logger.warning("%s: %s%s", action, reason, f" ({skipped} more since the last such line)" if skipped else "")

    # -- the gate's thread -------------------------------------------------------------------------------------------

    def _run(self) -> None:
        """Run the gate's thread: admit new clients and enforce the limits, until `close` is called."""
        poller = zmq.Poller()
        for source in (self._zap, self._monitor, self._stopped):
            poller.register(source, zmq.POLLIN)
        try:
            while self._stopped.fileno() not in (ready := self._wait(poller)):
                # Connections that are reported from now on get higher numbers. They are not checked in this iteration.
                number_limit = next(self._numbers)
                # libzmq reports a connection before it sends the ZAP request for it. So read the ZAP requests first,
                # then the events, and answer last.
                requests = self._read(self._zap)
                for event in self._read(self._monitor):
                    self._on_monitor_event(event)

                # Answer the new requests, those that were waiting for the keys, and the delayed requests that are due.
                if self._undecided:
                    requests = [*self._undecided, *requests]
                    self._undecided.clear()
                for request in requests:
                    self._admit(request)
                # The items of `_delayed_requests` are (due time, number, request).
                while self._delayed_requests and time.monotonic() >= self._delayed_requests[0][0]:
                    self._admit(heappop(self._delayed_requests)[-1], has_waited=True)
                # Close the revoked connections that are due. The items are (due time, socket).
                while self.revoked and time.monotonic() >= self.revoked[0][0]:
                    self.close_connection(self.revoked.popleft()[1], "its key was revoked, or its client was kicked")

                # Enforce the limits on connections that have not sent a hello, and on unread requests.
                if self._ungreeted:
                    self._check_ungreeted(number_limit)
                if self._backlog.fileno() in ready or time.monotonic() >= self._backlog.next_full_check_s:
                    self._check_backlog(number_limit)
        # The broker's loop re-raises this error, because no client can connect once this thread has died.
        except BaseException as error:
            self.error = error

    @staticmethod
    def _read(source: zmq.Socket[bytes]) -> list[list[bytes]]:
        messages: list[list[bytes]] = []
        while True:
            try:
                messages.append(source.recv_multipart(NOBLOCK))
            except zmq.Again:
                return messages

    def _wait(self, poller: zmq.Poller) -> dict[object, int]:
        """Block until there is something to do, and return the sources that are readable."""
        now_s = time.monotonic()
        backlog = self._backlog
        # Ignore incoming traffic until the next backlog check is allowed.
        is_resting = now_s < backlog.next_check_s
        poller.register(backlog.fileno(), 0 if is_resting else zmq.POLLIN)
        # This short timeout also serves delayed authentication requests, whose connections have not sent a hello yet.
        if self._ungreeted or self.revoked:
            # Poll less often if there are many connections to check: one more interval for every 20.
            return dict(poller.poll(POLL_INTERVAL_MS * (1 + len(self._ungreeted) // 20)))
        # Wake up for the next backlog check. Without connections, there is no timeout.
        until_s = backlog.next_check_s if is_resting else backlog.next_full_check_s
        timeout_ms = math.ceil(max(0, until_s - now_s) * 1000) if self._arrivals or is_resting else None
        return dict(poller.poll(timeout_ms))

    def _on_monitor_event(self, message: list[bytes]) -> None:
        """Handle a socket monitor event: a connection was accepted or closed, or an endpoint was unbound."""
        event = socket_event(message)
        fd = event.value
        if event.event == ACCEPTED:
            kernel_socket = KernelSocket.of(fd)
            number = next(self._numbers)
            if self.keys is None:
                self.strangers.examine(fd, number, kernel_socket)
            if kernel_socket is not None:
                self._arrivals[fd] = self._ungreeted[fd] = Arrival(number, kernel_socket)
                self._backlog.watch(kernel_socket)
        elif event.event == DISCONNECTED:
            self._ungreeted.pop(fd, None)
            self._backlog.forget(fd)
            arrival = self._arrivals.pop(fd, None)
            if arrival is not None and arrival.name is not None:
                self.ended.append((time.monotonic(), arrival.name))
        elif event.event == UNBOUND:
            self.unbound += 1

    def _admit(self, request: list[bytes], has_waited: bool = False) -> None:
        """Answer a ZAP request. If authentication is enabled, only clients with an accepted key are admitted.

        The frames of the reply are: version, request id, status code, status text, user id and metadata.
        """
        # The frames of the request are: routing id, delimiter, version, request id, domain, address, identity,
        # mechanism and credentials. The reply repeats the first four.
        *envelope, _, address, _, _ = request[:8]
        key = request[8] if request[8:] else NO_KEY  # With CURVE, the only credential is the public key.
        # A broker without users (`keys` is None) may have guests. A guest has a key that is listed in `guests`, or
        # connects to the read-only endpoint, whose domain (`request[4]`) is READERS. The guest's role, which is READERS
        # or empty for full access, is appended to the key.
        if self.keys is None and (key or request[4] == READERS):
            if (role := self.guests.get(key) if key else READERS) is None:
                self._refuse(request, BAD_KEY, f"a client at {address.decode()}", "its key is not of this run")
                return
            key += role
        if self.keys is not None and not self._may_connect(request, key, address.decode(), has_waited):
            return

        # Attach the key to the connection's messages. A property is encoded as name length, name, value length and
        # value.
        metadata = bytes([len(KEY)]) + KEY + len(key.hex()).to_bytes(4) + key.hex().encode()
        self.last_number = number = next(self._numbers)
        self._zap.send_multipart([*envelope, ACCEPTED_KEY, b"", b"%d" % number, metadata], NOBLOCK)

    def _may_connect(self, request: list[bytes], key: bytes, address: str, has_waited: bool) -> bool:
        """Return whether a client with this key may connect now.

        If not, this method has refused the request or queued it to be answered later. `has_waited` is true if the
        request has already been delayed.
        """
        # Read `knows_all_keys` before looking at the keys, because the broker's loop may replace both at any moment.
        may_refuse = self.knows_all_keys
        is_accepted = self._is_accepted(key)
        caller = self.caller_of(key)

        if not is_accepted and not may_refuse:
            self._undecided.append(request)
            return False

        # Slow down password guessing. A wrong password looks like any other unknown key.
        if not has_waited and (not is_accepted or (caller is not None and caller.kind == PASSWORD)):
            now_s = time.monotonic()
            wait_s = self._guesses.wait_s(address, key, is_accepted, now_s)
            if wait_s is None:
                self._refuse(
                    request, NO_ROOM, f"a client at {address}", "too many wrong passwords came from that address"
                )
                return False
            if wait_s:
                # The number keeps requests with the same due time in order.
                heappush(self._delayed_requests, (now_s + wait_s, next(self._numbers), request))
                return False

        if not is_accepted:
            self.refused.append(host_of(address))
            self._refuse(request, BAD_KEY, f"a client at {address}", "no user has its key, or the password was wrong")
            return False
        if caller is not None and (reason := self._check_user_limits(caller)):
            self._refuse(request, NO_ROOM, f"a connection of {caller.name} from {address}", reason)
            return False
        return True

    def _refuse(self, request: list[bytes], status: int, client: str, reason: str) -> None:
        self._zap.send_multipart([*request[:4], b"%d" % status, b"refused", b"", b""], NOBLOCK)
        self.log(f"refused {client}", reason)

    def _is_accepted(self, key: bytes) -> bool:
        keys = self.keys or {}
        until_ms = keys.get(key)
        return key in keys and (until_ms is None or time.time() * 1000 < until_ms)

    def _check_user_limits(self, caller: Caller) -> str:
        """Return the reason why this user may not open another connection, or count the connection and return "".

        The last RESERVED file descriptors are kept for admins.
        """
        load = self.loads.setdefault(caller.user, UserLoad())
        now_s = time.monotonic()
        if not caller.is_admin and len(self._arrivals) > self._free_files - RESERVED:
            return "the process may not open more files: raise its limit (ulimit -n)"
        if load.count_connections(now_s - self.hello_timeout_s) >= self.user_connections:
            return f"[limits] user_connections is {self.user_connections}"
        # `load.arrivals` limits the rate of the user's new connections.
        if not load.arrivals.allowance(self.user_connection_rate, now_s):
            return f"[limits] user_connection_rate is {self.user_connection_rate}"
        load.arrivals.count(self.user_connection_rate, now_s, 1)
        load.admit(now_s)
        return ""

    def _check_ungreeted(self, number_limit: int) -> None:
        """Close connections that take too long to send a hello, or that send too much before it.

        Only connections with a number below `number_limit` are checked. A newer connection may already have closed
        unnoticed, and its file descriptor may then belong to any other socket of this process.
        """
        # Do not blame a client whose hello is still waiting for the broker's loop to read it.
        now_s = min(time.monotonic(), self.read_s)
        for fd, arrival in list(self._ungreeted.items()):
            if arrival.number > number_limit:
                return
            if arrival.greeted:
                del self._ungreeted[fd]
            elif now_s - arrival.since_s > self.hello_timeout_s:
                self._close_ungreeted(fd, "it did not say hello in time")
            # Check `greeted` again: the hello may just have been accepted, and these bytes may be the first large
            # request.
            elif arrival.socket.count_received_bytes() > UNGREETED_BYTES and not arrival.greeted:
                self._close_ungreeted(
                    fd, f"it sent more than {UNGREETED_BYTES >> 10} KiB before its hello was accepted"
                )
            elif len(self._ungreeted) > UNGREETED_MAX:
                self._close_ungreeted(fd, f"more than {UNGREETED_MAX} connections had not said hello")

    def _check_backlog(self, number_limit: int) -> None:
        if (largest := self._backlog.check(self.backlog_bytes, number_limit)) is not None:
            self.close_connection(largest.socket, "it sent requests much faster than they can be handled")

    def _close_ungreeted(self, fd: int, reason: str) -> None:
        self.close_connection(self._ungreeted.pop(fd).socket, reason)


def host_of(peer: str) -> str:
    """Convert libzmq's peer address to the form used in the audit log: a host, or "ipc".

    For IPC connections, libzmq reports "localhost:" followed by the user, group and process ids.
    """
    return "ipc" if peer.startswith("localhost") else peer

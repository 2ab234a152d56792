"""Flow control for client connections.

Every request gets exactly one reply, so no reply is dropped while its connection is open. Instead, a connection is
*paused* when too many bytes of its replies are undelivered. Its further requests wait here, and the node grants it no
leases, since the messages could not be delivered. The connection resumes when its client has read enough. It is closed
if the client reads nothing for a long time, or sends too much in the meantime.

If authentication is enabled, each user has a limit on requests per second. All connections of a user who exceeds the
limit are *slowed*: their requests reach the node in order at the allowed rate, and none is refused.

Requests that the node had no time for in a turn (`Turn.postponed`) wait in a per-connection queue, called its *line*.
Each turn takes requests from all lines, no matter how long any one line is.
"""

import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field

from ...common.errors import PermissionDenied
from ..node.outbox import Frames, Message
from ..node.turn_context import Counters
from .backlog import Arrival
from .connection_gate import ConnectionGate
from .user_load import AVERAGED_S, UserLoad

# The most bytes of requests that are queued for a paused or rate-limited connection before it is closed.
HELD_MAX_BYTES = 128 << 20
REQUEST_BYTES = 500  # The memory that a small request uses in addition to its frames.
POLL_INTERVAL_MS = 10  # The interval between checks of whether paused or rate-limited connections can resume.
# The most requests that one rate-limited connection may pass on per check, so that the user's other connections are
# served too.
SLOWED_COUNT = 20


@dataclass(slots=True)
class Connection:
    """A client connection that has sent at least one message.

    The node identifies the connection by `name`, which is never reused, and libzmq identifies it by `route`. `host` is
    the client's host. `load` holds the load counters of its user, and is None if the client is a node or there are no
    users.
    """

    name: bytes
    route: bytes
    arrival: Arrival
    load: UserLoad | None = None
    host: str = ""
    seal_bytes: int = 0  # The bytes that encryption adds to each frame.
    sent_bytes: int = 0
    arrived_bytes: int = 0  # How many of `sent_bytes` are known to have reached the client.
    # The size of the last announced reply. It does not pause the connection, because its lease must be renewed.
    announced_bytes: int = 0
    allowed_bytes: int = 0  # When `sent_bytes` exceeds this value, ask the kernel how much has been delivered.
    # Whether new requests must wait, because the connection is paused or rate-limited, or earlier requests are still
    # waiting.
    is_held: bool = False
    is_slowed: bool = False
    is_served: bool = True  # If false, nothing that the client sends reaches the node.
    refusal: PermissionDenied | None = None  # The reply to all requests, if the client's system user is not served.
    # Requests received while the connection is paused or rate-limited.
    held_requests: list[Frames] = field(default_factory=list)
    # Requests that wait only because the node has had no time for them. They are handled before `held_requests`.
    line: deque[Frames] = field(default_factory=deque)
    counted_requests: int = 0  # How many of the connection's requests have been counted against its user's rate limit.
    # The kernel's counts of acknowledged and queued bytes for the socket. They stop changing if the client stops
    # reading.
    send_counters: tuple[int | None, int] = (None, 0)
    progress_s: float = 0.0  # The time at which the socket's send counters (`send_counters`) last changed.


class FlowControl:
    """Pauses clients that do not read their replies, rate-limits clients that send too much, and resumes both.

    `paused` holds the names of the paused connections, and is shared with the node. `held_connections` holds the paused
    and the rate-limited connections. `lines` holds the connections with waiting requests, in the order in which they
    will be served.
    """

    def __init__(self, gate: ConnectionGate, counters: Counters) -> None:
        self.unread_bytes = 0  # The most bytes of undelivered replies before a connection is paused.
        self.unread_timeout_s = 0.0  # How long a paused client may read nothing before its connection is closed.
        self.request_rate = 0  # The limit on requests per second for each user.
        self.paused: set[bytes] = set()
        self.held_connections: dict[bytes, Connection] = {}
        self.lines: dict[bytes, Connection] = {}
        self._gate = gate
        self._counters = counters
        self._next_poll_s = 0.0

    def check(self, connection: Connection) -> None:
        """Pause the connection if more than `unread_bytes` of its replies have not reached the client.

        Call this when the connection's `sent_bytes` exceeds its `allowed_bytes`.
        """
        if connection.name in self.paused or self._has_caught_up(connection):
            return
        connection.progress_s = time.monotonic()
        self._hold_back(connection)
        self.paused.add(connection.name)
        self._counters.paused_connections += 1
        self._gate.log(
            f"paused the connection of {connection.arrival.socket.address}",
            f"more than {self.unread_bytes} bytes of its replies were not received yet",
        )

    def _hold_back(self, connection: Connection) -> None:
        connection.is_held = True
        self.held_connections[connection.name] = connection

    def _has_caught_up(self, connection: Connection) -> bool:
        """Return whether the connection's undelivered replies are within the limit.

        This asks the kernel how much has been delivered, and updates the connection's byte counts and `progress_s`.
        """
        # `acked` is the total that the client has received, and `queued` is what still waits in the kernel.
        send_counters = acked, queued = connection.arrival.socket.count_outgoing_bytes()
        # Everything was delivered. Correct `sent_bytes`, which assumes the largest possible frame headers.
        if not queued:
            connection.sent_bytes = connection.arrived_bytes = acked or connection.sent_bytes
        elif acked is not None:  # For IPC connections, the kernel does not report how much was delivered.
            connection.arrived_bytes = acked
        connection.allowed_bytes = connection.arrived_bytes + self.unread_bytes + connection.announced_bytes
        if send_counters != connection.send_counters:
            connection.send_counters = send_counters
            connection.progress_s = time.monotonic()
        return connection.sent_bytes <= connection.allowed_bytes

    def slow_down(self, connections: Iterable[Connection]) -> None:
        """Count the requests received since the last call, and slow the connections of users who exceed their rate.

        Counting in bulk here keeps the rate limit out of the per-request path.
        """
        now_s = time.monotonic()
        rate = self.request_rate
        user_connections = [(connection, connection.load) for connection in connections if connection.load is not None]
        for connection, load in user_connections:
            count = connection.arrival.read_count - connection.counted_requests
            if count and not connection.is_slowed:
                connection.counted_requests += count
                load.requests.count(rate, now_s, count)

        overloaded = {load for _, load in user_connections if not load.requests.allowance(rate, now_s)}
        if overloaded:
            for connection, load in user_connections:
                if load in overloaded and not connection.is_slowed:
                    connection.is_slowed = True
                    self._hold_back(connection)
                    self._gate.log(
                        f"slowed the connection of {connection.arrival.socket.address}",
                        f"its user sends more than {rate} requests in a second",
                    )

    def hold(self, connection: Connection, frames: Frames) -> None:
        """Queue a request from a connection that is paused or rate-limited, or that already has requests waiting.

        A paused or rate-limited connection is closed if its queued requests exceed HELD_MAX_BYTES.
        """
        if not connection.is_served:
            return
        connection.arrival.held_bytes += _size_of(frames)
        # The connection is neither paused nor rate-limited, so the request only has to wait for the earlier ones.
        if connection.name not in self.held_connections:
            connection.line.append(frames)
            return

        connection.held_requests.append(frames)
        if connection.arrival.held_bytes > HELD_MAX_BYTES:
            is_paused = connection.name in self.paused
            complaint = "does not read the replies" if is_paused else "does not wait for the replies"
            self._close(connection, f"it sends requests and {complaint}")

    def put_back(self, connection: Connection, postponed: Iterable[Frames]) -> None:
        """Put requests that the node had no time for back at the front of the connection's waiting requests."""
        if not connection.is_served:
            return
        requests = [*postponed]
        connection.line.extendleft(reversed(requests))
        connection.arrival.held_bytes += sum(map(_size_of, requests))
        connection.is_held = True
        self.lines.setdefault(connection.name, connection)

    def take(self, messages_max: int, bytes_max: int) -> list[Message]:
        """Return the next waiting requests: at most `messages_max`, with about `bytes_max` bytes in total.

        Each connection contributes an equal number of requests. Connections that were not reached come first in the
        next call.
        """
        requests: list[Message] = []
        per_connection = max(1, messages_max // max(1, len(self.lines)))
        for connection in [*self.lines.values()]:
            if len(requests) >= messages_max or bytes_max <= 0:
                break
            del self.lines[connection.name]
            # The connection was paused while it waited, so put its line in front of its held-back requests.
            if connection.name in self.paused:
                connection.held_requests[:0] = connection.line
                connection.line.clear()
                continue

            for _ in range(min(per_connection, len(connection.line))):
                frames = connection.line.popleft()
                requests.append((connection.name, frames))
                bytes_max -= sum(map(len, frames))
                connection.arrival.held_bytes -= _size_of(frames)
                if bytes_max <= 0:
                    break

            # A connection that has more requests goes to the back.
            if connection.line:
                self.lines[connection.name] = connection
            else:
                connection.is_held = connection.name in self.held_connections
        return requests

    def release(self) -> None:
        """Resume paused and rate-limited connections where possible, and pass on their held-back requests.

        A paused connection is closed if its client has read nothing for too long. The checks run at most once per
        POLL_INTERVAL_MS.
        """
        now_s = time.monotonic()
        if now_s < self._next_poll_s:
            return
        self._next_poll_s = now_s + POLL_INTERVAL_MS / 1000

        for connection in list(self.held_connections.values()):
            if not connection.is_served:
                continue  # The connection is being closed, and `forget` will remove it.
            if connection.name in self.paused:
                if not self._has_caught_up(connection):
                    if now_s - connection.progress_s > self.unread_timeout_s:
                        self._close(connection, "it did not read its replies")
                    continue
                self.paused.discard(connection.name)

            if connection.is_slowed and connection.load is not None:
                self._release_slowly(connection, connection.load, now_s)
            else:
                self._resume(connection)

    def _release_slowly(self, connection: Connection, load: UserLoad, now_s: float) -> None:
        """Move as many held-back requests to the connection's line as its user's rate limit allows.

        The rate limiting ends once no request is held back and the user has regained half of the full allowance.
        """
        allowance = load.requests.allowance(self.request_rate, now_s)
        requests = connection.held_requests[: min(SLOWED_COUNT, allowance)]
        if requests:
            load.requests.count(self.request_rate, now_s, len(requests))
            del connection.held_requests[: len(requests)]
            connection.line += requests
            self.lines.setdefault(connection.name, connection)
            # Move this connection to the end, so that the user's other connections come first next time.
            self.held_connections[connection.name] = self.held_connections.pop(connection.name)
        elif not connection.held_requests and allowance > self.request_rate * AVERAGED_S / 2:
            connection.counted_requests = connection.arrival.read_count
            connection.is_slowed = False
            self._resume(connection)

    def _resume(self, connection: Connection) -> None:
        """Stop holding back the requests of a connection whose pause or rate limiting has ended."""
        del self.held_connections[connection.name]
        connection.line += connection.held_requests
        connection.held_requests = []
        connection.is_held = bool(connection.line)
        if connection.line:
            self.lines.setdefault(connection.name, connection)

    def _close(self, connection: Connection, reason: str) -> None:
        connection.is_served = False
        self._drop(connection)
        self._gate.close_connection(connection.arrival.socket, reason)

    def forget(self, connection: Connection) -> None:
        """Drop a closed connection and its waiting requests.

        The replies could not be delivered anyway, and clients repeat unanswered requests.
        """
        self._drop(connection)
        self.held_connections.pop(connection.name, None)
        self.paused.discard(connection.name)

    def _drop(self, connection: Connection) -> None:
        connection.held_requests = []
        connection.arrival.held_bytes = 0
        connection.line.clear()
        self.lines.pop(connection.name, None)


def _size_of(frames: Frames) -> int:
    """Estimate how much memory a request uses."""
    return REQUEST_BYTES + sum(map(len, frames))

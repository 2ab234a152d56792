"""The client-facing socket of a test node, and the long-polling requests that wait there.

A client that waits for a message or result sends `wait_ms`, and the node answers when something arrives or that time is
over. In a test, the node's clock stands still while the client waits in real time. So `WaitingRequests` forwards each
request with the longest allowed wait, and sends it again without a wait once the real time is over. The node then
answers at once.
"""

import re
from collections.abc import Sequence
from typing import Any

import zmq

from ..broker.node.outbox import Frames, Message
from ..client.connection.clock import monotonic
from ..common.errors import ProtocolError
from ..protocol import wire
from ..protocol.limits import WAIT_MAX_MS

FRAME_MAX = 1 << 30
RECEIVED_MAX = 10_000  # The most requests that one call of `receive` reads.
_TIMER = re.compile(rb"\xa6due_ms|\xa8delay_ms[^\0]|schedule_add")  # These are MessagePack's forms of the names.


class ClientSocket:
    """The socket on which a test node serves clients, until the node crashes.

    It is not thread-safe. `received` counts the requests, and `has_timers` says whether one has set a time for a job.
    """

    def __init__(self, endpoint: str) -> None:
        self.waiting = WaitingRequests()
        self.received = 0
        self.has_timers = False

        # The socket has its own ZeroMQ context, because only terminating the context reliably drops unsent replies.
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.socket = self._context.socket(zmq.ROUTER)
        # Never wait on close, queue any number of messages, and raise an error when sending to a client that is gone.
        options = ((zmq.LINGER, 0), (zmq.SNDHWM, 0), (zmq.RCVHWM, 0), (zmq.MAXMSGSIZE, FRAME_MAX))
        for option, value in (*options, (zmq.ROUTER_MANDATORY, 1)):
            self.socket.set(option, value)
        self.socket.bind(endpoint)

    @property
    def is_readable(self) -> bool:
        return bool(int(self.socket.get(zmq.EVENTS)) & zmq.POLLIN)

    def receive(self) -> list[Message]:
        received: list[Message] = []
        while len(received) < RECEIVED_MAX and self.is_readable:
            route, *frames = self.socket.recv_multipart()
            self.has_timers = self.has_timers or any(map(_TIMER.search, frames[:2]))
            received.append((route, self.waiting.add(route, frames)))
        self.received += len(received)
        return received

    def send(self, replies: Sequence[Message]) -> list[bytes]:
        """Send replies, and return the routing ids of the clients that have disconnected."""
        lost: list[bytes] = []
        for route, frames in replies:
            self.waiting.on_reply(route, frames)
            try:
                self.socket.send_multipart([route, *frames])
            except zmq.ZMQError as error:
                if error.errno != zmq.EHOSTUNREACH:
                    raise
                lost.append(route)
                self.waiting.forget(route)
        return lost

    def close(self) -> None:
        """Close the socket and drop unsent replies, as a crash would."""
        self.socket.close(0)
        self._context.term()


class _Wait:
    def __init__(self, request: wire.Request, deadline_s: float) -> None:
        op, sequence, args, payload = request
        self.deadline_s = deadline_s
        self.with_wait = wire.request(op, sequence, {**args, "wait_ms": WAIT_MAX_MS}, payload)
        self.without_wait = wire.request(op, sequence, {**args, "wait_ms": 0}, payload)


class WaitingRequests:
    """The long-polling requests at one node, each with its deadline in real time."""

    def __init__(self) -> None:
        self._waits: dict[tuple[bytes, int], _Wait] = {}
        self._routes: dict[str, bytes] = {}  # The routing id of each session's latest connection.

    def __len__(self) -> int:
        return len(self._waits)

    def add(self, route: bytes, frames: Frames) -> Frames:
        """Track a request if it has `wait_ms`, and return its frames for the node, with the longest allowed wait."""
        # The second frame has the packed arguments. Search its bytes first, to avoid parsing most requests.
        if len(frames) < 2 or b"wait_ms" not in frames[1]:
            return frames
        try:
            request = wire.parse_request(frames)
        except ProtocolError:
            return frames  # Pass the malformed request on unchanged, so that the node answers with the error.

        wait_ms: Any = request.args.get("wait_ms")
        # A repeated request replaces the earlier one. A request with a zero or invalid wait is passed on unchanged.
        self._waits.pop((route, request.sequence), None)
        if type(wait_ms) is not int or not 0 < wait_ms <= WAIT_MAX_MS:
            return frames
        wait = self._waits[route, request.sequence] = _Wait(request, monotonic() + wait_ms / 1000)
        return wait.with_wait

    def on_reply(self, route: bytes, frames: Frames) -> None:
        """Forget the request that this reply answers.

        If a session has reconnected, forget its old connection's requests.
        """
        reply = wire.parse_reply(frames)
        self._waits.pop((route, reply.sequence), None)
        session = reply.body.get("session")
        # This is a reply to `hello`, so this connection replaces any older connection of the session.
        if type(session) is str:
            old_route = self._routes.get(session)
            if old_route is not None and old_route != route:
                self.forget(old_route)
            self._routes[session] = route

    def forget(self, route: bytes) -> None:
        """Forget all requests from a closed connection."""
        for key in [key for key in self._waits if key[0] == route]:
            del self._waits[key]

    def next_deadline_s(self) -> float | None:
        """Return the monotonic time at which the next long-polling request times out, or None."""
        return min((wait.deadline_s for wait in self._waits.values()), default=None)

    def take_due(self, now_s: float) -> list[Message]:
        """Remove the timed-out requests, and return them with `wait_ms=0`, so that the node answers at once."""
        expired = [(key, wait) for key, wait in self._waits.items() if wait.deadline_s <= now_s]
        for key, _ in expired:
            del self._waits[key]
        return [(route, wait.without_wait) for (route, _), wait in expired]

    def repeat(self) -> list[Message]:
        """Return all waiting requests in order.

        Sending them again keeps them from timing out when the node's clock jumps.
        """
        return [(route, wait.with_wait) for (route, _), wait in self._waits.items()]

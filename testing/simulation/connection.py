"""Connections for simulated clients. They use the real session logic, but no threads or sockets."""

import asyncio
import sys
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import count
from threading import local
from types import TracebackType
from typing import Any

import zmq

from ...client.connection.async_connection import AsyncConnection
from ...client.connection.base_connection import BaseConnection
from ...client.connection.connection import Connection
from ...client.connection.socket import NodeSocket
from ...client.session.request import Request
from ...common.errors import Closed, LimitReached, Unauthenticated
from ...common.flow import ByteCounts
from ...common.sockets.shared_context import ContextShare
from ...protocol.operations import OPERATIONS
from .event_loop import EventLoop
from .process import NOW_MS, Process, current_process, here
from .turn_thread import NotSimulated

LOST = "the connection was lost"
# Requests that do not count as activity of the application, because idle clients send them too.
KEEP_ALIVE = frozenset({"bye", "hold", "extend"})
_fds = count(1 << 20)  # Generates fake file descriptors, which are higher than any real one.


class SimulatedSocket:
    """A stand-in for `NodeSocket`, with the parts that `IoLoop` uses. `stands` is true while it is connected."""

    def __init__(self, process: Process, endpoint: str) -> None:
        self.endpoint = endpoint
        # `IoLoop` reads this attribute. It stays None in a simulation.
        self.refusal: Unauthenticated | LimitReached | None = None
        self.replies: deque[list[bytes]] = deque()
        # If this is set, the reply to the next request is dropped and the network is cut for this many milliseconds.
        self.loses_reply_ms: int | None = None
        # Two fake file descriptors: one signals replies, and the other signals connection events.
        self.fds = next(_fds), next(_fds)
        self._process = process
        self._network = process.world.network
        self.stands = self._network.connect(self)  # True while the socket is connected.
        # The unread connection events: "" means connected, and any other string says why the socket is not.
        self._events = deque(["" if self.stands else "nobody listens there"])

    @property
    def may_connect(self) -> bool:
        return not self._process.is_cut

    @property
    def is_unread(self) -> bool:
        return bool(self.replies or self._events)

    @property
    def readable(self) -> list[int]:
        """The file descriptors that an event loop would find readable."""
        return [fd for fd, pending in zip(self.fds, (self.replies, self._events), strict=True) if pending]

    def send(self, frames: list[bytes]) -> None:
        if not self.stands:
            raise zmq.Again
        self._network.send(self, frames)
        if self.loses_reply_ms is not None:
            self._process.cut(self.loses_reply_ms)

    def receive(self) -> list[bytes] | None:
        return self.replies.popleft() if self.replies else None

    def read_event(self) -> str | None:
        return self._events.popleft() if self._events else None

    def count_bytes(self) -> ByteCounts:
        return ByteCounts()  # Messages arrive whole.

    def break_off(self) -> None:
        """Break the connection, and drop the replies that are in flight."""
        if self.stands:
            self.close()
            self._events.append(LOST)

    def close(self, is_noticed: bool = True) -> None:
        if self.stands:
            self.stands = False
            (self._network.disconnect if is_noticed else self._network.fall_silent)(self)
            self.replies.clear()


class FaultPoints(local):
    """A replacement for a client connection's lock. No real lock is needed, because only one thread runs at a time.

    Entering and leaving the block are the points at which the simulation can pause the process or inject a fault.
    Each thread has its own depth, so that a thread that waits within the block does not hide the calls of the others.
    """

    def __init__(self, process: Process) -> None:
        self._process = process
        self._depth = 0

    def __enter__(self) -> None:
        if not self._depth:
            self._process.call()
        self._depth += 1

    @contextmanager
    def suppress_faults(self) -> Iterator[None]:
        """Suppress pauses and faults within the block."""
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._depth -= 1
        if not self._depth and kind is None:
            self._process.call()


class ProcessContext(ContextShare):
    """Passes the simulated process to each new socket in place of a ZeroMQ context."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self._process = process

    @property
    def context(self) -> Any:
        return self._process


class BaseSimulatedConnection(BaseConnection):
    """The base class of the synchronous and asynchronous simulated connections.

    A connection belongs to the process that created it, and reaches the simulated broker whatever its endpoints are.
    """

    process: Process

    def _join_process(self) -> None:
        self.process = current_process()
        self.lock: Any = FaultPoints(self.process)
        self._io_loop.context_share = ProcessContext(self.process)
        self.process.connections.append(self)

    def _track_request(self, request: Request) -> None:
        """Hook into a request before it is sent, to add its reply to the run's event log and to track activity."""
        world = self.process.world
        args = request.args
        thread = here.thread
        callback = request.then  # `then` is called when the reply arrives. `on_reply` wraps it.
        if request.op == "pull":
            # A pull names either one queue, or several in rows that start with the queue's name.
            world.record_pull([args["queue"]] if "queue" in args else [queue for queue, *_ in args["queues"]])

        def on_reply(request: Request) -> None:
            world.story.tell_reply(self.process.name, request)
            if _has_changed(request):
                world.record_change()
            elif thread is not None and (request.error is None or not request.error.retryable):
                # The request has changed nothing, and has not failed with a retryable error.
                # Count it, so that the scheduler can recognize a thread that is only polling.
                thread.count(f"{request.op} {args}", world.monotonic_ms, world.changed_ms)
            if callback is not None:
                callback(request)

        request.then = on_reply

    # -- called by the scheduler ------------------------------------------------------------------------------------

    @property
    @abstractmethod
    def due_ms(self) -> int:
        """The time at which this connection next has to send, receive or run a timer."""

    @abstractmethod
    def turn(self) -> None:
        """Send, receive, and run the timers."""

    @property
    def socket(self) -> SimulatedSocket | None:
        socket: Any = self._io_loop.socket
        return socket  # type: ignore[no-any-return]  # `patches.py` has replaced the class

    @property
    def readable(self) -> Sequence[int]:
        """The file descriptors that an event loop would find readable."""
        return () if self.socket is None else self.socket.readable

    @property
    def awaits_messages(self) -> bool:
        """Whether a pull request is waiting at the node."""
        return any(request.op == "pull" and request.wait_ms for request in self.session.outstanding.values())

    def break_off(self) -> None:
        if self.socket is not None:
            self.socket.break_off()

    def lose_reply(self, outage_ms: int) -> None:
        """Drop the next reply, and then make all nodes unreachable for `outage_ms`."""
        if self.socket is not None:
            self.socket.loses_reply_ms = outage_ms

    def abandon(self, is_noticed: bool = True) -> None:
        """Drop the connection. With `is_noticed`, the node sees it close, as it would when a process exits."""
        if self.socket is not None:
            self.socket.close(is_noticed)
        if self in self.process.connections:
            self.process.connections.remove(self)


def _has_changed(request: Request) -> bool:
    """Return whether a request delivered messages, or changed anything besides sessions and leases."""
    if request.error is not None or request.op in KEEP_ALIVE:
        return False
    return bool(request.body.get("lease")) if request.op == "pull" else OPERATIONS[request.op].is_counted


class SimulatedConnection(BaseSimulatedConnection, Connection):
    def __init__(self, _: object, hello: Mapping[str, Any], retry_for_ms: int, credentials: object = None) -> None:
        # Call the base class directly, because `Connection.__init__` would set up threads.
        BaseConnection.__init__(self, current_process().world.network.endpoints, hello, retry_for_ms)
        self._join_process()

    # -- requests --------------------------------------------------------------------------------------------------

    def ask(self, request: Request) -> None:
        self._track_request(request)
        self.session.ask(request, self.now_ms())
        if request.deadline_ms is not None:
            self.hurry(request.deadline_ms)
        self.listen()

    _ask = ask  # There is no background thread that `ask` would have to wake.

    def listen(self) -> None:
        if not self._io_loop.is_running:
            self.turn()

    def end_wait(self, request: Request) -> None:
        self._io_loop.ended_waits.append(request)

    def hurry(self, at_ms: int) -> None:
        self._io_loop.tick_ms = min(self._io_loop.tick_ms, at_ms)

    def notify(self) -> None:
        """Do nothing, because the scheduler checks every waiter's condition at each step."""

    def wait(self, ready: Callable[[], object], timeout_s: float | None) -> bool:
        if not self.process.wait_for(lambda: ready() or self.dead is not None, timeout_s):
            return False
        if self.dead is not None and not ready():
            raise self.dead
        return True

    def end(self) -> None:
        if self.dead is not None:
            return
        if self._local is not None:
            self._local.end()
        self.session.close(Closed("the client is closed", "connect again"))
        self.turn()
        self.dead = Closed("the client is closed", "connect again")
        self.abandon()

    # -- called by the scheduler ------------------------------------------------------------------------------------

    @property
    def due_ms(self) -> int:
        socket = self.socket
        if self._io_loop.ended_waits or (socket is not None and socket.is_unread):
            return NOW_MS
        return self._io_loop.tick_ms

    def turn(self) -> None:
        now_ms = self.now_ms()
        io_loop = self._io_loop
        with self.lock.suppress_faults():
            if io_loop.socket is not None:
                io_loop.read_events(io_loop.socket, now_ms)
            io_loop.turn(now_ms)


class SimulatedAsyncConnection(BaseSimulatedConnection, AsyncConnection):
    """A simulated connection that the process's event loop drives."""

    def __init__(self, _: object, hello: Mapping[str, Any], retry_for_ms: int, credentials: object = None) -> None:
        if not isinstance(asyncio.get_running_loop(), EventLoop):
            raise NotSimulated("a simulation supports only the event loops of asyncio", "start them with asyncio.run")
        AsyncConnection.__init__(self, current_process().world.network.endpoints, hello, retry_for_ms)
        self._io_loop.end = self.abandon  # type: ignore[method-assign]  # there are no sockets to free
        self._join_process()

    def ask(self, request: Request) -> None:
        self._track_request(request)
        AsyncConnection.ask(self, request)

    @property
    def due_ms(self) -> int:
        return sys.maxsize

    def turn(self) -> None:
        """Do nothing, because the event loop drives this connection."""

    def _turn(self, socket: NodeSocket | None = None) -> None:
        with self.lock.suppress_faults():
            AsyncConnection._turn(self, socket)

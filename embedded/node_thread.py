"""The thread that runs all nodes of a test broker and their client sockets.

Only this thread touches the nodes, so they need no locks. Other threads pass it functions through `call`, for example
to move the clock. An unexpected exception is a bug in the broker and ends the thread. Every later `call` raises it, so
the test fails with the cause rather than with a timeout.
"""

import logging
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait

from ..broker.node.outbox import Message
from ..broker.node.turn_context import Limits
from ..client.connection.clock import monotonic
from ..client.connection.polling import new_poll, new_wakeup, watch
from ..common.errors import Closed, InvalidArgument, PenstockError
from ..protocol.limits import WAIT_MAX_MS
from .client_socket import ClientSocket
from .memory_disk import MemoryDisk
from .nodes import Nodes

# The most that the clock moves at once while long-polling requests wait, so that they can be repeated before they time
# out.
STEP_MS = WAIT_MAX_MS // 2

log = logging.getLogger("penstock.testing")


class NodeThread:
    """The thread that runs the nodes. `error` is the exception that ended it, if any.

    Use `nodes`, `start_all`, `crash` and `move_clock` only from functions passed to `call`. Any thread may read
    `nodes.now_ms`.
    """

    def __init__(
        self,
        endpoints: Mapping[int, str],
        limits: Limits,
        start_ms: int,
        seed: int,
        disks: Mapping[int, MemoryDisk] | None = None,
    ) -> None:
        self.nodes = Nodes(endpoints, limits, start_ms, seed, self._send_replies, disks)
        self.error: BaseException | None = None
        self.closed = False
        self._endpoints = endpoints
        self._sockets: dict[int, ClientSocket] = {}  # The client socket of each running node, by node id.
        self._calls: deque[Callable[[], None]] = deque()  # The functions that `call` has queued for the thread.
        self._wakeup = new_wakeup()  # Lets other threads interrupt the thread's wait for requests.
        self._thread = threading.Thread(target=self._run, name="penstock-testing", daemon=True)
        self._thread.start()

    def call[T](self, function: Callable[[], T]) -> T:
        """Run `function` in the thread that runs the nodes, and return its result."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(function())
            except PenstockError as error:
                future.set_exception(error)
            except BaseException as error:  # This is a bug in the broker, so it also ends the thread.
                future.set_exception(error)
                raise

        if self.closed:
            raise Closed("the broker is closed", "create a new one")
        if self.error is not None:
            raise self.error

        self._calls.append(run)
        self._wakeup.set()
        # Wake up every second to check that the thread has not ended without running the function.
        while not wait([future], 1.0).done:
            if not self._thread.is_alive() and not future.done():
                raise self.error or Closed("the broker is closed", "create a new one")
        return future.result()

    def close(self) -> None:
        self.closed = True
        self._wakeup.set()
        self._thread.join()

    @property
    def received(self) -> int:
        """The number of requests that the running nodes have received. Any thread may read it."""
        return sum(client_socket.received for client_socket in list(self._sockets.values()))

    @property
    def has_timers(self) -> bool:
        """Whether a running node has received a delay, a due time or a schedule. Any thread may read it."""
        return any(client_socket.has_timers for client_socket in list(self._sockets.values()))

    def start_all(self) -> None:
        """Start all nodes that are not running."""
        for number, endpoint in self._endpoints.items():
            if number not in self.nodes.running:
                self._sockets[number] = ClientSocket(endpoint)
                self.nodes.start(number)

    def crash(self, node: int | None) -> None:
        """Crash a node, or the primary if `node` is None. Raises InvalidArgument if it is not running."""
        number = self.nodes.primary if node is None else node
        if number not in self.nodes.running:
            running = ", ".join(map(str, self.nodes.running)) or "none"
            raise InvalidArgument(
                "there is no primary" if node is None else f"node {node} does not run", f"running: {running}"
            )
        self.nodes.crash(number)
        self._close_crashed()

    def move_clock(self, end_ms: int) -> None:
        while self.nodes.now_ms < end_ms:
            any_waiting = any(client_socket.waiting for client_socket in self._sockets.values())
            self.nodes.advance_to(min(end_ms, self.nodes.now_ms + STEP_MS) if any_waiting else end_ms)
            for number, client_socket in self._sockets.items():
                self.nodes.receive(number, client_socket.waiting.repeat())
            self.nodes.settle()

    def _run(self) -> None:
        """Run the queued calls and serve the clients until `close`. Runs in the nodes' thread.

        An exception ends the thread, and is stored in `error`.
        """
        try:
            while not self.closed:
                self._wait()
                while self._calls:
                    function = self._calls.popleft()
                    function()
                self._serve()
        except BaseException as error:
            log.exception("the broker under test has failed; the next call of the test raises this error")
            self.error = error
        finally:
            for client_socket in self._sockets.values():
                client_socket.close()

    def _wait(self) -> None:
        """Block until a client request arrives, `call` passes a function, or a long-polling request times out."""
        # Do not use the poller of pyzmq, which fails if freezegun has set a date after 2038.
        watch(
            poller := new_poll(),
            self._wakeup.fd,
            *(client_socket.socket.fileno() for client_socket in self._sockets.values()),
        )

        # Find the time at which the next long-polling request times out.
        due_s = min(
            (
                deadline_s
                for client_socket in self._sockets.values()
                if (deadline_s := client_socket.waiting.next_deadline_s()) is not None
            ),
            default=None,
        )

        # The descriptors are edge-triggered, so the poll would not report requests that have already arrived.
        has_requests = any(client_socket.is_readable for client_socket in self._sockets.values())
        if not has_requests:
            timeout_ms = None if due_s is None else max(0, round((due_s - monotonic()) * 1000))
            poller.poll(timeout_ms)
        self._wakeup.clear()

    def _serve(self) -> None:
        now_s = monotonic()
        for number, client_socket in self._sockets.items():
            # Pass on the timed-out requests before the new ones. A new request may cancel the same pull, and repeating
            # the pull after that would lease messages that nobody receives.
            self.nodes.receive(number, client_socket.waiting.take_due(now_s) + client_socket.receive())
        self.nodes.settle()
        self._close_crashed()  # A client may have asked a node to crash.

    def _close_crashed(self) -> None:
        for number in [number for number in self._sockets if number not in self.nodes.running]:
            self._sockets.pop(number).close()

    def _send_replies(self, number: int, replies: Sequence[Message]) -> list[bytes]:
        client_socket = self._sockets.get(number)
        return [] if client_socket is None else client_socket.send(replies)

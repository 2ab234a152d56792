"""The connection between the supervisor and the watcher of an MPI rank, which may run on another host.

The connection is encrypted. The supervisor's key and a secret that watchers must present are generated for each MPI
world. They are passed in an environment variable, which MPICH's launcher forwards without putting it on a command line.

A watcher's first message contains the secret and its host name. All later messages are frames.
"""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from selectors import EVENT_READ, BaseSelector
from typing import NamedTuple, Self

import zmq

from ...client.connection.wakeup import Wakeup
from ...common.sockets.curve import KeyPair
from ...common.sockets.listening import bind, fill_in_port
from ...common.sockets.sockets import Sockets
from ...common.text.endpoints import ANY_HOSTS, parse
from .frames import LENGTH, Frame, decode

VARIABLE = "PENSTOCK_WATCHER"
MESSAGE_MAX = 2**30  # The maximum message size in bytes, which is the same as between clients and the broker.
LINGER_MS = 2_000  # How long closing the socket waits for unsent messages.
BEATS = 5  # The number of heartbeats that a watcher process sends within the time after which it would count as lost.


@dataclass(frozen=True)
class LinkSettings:
    """The settings that a watcher needs to connect to the supervisor.

    `key` is the supervisor's public key. A side that is silent for `silence_s` counts as lost.
    """

    endpoint: str
    key: str
    secret: str
    silence_s: float

    def to_text(self) -> str:
        # Open MPI 4 does not forward a variable whose value has an equals sign, and more than a third of all keys do.
        return json.dumps(asdict(self)).replace("=", r"\u003d")

    @classmethod
    def from_environment(cls) -> Self | None:
        """Return the settings from the environment, or None if the ranks run on the supervisor's host."""
        text = os.environ.get(VARIABLE)
        return None if text is None else cls(**json.loads(text))


class RankStart(NamedTuple):
    """The data that a watcher needs to start its rank.

    `monotonic_s` is the supervisor's current monotonic time, to which `PoolSettings.ending` refers. `token` is the
    token for the broker, if any. `code` is the pool's packed code. `host_files` has the text of each host file
    of the world, by the variable that names it. A launcher that the rank starts needs these files on its own host.
    """

    monotonic_s: float
    token: str | None
    code: bytes
    host_files: dict[str, str]


class RankEnd(NamedTuple):
    """How a rank exited.

    `status` is its exit code (negative for a signal). `by_itself` is true if the watcher did not kill it. `stack` is
    its Python stack trace, if known.
    """

    status: int
    by_itself: bool
    stack: str


def frame_of(message: bytes) -> Frame:
    return decode(memoryview(message)[LENGTH.size :])


class Link:
    """A ZeroMQ socket that is driven by a selector. `handle` is called with each message. Sending never blocks.

    A watcher passes the supervisor's public key as `server_key`. The supervisor passes "", which binds the socket and
    sets `endpoint` to the bound address.
    """

    def __init__(
        self,
        endpoint: str,
        silence_s: float,
        selector: BaseSelector,
        handle: Callable[[list[bytes]], None],
        keys: KeyPair,
        server_key: str = "",
    ) -> None:
        """Connect or bind an encrypted socket, and register it with the selector."""
        self.endpoint = endpoint
        self._selector = selector
        self._handle = handle
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        sockets = Sockets(self._context, int(silence_s * 1000), MESSAGE_MAX, keys)
        # The 0 is the high-water mark, so there is no limit on the messages that wait to be sent.
        self._socket = sockets.open(zmq.DEALER if server_key else zmq.ROUTER, 0, endpoint, server_key)

        self._socket.set(zmq.LINGER, LINGER_MS)
        # Disable TCP keepalive, which would drop the connection after a network outage of only 3 s.
        self._socket.set(zmq.TCP_KEEPALIVE, 0)

        try:
            if server_key:
                self._socket.connect(endpoint)
            else:
                bound = bind(self._socket, endpoint, is_member=True)
                self.endpoint = fill_in_port(endpoint, bound) if parse(bound).host in ANY_HOSTS else bound
        except BaseException:
            self._context.destroy(0)
            raise

        # ZeroMQ's descriptor signals only once for new messages, and a `send` can swallow that signal. `send` then
        # sets `_wakeup` to wake the event loop.
        self._wakeup = Wakeup()
        self._fds = (int(self._socket.get(zmq.FD)), self._wakeup.fd)
        for descriptor in self._fds:
            selector.register(descriptor, EVENT_READ, self.receive)

    def send(self, *parts: bytes) -> None:
        self._socket.send_multipart(parts, zmq.NOBLOCK)
        if self._socket.poll(0):
            self._wakeup.set()

    def receive(self) -> None:
        """Handle all messages that have arrived."""
        self._wakeup.clear()
        with suppress(zmq.Again):
            while not self._socket.closed:
                self._handle(self._socket.recv_multipart(zmq.NOBLOCK))

    def wait(self, seconds: float) -> None:
        """Wait for messages, and handle them."""
        self._socket.poll(max(0, int(seconds * 1000)))
        self.receive()

    def close(self) -> None:
        """Close the socket, waiting briefly until all messages are sent."""
        for descriptor in self._fds:
            self._selector.unregister(descriptor)
        self._wakeup.close()
        self._socket.close()
        self._context.term()

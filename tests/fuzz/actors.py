"""The hostile clients. `attack` sends some frames, `settle` receives the replies that the broker owes for them.

The broker promises one reply to each request, as long as the client reads. `settle` fails if one does not come.
"""

import socket
from abc import ABC, abstractmethod
from random import Random
from urllib.parse import urlsplit

import zmq
from kit.raw_client import RawClient

from penstock.protocol import wire
from penstock.protocol.operations import OPERATIONS
from penstock.protocol.users.addresses import Token

from .requests import Requests

BURST = 64
FLOOD = 2_000
LARGE_BYTES, LARGE = 1 << 20, 8  # the messages that a silent reader asks for again and again
PEEKS = 50
STRANGERS = 20
REPLY_S = 60.0
SECRET = b"honest"  # the beginning of all names of the honest client


class Actor(ABC):
    """One hostile client. `number` makes its names its own."""

    def __init__(self, endpoint: str, random: Random, number: int) -> None:
        self.endpoint, self.random, self.prefix = endpoint, random, f"fuzz{number}."
        self.sent: list[str] = []  # what the latest attack consisted of

    @abstractmethod
    def attack(self) -> int:
        """Send frames. Returns how many messages."""

    @abstractmethod
    def settle(self) -> None:
        """Receive what the broker owes."""

    @abstractmethod
    def close(self) -> None: ...


class Liar(Actor):
    """Sends right and wrong requests in bursts, and reads all replies."""

    def __init__(self, endpoint: str, random: Random, number: int, token: Token | None = None) -> None:
        super().__init__(endpoint, random, number)
        self._requests = Requests(random, self.prefix)
        self._client = RawClient(endpoint, token=token)
        self._session: str | None = None
        self._asked: dict[int, str] = {}  # by sequence number: an operation, or "" if that is not sure
        self._prepare()

    def _prepare(self) -> None:
        self._session = self._client.hello()["session"]
        for op, args in self._requests.setup():
            self._client.do(op, None, **args)

    def attack(self) -> int:
        client = self._client
        reply = client.say("hello", 0, {"version": 1, "session": self._session})
        if reply.status != "ok":  # a request has ended the session
            self._prepare()
        else:
            client.sequence = reply.body["last"]
        self.sent, self._asked = [], {}
        for _ in range(BURST):
            shot = self._requests.next(client.sequence + 1, next(client.numbers))
            client.sequence += shot.counts
            client.send(shot.frames)
            self._asked.setdefault(shot.sequence, shot.op)
            self.sent.append(shot.what)
        return BURST

    def settle(self) -> None:
        for _ in self.sent:
            self._client.receive(REPLY_S)

    def close(self) -> None:
        self._client.__exit__(None, None, None)


class WithoutRight(Liar):
    """The same, with the key of a user who has no role. Gets errors, and learns no name of others."""

    def settle(self) -> None:
        for _ in self.sent:
            frames = self._client.receive_frames(REPLY_S)
            assert SECRET not in b"".join(frames), f"a reply tells a name: {frames}"
            reply = wire.parse_reply(frames)
            op = self._asked.get(reply.sequence)
            assert not op or reply.status != "ok" or not OPERATIONS[op].rule.rights, f"{op} was allowed: {reply}"


class Flooder(Actor):
    """Sends thousands of requests before it reads the first reply. It must get all of them."""

    def __init__(self, endpoint: str, random: Random, number: int) -> None:
        super().__init__(endpoint, random, number)
        self._client = RawClient(endpoint)
        self._client.hello()

    def attack(self) -> int:
        self.sent = ["ping"] * FLOOD
        for _ in self.sent:
            self._client.say_later("ping", next(self._client.numbers), {})
        return FLOOD

    def settle(self) -> None:
        for _ in self.sent:
            assert self._client.receive(REPLY_S).status == "ok"

    def close(self) -> None:
        self._client.__exit__(None, None, None)


class SilentReader(Actor):
    """Asks for hundreds of megabytes and reads nothing."""

    def __init__(self, endpoint: str, random: Random, number: int) -> None:
        super().__init__(endpoint, random, number)
        self._queue = f"{self.prefix}large"
        with RawClient(endpoint) as client:
            client.hello()
            client.do("create", None, name=self._queue, kind="queue")
            for _ in range(LARGE):
                client.do("append", wire.pack_payload([b"x" * LARGE_BYTES]), queue=self._queue, count=1)
        self._client: RawClient | None = None

    def attack(self) -> int:
        self.close()
        self._client = client = RawClient(self.endpoint, hwm=1)
        client.hello()
        self.sent = ["peek"] * PEEKS
        for number in range(PEEKS):
            frames = wire.request("peek", -1 - number, {"name": self._queue, "limit": LARGE})
            try:
                client.socket.send_multipart(frames, zmq.NOBLOCK)
            except zmq.Again:  # the broker does not read from this connection any more
                return number
        return PEEKS

    def settle(self) -> None:
        """Nothing is owed to a client that does not read."""

    def close(self) -> None:
        if self._client is not None:
            self._client.__exit__(None, None, None)
            self._client = None


class Strangers(Actor):
    """Connections that speak no ZeroMQ, or choose the routing id that the broker would give to somebody else."""

    def __init__(self, endpoint: str, random: Random, number: int) -> None:
        super().__init__(endpoint, random, number)
        self._open: list[socket.socket] = []
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()

    def attack(self) -> int:
        self.close_sockets()
        where = urlsplit(self.endpoint)
        for _ in range(STRANGERS):
            stranger = socket.create_connection((where.hostname, where.port), timeout=REPLY_S)
            stranger.sendall(self.random.randbytes(self.random.randint(0, 5000)))
            self._open.append(stranger)
        for _ in range(STRANGERS):
            dealer = self._context.socket(zmq.DEALER)
            dealer.setsockopt(zmq.LINGER, 0)
            dealer.setsockopt(zmq.ROUTING_ID, b"\0" + self.random.randbytes(4))
            dealer.connect(self.endpoint)
            dealer.send_multipart(wire.request("hello", 0, {"version": 1}))
            dealer.poll(10)
            dealer.close()
        self.sent = ["a stranger"] * STRANGERS * 2
        return len(self.sent)

    def settle(self) -> None:
        """Nothing is owed to strangers."""

    def close_sockets(self) -> None:
        for stranger in self._open:
            stranger.close()
        self._open = []

    def close(self) -> None:
        self.close_sockets()
        self._context.term()


def make_actors(endpoint: str, random: Random) -> list[Actor]:
    return [kind(endpoint, Random(random.random()), number) for number, kind in enumerate(ACTORS)]


ACTORS: tuple[type[Actor], ...] = (Liar, Liar, Liar, Liar, Flooder, SilentReader, Strangers)

"""A client that sends any frames, also wrong ones: no session, no retries."""

import itertools
from collections.abc import Sequence
from types import TracebackType
from typing import Any, Self

import zmq

from penstock.common.sockets.curve import pair_of
from penstock.protocol import wire
from penstock.protocol.users.addresses import Token

PATIENCE_S = 20.0


class RawClient:
    """A DEALER and the frames that go over it."""

    def __init__(self, endpoint: str, hwm: int = 0, route: bytes = b"", token: Token | None = None) -> None:
        """`route`: a routing id of its own choice. `token`: for a broker with users."""
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.socket = self.context.socket(zmq.DEALER)
        self.socket.setsockopt(zmq.LINGER, 0)
        # After a refused handshake, libzmq does not connect again, so a send would wait forever.
        self.socket.setsockopt(zmq.SNDTIMEO, round(PATIENCE_S * 1000))
        self.socket.setsockopt(zmq.SNDHWM, hwm)
        self.socket.setsockopt(zmq.RCVHWM, hwm)
        if route:
            self.socket.setsockopt(zmq.ROUTING_ID, route)
        if token is not None:
            keys = pair_of(token.secret)
            self.socket.setsockopt(zmq.CURVE_PUBLICKEY, keys.public.encode())
            self.socket.setsockopt(zmq.CURVE_SECRETKEY, keys.secret.encode())
            self.socket.setsockopt(zmq.CURVE_SERVERKEY, token.address.nodes[endpoint].encode())
        self.socket.connect(endpoint)
        self.numbers = itertools.count(-1, -1)
        self.sequence = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.socket.close()
        self.context.term()

    def send(self, frames: Sequence[bytes]) -> None:
        self.socket.send_multipart(list(frames) or [b""])

    def receive(self, patience_s: float = PATIENCE_S) -> wire.Reply:
        return wire.parse_reply(self.receive_frames(patience_s))

    def receive_frames(self, patience_s: float = PATIENCE_S) -> list[bytes]:
        assert self.socket.poll(round(patience_s * 1000)), "no reply"
        return self.socket.recv_multipart()

    def silent(self, wait_s: float) -> bool:
        """Whether nothing comes within this time."""
        return not self.socket.poll(round(wait_s * 1000))

    def say_later(self, op: str, sequence: int, args: dict[str, Any], payload: bytes | None = None) -> None:
        """Say it; the reply is received later."""
        self.send(wire.request(op, sequence, args, payload))

    def say(self, op: str, sequence: int, args: dict[str, Any], payload: bytes | None = None) -> wire.Reply:
        self.send(wire.request(op, sequence, args, payload))
        while (reply := self.receive()).sequence != sequence:
            pass  # the late answer to a request that the test no longer waits for
        return reply

    def hello(self, session: str | None = None) -> dict[str, Any]:
        args = {"version": 1, "client": "raw"} | ({} if session is None else {"session": session})
        reply = self.say("hello", 0, args)
        assert reply.status == "ok", reply
        self.sequence = reply.body["last"]
        return reply.body

    def ask(self, op: str, **args: Any) -> wire.Reply:
        """A request that is not counted."""
        return self.say(op, next(self.numbers), args)

    def do(self, op: str, payload: bytes | None = None, **args: Any) -> wire.Reply:
        """A counted one."""
        self.sequence += 1
        return self.say(op, self.sequence, args, payload)

"""A stand-in for the network and the broker, for tests of the client's session."""

from random import Random
from typing import Any

from penstock.client.session.request import Request
from penstock.client.session.session import Session, State
from penstock.common.errors import PenstockError
from penstock.protocol import wire
from penstock.protocol.users.addresses import Address
from penstock.protocol.version import VERSION

A, B, C = "tcp://a:1", "tcp://b:1", "tcp://c:1"
RETRY_FOR_MS = 25_000


class Script:
    """Plays the network and the broker to a session."""

    def __init__(
        self,
        *endpoints: str,
        window: int = 8,
        parked: int = 2,
        read_only: bool = False,
        address: Address | None = None,
    ) -> None:
        self.now_ms = 1_000
        self.limits = {
            "max_message": 1000, "max_batch": 100, "window": window, "session_timeout_ms": 60_000, "parked": parked,
        }  # fmt: skip
        hello = {"version": 1, "client": "test"} | ({"read_only": True} if read_only else {})
        self.session = Session(endpoints or (A,), hello, RETRY_FOR_MS, Random(1), self.now_ms, address)

    def pass_time(self, ms: int) -> None:
        self.now_ms += ms
        self.session.tick(self.now_ms)

    def ask(self, op: str, *, wait_ms: int = 0, **args: Any) -> Request:
        request = Request(op, args, wait_ms=wait_ms)
        self.session.ask(request, self.now_ms)
        return request

    def sent(self) -> list[tuple[str, int]]:
        """What was sent since the last look: operations and sequences."""
        frames, self.session.sends = self.session.sends, []
        return [(request.op, request.sequence) for request in map(wire.parse_request, frames)]

    def answer(self, sequence: int, error: PenstockError | None = None, **body: Any) -> None:
        frames = wire.reply(sequence, "ok", body) if error is None else wire.refusal(sequence, error)
        self.session.receive(frames, self.now_ms)

    def link_up(self) -> None:
        """Wait for the next try and let it succeed; the hello is out then."""
        while self.session.state is State.DISCONNECTED:
            self.pass_time(max(1, self.session.next_ms(self.now_ms) - self.now_ms))
        self.session.connected(self.now_ms)

    def greet(self, session: str | None = "s1", last: int = 0, **more: Any) -> None:
        versions = {"release": VERSION, "revision": wire.REVISION}
        self.answer(0, **{"session": session, "last": last, "limits": self.limits, **versions, **more})

    def ready(self, session: str = "s1") -> None:
        self.link_up()
        self.sent()
        self.greet(session)

    def lose(self) -> None:
        self.session.disconnected(self.now_ms, "the cable was cut")

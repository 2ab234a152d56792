"""Who guesses passwords has to wait, over however many connections he tries."""

import time
from collections.abc import Iterator

import pytest
import zmq
from kit.waiting import wait_until
from zmq.utils.monitor import parse_monitor_message

from penstock.broker.config import Limits
from penstock.broker.daemon.client_socket import ClientSocket
from penstock.broker.daemon.connection_gate import BAD_KEY
from penstock.broker.daemon.guesses import BURST_MAX, PAUSE_S, REMEMBERED_MAX, SOURCES_MAX, WAIT_MAX_S, Guesses
from penstock.broker.node.turn_context import Counters
from penstock.broker.state.access import Caller
from penstock.common.sockets.curve import NO_ROOM, KeyPair, new_keys, raw
from penstock.protocol.access import LOGIN, PASSWORD

HOST = "10.0.0.1"


def guess(guesses: Guesses, number: int, now_s: float = 0.0, address: str = HOST) -> float | None:
    return guesses.wait_s(address, b"%d" % number, False, now_s)


@pytest.mark.slow
def test_some_guesses_are_answered_at_once_and_then_one_in_a_second() -> None:
    guesses = Guesses()
    waits = [guess(guesses, -1 - number) for number in range(BURST_MAX + 10)]
    assert waits[:BURST_MAX] == [0.0] * BURST_MAX
    assert waits[BURST_MAX:] == [PAUSE_S, 2 * PAUSE_S, 3 * PAUSE_S, *[None] * 7]
    assert WAIT_MAX_S == 3 * PAUSE_S
    answered = sum(guess(guesses, number, number / 100) is not None for number in range(10_000))  # in 100 s
    assert answered == pytest.approx(100, abs=2)
    assert guess(guesses, 99, 1_000) == 0.0, "and later, some at once again"


def test_a_right_password_waits_as_a_wrong_one_would_and_uses_nothing_up() -> None:
    guesses = Guesses()
    for number in range(BURST_MAX + 2):
        guess(guesses, number)
    assert [guesses.wait_s(HOST, b"right", True, 0.0) for _ in range(3)] == [3 * PAUSE_S] * 3
    assert guess(guesses, 99) == 3 * PAUSE_S
    assert guesses.wait_s(HOST, b"right", True, 0.0) is None
    assert guesses.wait_s("10.0.0.2", b"right", True, 0.0) == 0.0


def test_a_program_with_a_revoked_token_makes_one_guess() -> None:
    guesses = Guesses()
    assert [guess(guesses, 1) for _ in range(1_000)] == [0.0] * 1_000
    assert guess(guesses, 2) == 0.0


@pytest.mark.parametrize(
    "addresses",
    [
        ["127.0.0.1", "127.8.9.10", "::1", "::ffff:127.0.0.2"],
        ["10.0.0.1", "::ffff:10.0.0.1"],
        ["2001:db8::1", "2001:db8::ffff:1:2:3", "2001:db8::1%eth0"],
        ["localhost:1000:1000:41", "localhost:1000:100:42"],
    ],
)
def test_who_can_come_from_several_addresses_is_one(addresses: list[str]) -> None:
    guesses = Guesses()
    for number in range(BURST_MAX):
        assert guess(guesses, number, 0.0, addresses[number % len(addresses)]) == 0.0
    for number, address in enumerate(addresses[: int(WAIT_MAX_S)], 100):
        assert guess(guesses, number, 0.0, address)
    for other in ("10.0.0.2", "2001:db8:0:1::1", "localhost:1001:1000:41"):
        assert guess(guesses, 1, 0.0, other) == 0.0


@pytest.mark.slow
def test_many_sources_and_keys_need_little_memory() -> None:
    guesses = Guesses()
    for number in range(3 * SOURCES_MAX):
        guess(guesses, 1, number / 1_000, f"10.1.{number >> 8}.{number & 255}")
    for number in range(3 * REMEMBERED_MAX):
        guess(guesses, number, 1_000.0 + number * PAUSE_S)
    assert len(guesses._sources) <= SOURCES_MAX
    assert max(len(source.tried_keys) for source in guesses._sources.values()) == REMEMBERED_MAX


# -- at the gate of a node ---------------------------------------------------------------------------------------------


class Visitors:
    """Clients that connect with keys of their choice."""

    def __init__(self) -> None:
        self.own, self.password, self.login = new_keys(), new_keys(), new_keys()
        kinds = {raw(self.password.public): PASSWORD, raw(self.login.public): LOGIN}
        self.server = ClientSocket(["tcp://127.0.0.1:*"], 1 << 20, Limits(), Counters(), self.own)
        self.server.gate.keys = dict.fromkeys(kinds)
        self.server.gate.caller_of = lambda public: Caller(1, "ana", kinds[public], ()) if public in kinds else None
        self.server.gate.knows_all_keys = True
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.clients: list[zmq.Socket[bytes]] = []

    def connect(self, keys: KeyPair) -> zmq.Socket[bytes]:
        """Returns the monitor of the connection."""
        client = self.context.socket(zmq.DEALER)
        self.clients.append(client)
        for option, key in (
            (zmq.CURVE_PUBLICKEY, keys.public), (zmq.CURVE_SECRETKEY, keys.secret),
            (zmq.CURVE_SERVERKEY, self.own.public),
        ):  # fmt: skip
            client.setsockopt(option, key.encode())
        client.setsockopt(zmq.RECONNECT_IVL, -1)
        monitor = client.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_HANDSHAKE_FAILED_AUTH)
        client.connect(self.server.endpoints[0])
        return monitor


@pytest.fixture
def visitors() -> Iterator[Visitors]:
    visitors = Visitors()
    yield visitors
    visitors.context.destroy(0)
    visitors.server.close()


def answers(monitors: list[zmq.Socket[bytes]]) -> list[int]:
    """The status that each connection has got; 0: it stands."""
    wait_until(lambda: all(monitor.poll(0) for monitor in monitors), "each has an answer")
    events = [parse_monitor_message(monitor.recv_multipart()) for monitor in monitors]
    return [0 if event["event"] == zmq.EVENT_HANDSHAKE_SUCCEEDED else int(event["value"]) for event in events]


@pytest.mark.slow
def test_many_guesses_at_once_are_few_answers_and_a_login_gets_in_meanwhile(visitors: Visitors) -> None:
    assert answers([visitors.connect(visitors.password)]) == [0]
    start_s = time.monotonic()
    guesses = [visitors.connect(new_keys()) for _ in range(5 * BURST_MAX)]
    wait_until(lambda: any(monitor.poll(0) for monitor in guesses), "the first answer")
    right = visitors.connect(visitors.password)
    assert answers([visitors.connect(visitors.login)]) == [0]
    found = answers(guesses)
    needed_s = time.monotonic() - start_s
    assert {*found} == {BAD_KEY, NO_ROOM}
    assert found.count(BAD_KEY) <= BURST_MAX + WAIT_MAX_S + needed_s / PAUSE_S
    assert answers([right])[0] in (0, NO_ROOM)

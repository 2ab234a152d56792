"""Attacks on a broker with users: by somebody without a key, and by a user without any right."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from struct import pack

import psutil
import pytest
import zmq
from kit.raw_client import RawClient
from kit.waiting import wait_until
from kit.zmtp import COMMAND, GREETING_BYTES, LONG, CurveClient, Tap, dial, exchange, greeting, names

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.login.keys import log_in
from penstock.common.sockets.curve import new_keys, pair_of, raw
from penstock.common.sockets.open_files import raise_file_limit
from penstock.protocol import wire
from penstock.protocol.users.addresses import Address, Token

pytestmark = pytest.mark.slow


MIB = 1 << 20
# Who has a key connects within this time, whatever others do. It is more than a busy machine holds a process up, and
# less than the 5 s after which the broker disconnects strangers.
HONEST_S = 4.0
SILENT = 5_000


@pytest.fixture(scope="module")
def daemon() -> Iterator[PrivateDaemon]:
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        yield daemon


@pytest.fixture(scope="module")
def admin(daemon: PrivateDaemon) -> Token:
    address = Address.parse((daemon.data / "address").read_text())
    return log_in(address, "admin", (daemon.data / "admin.login").read_text().strip())


@pytest.fixture(scope="module")
def eve(admin: Token) -> Token:
    """A user without any right."""
    with penstock.connect(token=str(admin)) as client:
        client.users.add("eve", "four random words", ["other"])
        return Token.parse(client.users.add_token("eve", user="eve"))


@pytest.fixture
def stranger(admin: Token) -> Token:
    """Somebody who knows the address and has made a key."""
    return admin._replace(secret=new_keys().secret)


def connect_s(token: Token) -> float:
    """How long it takes to connect and to get an answer."""
    start_s = time.monotonic()
    penstock.connect(token=str(token)).close()
    return time.monotonic() - start_s


@pytest.mark.long
def test_who_chooses_the_routing_id_of_the_next_connection_does_not_end_the_daemon(
    daemon: PrivateDaemon, admin: Token, eve: Token, stranger: Token
) -> None:
    with ExitStack() as thieves:
        for token in (stranger, eve):
            for number in range(40):
                route = b"\0" + pack(">I", 0x6B8B4567 + number)  # those of a process whose random numbers nobody seeds
                thief = thieves.enter_context(RawClient(daemon.endpoint, route=route, token=token))
                with suppress(zmq.Again):  # The broker may have refused the handshake already.
                    thief.socket.send_multipart(wire.request("hello", 0, {"version": 1}), zmq.NOBLOCK)
        for _ in range(3):
            assert connect_s(admin) < HONEST_S
    assert daemon.running


def test_who_takes_the_routing_id_of_a_client_that_has_left_does_not_take_its_rights(
    daemon: PrivateDaemon, admin: Token, eve: Token
) -> None:
    with RawClient(daemon.endpoint, route=b"worker-7", token=admin) as victim:
        victim.hello()
        assert victim.do("create", name="left", kind="queue").status == "ok"

    def heir() -> list[str]:
        """libzmq ignores a client whose routing id is still in use."""
        with RawClient(daemon.endpoint, route=b"worker-7", token=eve) as thief:
            thief.say_later("delete", 2, {"name": "left"})
            if not thief.socket.poll(500):
                return []
            before_hello = thief.receive().status
            thief.hello()
            return [before_hello, thief.do("delete", name="left").status]

    assert wait_until(heir, "the routing id is free") == ["ProtocolError", "PermissionDenied"]


def test_what_a_client_says_about_itself_does_not_make_it_somebody_else(
    daemon: PrivateDaemon, admin: Token, eve: Token
) -> None:
    """The broker knows connections by `User-Id` and `Key`, which a client can put into its handshake, too."""
    key = raw(pair_of(admin.secret).public).hex().encode()
    for number in (b"admin", b"1"):
        claims = {"Socket-Type": b"DEALER", "Identity": b"", "User-Id": number, "Key": key}
        with CurveClient(daemon.endpoint, admin.address.nodes[daemon.endpoint], pair_of(eve.secret), claims) as liar:
            for op, sequence, args, status in (
                ("users", -1, {}, "ProtocolError"), ("hello", 0, {"version": 1}, "ok"),
                ("users", -2, {}, "PermissionDenied"), ("whoami", -3, {}, "ok"),
            ):  # fmt: skip
                liar.send(wire.request(op, sequence, args))
                reply = wire.parse_reply(liar.receive())
                assert reply.status == status
            assert reply.body["user"] == "eve"


def test_a_recorded_login_is_of_no_use(daemon: PrivateDaemon, admin: Token) -> None:
    with Tap(daemon.endpoint) as tap, penstock.connect(tap.endpoint, token=str(admin)) as client:
        client.create_queue("recorded")
        client.submit("recorded", 1)
    assert [*names(tap.said)][:3] == ["WELCOME", "READY", "MESSAGE"]
    hello_end, welcome_end = (GREETING_BYTES + 2 + size for size in (200, 168))
    with dial(daemon.endpoint) as thief:
        said = exchange(thief, bytes(tap.sent[:hello_end]), enough=welcome_end)
        assert [*names(said)] == ["WELCOME"]
        assert said != tap.said[:welcome_end], "the broker makes new keys for each connection"
        assert exchange(thief, bytes(tap.sent[hello_end:])) == b""
    with penstock.connect(token=str(admin)) as client:
        assert client.describe("recorded").ready == 1


def test_strangers_that_send_much_in_their_handshake_occupy_no_memory(daemon: PrivateDaemon, admin: Token) -> None:
    process = psutil.Process(daemon.pid)
    before = peak = process.memory_info().rss
    flood = greeting() + bytes([COMMAND | LONG]) + pack(">Q", 60 * MIB) + bytes(60 * MIB)
    with ExitStack() as strangers:
        connections = [strangers.enter_context(dial(daemon.endpoint)) for _ in range(20)]
        for connection in connections:
            assert [*names(exchange(connection, flood, limit_s=2))] == []
            peak = max(peak, process.memory_info().rss)
    assert peak - before < 50 * MIB
    assert connect_s(admin) < HONEST_S


@pytest.mark.long
def test_thousands_of_silent_connections_keep_nobody_out(daemon: PrivateDaemon, admin: Token) -> None:
    raise_file_limit()
    with ExitStack() as strangers:
        for number in range(1, SILENT + 1):
            strangers.enter_context(dial(daemon.endpoint))
            if number % (SILENT // 10) == 0:
                assert connect_s(admin) < HONEST_S

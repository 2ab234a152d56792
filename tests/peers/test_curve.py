"""Keys between nodes: who has the right ones hears and is received, nobody else is, and nobody speaks for another."""

import errno
import os
import stat
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import zmq
from kit.peers import Make, Node, has_published, join, report, until
from kit.zmtp import COMMAND, GREETING_BYTES, LONG, dial, exchange, greeting

from penstock.common.errors import AlreadyExists, InvalidArgument
from penstock.common.sockets.curve import KeyPair, make_keys, read_keys
from penstock.peers.raft.messages import StaleTerm
from penstock.peers.transport.codec import encode_message
from penstock.peers.transport.node_identity import Objection
from penstock.peers.transport.refusals import AUTH, CLOSED, STARTING_S, Refusals

pytestmark = pytest.mark.slow


Socket = zmq.Socket[bytes]
Connect = Callable[[Node, int, str, KeyPair | None, bytes], Socket]


def keys() -> KeyPair:
    return KeyPair(*(key.decode() for key in zmq.curve_keypair()))


@pytest.fixture
def pair(make: Make) -> tuple[Node, Node]:
    nodes = make(1, keys=keys()), make(2, keys=keys())
    join(*nodes)
    return nodes


@pytest.fixture
def connect() -> Iterator[Connect]:
    """A socket of another program that is connected to a node, with these keys and this routing id."""
    context: zmq.Context[Socket] = zmq.Context()
    sockets: list[Socket] = []

    def connect(to: Node, kind: int, server_key: str, own: KeyPair | None, route: bytes) -> Socket:
        socket = context.socket(kind)
        sockets.append(socket)
        if own is not None:
            socket.setsockopt(zmq.CURVE_SERVERKEY, server_key.encode())
            socket.setsockopt(zmq.CURVE_PUBLICKEY, own.public.encode())
            socket.setsockopt(zmq.CURVE_SECRETKEY, own.secret.encode())
        if kind == zmq.SUB:
            socket.setsockopt(zmq.SUBSCRIBE, b"")
        if route:
            socket.setsockopt(zmq.ROUTING_ID, route)
        socket.connect(to.transport.address.publish if kind == zmq.SUB else to.transport.address.listen)
        return socket

    yield connect
    context.destroy(0)


def test_rule_19_nodes_with_listed_keys_exchange_messages(pair: tuple[Node, Node]) -> None:
    one, two = pair
    one.transport.send([(2, StaleTerm(9, 1))])
    until(lambda: has_published(one, 10) and {StaleTerm(9, 1), StaleTerm(10, 1)} <= {*two.received}, one, two)


@pytest.mark.parametrize("has_keys", [True, False], ids=["with keys of its own", "without encryption"])
def test_rule_19_a_client_without_a_listed_key_neither_sends_nor_receives(
    pair: tuple[Node, Node], connect: Connect, has_keys: bool
) -> None:
    one, two = pair
    own = keys() if has_keys else None
    dealer = connect(two, zmq.DEALER, two.transport.address.key, own, b"3")
    sub = connect(two, zmq.SUB, two.transport.address.key, own, b"")
    with suppress(zmq.Again):  # if its handshake has failed already, it would wait forever
        dealer.send_multipart(encode_message(StaleTerm(9, 3), "c", report()), zmq.NOBLOCK)
    if has_keys:
        assert two.transport._authenticator is not None
        until(lambda: two.transport._authenticator is not None and two.transport._authenticator.denied >= 2, one, two)
    # Meanwhile listed nodes still reach each other.
    one.transport.send([(2, StaleTerm(10, 1))])
    until(lambda: has_published(two, 11) and StaleTerm(11, 2) in one.received and two.received, one, two)
    assert two.received == [StaleTerm(10, 1)]
    assert not sub.poll(0)


def test_rule_19_messages_under_another_node_id_than_the_key_belongs_to_are_ignored(
    pair: tuple[Node, Node],
    connect: Connect,
    make: Make,
    caplog: pytest.LogCaptureFixture,
) -> None:
    one, two = pair
    three_keys = keys()
    three = make(3, keys=three_keys)
    for node in (one, two):
        node.transport.add_peer(3, three.transport.address)
        three.transport.add_peer(node.node, node.transport.address)
    as_one = connect(two, zmq.DEALER, two.transport.address.key, three_keys, b"1")

    def dropped() -> bool:
        as_one.send_multipart(encode_message(StaleTerm(9, 1), "c", report(process=2, opened=1)), zmq.NOBLOCK)
        return two.transport.filter.dropped["foreign"] > 2

    until(lambda: dropped() and three.transport.get_connected() == {1, 2}, one, two, three)
    three.transport.send([(2, StaleTerm(9, 3))])
    until(lambda: two.received == [StaleTerm(9, 3)], one, two, three)
    lines = [record.message for record in caplog.records if "claims to be" in record.message]
    assert lines == [
        "a node with the key of node 3 claims to be node 1: its messages are ignored; "
        "if it is new, run `penstock cluster add`; otherwise compare the public keys in all configurations"
    ]


def test_a_node_that_replaces_a_lost_one_may_keep_its_key(make: Make) -> None:
    """It connects before it is a member, when its key still belongs to the lost node."""
    one, four = make(1, keys=keys()), make(4, keys=keys())
    one.transport.add_peer(2, four.transport.address)
    four.transport.add_peer(1, one.transport.address)

    def refused() -> bool:
        four.transport.send([(1, StaleTerm(9, 4))])
        return one.transport.filter.dropped["foreign"] > 0

    until(refused, one, four)
    assert one.received == []
    one.transport.cut_off(2)
    until(lambda: four.transport.refusals.reasons, one, four)
    one.transport.add_peer(4, four.transport.address)

    def heard() -> bool:
        four.transport.send([(1, StaleTerm(10, 4))])
        return StaleTerm(10, 4) in one.received

    until(heard, one, four)
    until(lambda: not four.transport.refusals.reasons, one, four)


def test_rule_19_a_node_with_another_key_at_the_address_of_a_peer_is_ignored(make: Make) -> None:
    one, false_two = make(1, keys=keys()), make(2, keys=keys())
    one.transport.add_peer(2, false_two.transport.address._replace(key=keys().public))
    false_two.transport.add_peer(1, one.transport.address)
    end: list[int] = []
    until(lambda: has_published(false_two) and (end.append(1), len(end) > 300)[1], one, false_two)
    assert one.received == []
    assert one.transport.get_connected() == set()


def test_a_node_that_is_listed_later_connects_by_itself(make: Make) -> None:
    one, two = make(1, keys=keys(), election_ms=200), make(2, keys=keys(), election_ms=200)
    two.transport.add_peer(1, one.transport.address)
    assert one.transport._authenticator is not None
    until(lambda: one.transport._authenticator is not None and one.transport._authenticator.denied > 2, one, two)
    one.transport.add_peer(2, two.transport.address)
    until(lambda: has_published(one) and has_published(two) and one.received and two.received, one, two)


def test_a_removed_node_is_cut_off_at_once_and_for_good(
    make: Make, connect: Connect, caplog: pytest.LogCaptureFixture
) -> None:
    """Its own sockets, and those of another program with its key: neither receives anything any more."""
    removed_keys = keys()
    one, two, three = make(1, keys=keys()), make(2, keys=keys()), make(3, keys=removed_keys, election_ms=200)
    join(one, two, three)
    spy = connect(one, zmq.SUB, one.transport.address.key, removed_keys, b"")
    until(lambda: has_published(one, 9) and spy.poll(0), one, two, three)
    old = spy.recv_multipart()
    one.transport.cut_off(3)
    assert one.transport.get_connected() == {2}
    assert one.transport.take_lost() == [3]
    one.turn()
    for node in (two, three):
        node.received.clear()
    one.transport.add_peer(3, three.transport.address)  # the configuration still lists it
    until(lambda: has_published(one, 10) and three.transport.refusals.reasons.get(1), one, two, three)
    until(lambda: has_published(one, 10) and len(two.received) > 100, one, two, three)
    while spy.poll(0):
        assert spy.recv_multipart() == old, "only what was on its way before"
    assert StaleTerm(10, 1) not in three.received
    assert one.transport.get_connected() == {2}
    assert two.lost == [], "the others are not disturbed"
    assert three.transport.refusals.reasons == {1: "the cluster has removed the node with the key of node 3"}
    assert f"refused node 3 at 127.0.0.1 with the key {removed_keys.public}: node 3 was removed" in caplog.text
    assert "no connection to node 1 at tcp://127.0.0.1:" in caplog.text


@pytest.mark.parametrize("port", ["listen", "publish"])
def test_strangers_cannot_fill_the_memory_of_a_busy_node_in_their_handshakes(make: Make, port: str) -> None:
    node = make(1, keys=keys(), election_ms=60_000, frame_max=1 << 30)
    flood = greeting() + bytes([COMMAND | LONG]) + struct.pack(">Q", 1 << 29)
    with dial(getattr(node.transport.address, port)) as small, dial(getattr(node.transport.address, port)) as large:
        small.sendall(flood)
        with pytest.raises(ConnectionError):  # although nobody calls `receive`
            large.sendall(bytes(200 << 20))
        assert len(exchange(small, b"", enough=GREETING_BYTES)) == GREETING_BYTES, "it goes on"


def test_a_node_that_ends_handshakes_has_time_to_start_before_its_key_is_blamed(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    now_s = 1_000.0
    monkeypatch.setattr("penstock.peers.transport.refusals.time.monotonic", lambda: now_s)
    refusals = Refusals(1, has_keys=True)

    def fail(times: int) -> None:
        for _ in range(times):
            refusals.on_handshake_failed(2, "tcp://127.0.0.1:7471", CLOSED, errno.EPIPE)

    fail(20)
    now_s += STARTING_S - 1
    fail(1)
    assert (refusals.reasons, caplog.messages) == ({}, [])
    now_s += 1
    fail(1)
    assert "differs from the public_key that is listed here for node 2" in refusals.reasons[2]
    assert len(caplog.messages) == 1


def test_a_mistyped_key_is_reported_by_both_nodes_once(
    make: Make, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.peers.transport.refusals.STARTING_S", 0.0)
    one, two = make(1, keys=keys(), election_ms=200), make(2, keys=keys(), election_ms=200)
    one.transport.add_peer(2, two.transport.address._replace(key=keys().public))
    two.transport.add_peer(1, one.transport.address)
    reasons = (
        {2: "it has no key, or its key differs from the public_key that is listed here for node 2"},
        {1: "it does not list the key of node 2"},  # handshakes that took too long may give another one first
    )
    until(lambda: (one.transport.refusals.reasons, two.transport.refusals.reasons) == reasons, one, two)
    denied = one.transport._authenticator.denied  # type: ignore[union-attr]
    until(lambda: one.transport._authenticator.denied > denied + 2, one, two)  # type: ignore[union-attr]
    reports = [line for line in caplog.messages if "refused node 2 at 127.0.0.1 with the key" in line]
    assert len(reports) == 1
    assert two.transport.address.key in reports[0]
    one.transport.add_peer(2, two.transport.address)
    until(lambda: not one.transport.refusals.reasons and not two.transport.refusals.reasons, one, two)


def test_a_node_without_keys_among_others_is_reported_by_both(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.peers.transport.refusals.STARTING_S", 0.0)
    one, two = make(1, keys=keys()), make(2)
    one.transport.add_peer(2, two.transport.address._replace(key=keys().public))
    two.transport.add_peer(1, one.transport.address)
    until(lambda: one.transport.refusals.reasons and two.transport.refusals.reasons, one, two)
    assert one.transport.refusals.reasons[2] in (  # whichever of them notices it first
        "only one of the two nodes uses keys",
        "it has no key, or its key differs from the public_key that is listed here for node 2",
    )
    assert two.transport.refusals.reasons[1].startswith("only one of the two nodes uses keys")


def test_a_peer_that_gets_its_keys_later_is_connected(make: Make) -> None:
    """libzmq never connects again after such a handshake; the transport does."""
    one, plain = make(1, keys=keys(), election_ms=200), make(2)
    plain_address, own = plain.transport.address, keys()
    one.transport.add_peer(2, plain_address._replace(key=own.public))
    until(lambda: one.transport._given_up, one, plain)
    plain.close()
    two = make(2, endpoints=tuple(plain_address[:2]), keys=own)
    two.transport.add_peer(1, one.transport.address)
    until(lambda: one.transport.get_connected() == {2} and has_published(two) and one.received, one, two)


# -- files ------------------------------------------------------------------------------------------------------------


def test_only_the_owner_may_read_a_secret_key(tmp_path: Path) -> None:
    path = tmp_path / "key"
    made = make_keys(path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert read_keys(path) == made
    assert made.public not in path.read_text()


def test_a_key_is_never_overwritten(tmp_path: Path) -> None:
    made = make_keys(tmp_path / "key")
    with pytest.raises(AlreadyExists, match="keep it"):
        make_keys(tmp_path / "key")
    assert read_keys(tmp_path / "key") == made


@pytest.mark.parametrize("mode", [0o604, 0o660, 0o620])
def test_a_key_that_others_may_read_is_refused_with_a_remedy(tmp_path: Path, mode: int) -> None:
    make_keys(tmp_path / "key")
    os.chmod(tmp_path / "key", mode)
    with pytest.raises(InvalidArgument, match=rf"mode {mode:04o}.*chmod 600"):
        read_keys(tmp_path / "key")


@pytest.mark.parametrize("content", ["", "x", "x" * 41, "é" * 40])
def test_a_file_without_a_key_is_refused(tmp_path: Path, content: str) -> None:
    path = tmp_path / "key"
    path.write_text(content)
    path.chmod(0o600)
    with pytest.raises(InvalidArgument, match="contains no secret key"):
        read_keys(path)


def test_a_missing_key_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="cannot read the secret key"):
        read_keys(tmp_path / "none")


@pytest.mark.parametrize("hosts_add_themselves", [False, True])
def test_cluster_add_is_advised_only_where_nodes_are_added_by_hand(caplog, hosts_add_themselves):
    refusals = Refusals(3, has_keys=True)
    refusals.hosts_add_themselves = hosts_add_themselves
    refusals.on_handshake_failed(2, "tcp://n2:7471", AUTH, 400)
    refusals.on_objection(2, Objection.STRANGER)
    refusals.on_key_refused("n4", "key", [], is_removed=False)
    assert ["cluster add" in line for line in caplog.messages] == [not hosts_add_themselves] * 3

"""Nodes over real sockets: messages arrive, false senders are ignored, and a slow peer stops nobody."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq
from kit.peers import ANY, LIMIT_S, Make, Node, has_published, join, report, until

from penstock.common.errors import InvalidArgument
from penstock.common.sockets.listening import CannotListen
from penstock.common.system import system
from penstock.peers.commands import AppendMessages
from penstock.peers.entry import Entry
from penstock.peers.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    FetchEntries,
    RequestVote,
    RequestVoteResponse,
    StaleTerm,
    TimeoutNow,
)
from penstock.peers.transport.codec import MAGIC, PeerMessage, encode_message
from penstock.peers.transport.entry_cache import EntryCache
from penstock.peers.transport.message_filter import MessageFilter
from penstock.peers.transport.messages import IdentityMessage, SnapshotChunkAck, make_chunk
from penstock.peers.transport.node_identity import IdentityConflict, NodeIdentities
from penstock.peers.transport.subscribers import WAITING_BYTES
from penstock.peers.transport.transport import BROADCASTS_MAX, PeerAddress, PeerTransport

# A node in a process of its own: it prints its addresses, and answers each message with one of the next term.
OTHER = """
import sys, zmq
from penstock.peers.transport.transport import PeerAddress, PeerTransport
from penstock.peers.transport.messages import DiskReport
from penstock.peers.transport.node_identity import NodeIdentities
from penstock.peers.raft.messages import StaleTerm
process, listen, publish, first_listen, first_publish = sys.argv[1:]
first = PeerAddress(first_listen, first_publish)
disks = NodeIdentities(2, DiskReport(9, int(process), 0, 0, 0), {})
transport = PeerTransport(zmq.Context(), "c", 2, listen, publish, {1: first}, disks)
print(*transport.address, flush=True)
poller = zmq.Poller()
transport.register(poller)
while True:
    transport.has_input() or poller.poll()
    transport.send([(1, StaleTerm(message.term + 1, 2)) for message in transport.receive(0)])
"""


@pytest.fixture
def raw_client() -> Iterator[Callable[[Node, bytes, list[bytes]], None]]:
    """Sends any frames to a node, with any routing id, over a connection that stays open."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    sockets: dict[bytes, zmq.Socket[bytes]] = {}

    def send(to: Node, route: bytes, frames: list[bytes]) -> None:
        if route not in sockets:
            sockets[route] = context.socket(zmq.DEALER)
            if route:
                sockets[route].setsockopt(zmq.ROUTING_ID, route)
            sockets[route].connect(to.transport.address.listen)
        sockets[route].send_multipart(frames)

    yield send
    context.destroy(0)


Send = Callable[[Node, bytes, list[bytes]], None]


@pytest.fixture
def spawn() -> Iterator[Callable[..., subprocess.Popen[str]]]:
    processes: list[subprocess.Popen[str]] = []

    def spawn(first: Node, process: int = 1, endpoints: tuple[str, ...] = (ANY, ANY)) -> subprocess.Popen[str]:
        args = [sys.executable, "-c", OTHER, str(process), *endpoints[:2], *first.transport.address[:2]]
        processes.append(subprocess.Popen(args, stdout=subprocess.PIPE, text=True))
        return processes[-1]

    yield spawn
    for process in processes:
        process.kill()
        process.communicate()


Spawn = Callable[..., "subprocess.Popen[str]"]


def endpoints_of(process: subprocess.Popen[str]) -> PeerAddress:
    assert process.stdout is not None
    return PeerAddress(*process.stdout.readline().split())


def append(payload: bytes, sender: int = 1, count: int = 1) -> AppendEntries:
    entries = tuple(
        Entry(5 + at, 3, 1_000, 7, 8, AppendMessages("mail", 1, len(payload), True), payload) for at in range(count)
    )
    return AppendEntries(3, sender, 4, 2, entries, 4, 9, 4 + count, False)


MESSAGES: list[PeerMessage] = [
    append(b"hello", count=3),
    append(bytes(200_000)),
    append(b"", count=0),
    AppendEntriesResponse(3, 1, 17, 4),
    FetchEntries(3, 1, 4, 2),
    StaleTerm(9, 1),
    RequestVote(4, 1, 17, 3, True, False),
    RequestVoteResponse(4, 1, True, False),
    TimeoutNow(3, 1),
    make_chunk(3, 1, 900, 2, 0, True, bytes(300_000)),
    SnapshotChunkAck(3, 1, 900, 2, 1),
]


@pytest.fixture
def pair(make: Make) -> tuple[Node, Node]:
    nodes = make(1), make(2)
    join(*nodes)
    return nodes


# -- arriving ---------------------------------------------------------------------------------------------------------


def test_each_kind_of_message_arrives_at_its_receiver(pair: tuple[Node, Node]) -> None:
    one, two = pair
    one.transport.send([(2, message) for message in MESSAGES])
    until(lambda: len(two.received) == len(MESSAGES), two)
    assert two.received == MESSAGES


@pytest.mark.slow
def test_a_broadcast_arrives_at_all_peers(make: Make) -> None:
    one, two, three = make(1), make(2), make(3)
    join(one, two, three)
    one.transport.publish(MESSAGES)
    until(lambda: len(two.received) == len(three.received) == len(MESSAGES), one, two, three)
    assert two.received == three.received == MESSAGES
    assert one.received == []


def test_messages_arrive_over_ipc(make: Make, tmp_path: Path) -> None:
    one, two = (make(node, endpoints=(f"ipc://{tmp_path}/l{node}", f"ipc://{tmp_path}/p{node}")) for node in (1, 2))
    join(one, two)
    two.transport.send([(1, StaleTerm(9, 2))])
    until(lambda: one.received == [StaleTerm(9, 2)], one)


def test_a_poller_wakes_for_peers_that_were_added_later(make: Make) -> None:
    one, two = make(1), make(2)
    poller = zmq.Poller()
    two.transport.register(poller)
    join(one, two)
    one.transport.publish([StaleTerm(9, 1)])
    assert poller.poll(LIMIT_S * 1000)
    until(lambda: two.received == [StaleTerm(9, 1)], two)
    two.transport.remove_peer(1)
    assert len(poller.sockets) == 2  # the ROUTER and the XPUB, to which others may still connect


def test_receive_is_bounded_and_reports_whether_messages_are_left(pair: tuple[Node, Node]) -> None:
    one, two = pair
    one.transport.send([(2, StaleTerm(9, 1)), (2, StaleTerm(10, 1)), (2, StaleTerm(11, 1))])
    bounded: list[PeerMessage] = []

    def came_one_by_one() -> bool:
        some = two.transport.receive(0, messages_max=1)
        assert not (some and two.transport.drained)
        bounded.extend(message for message in some if message.term)
        return len(bounded) == 3

    until(came_one_by_one)
    until(lambda: not two.transport.receive(0) and two.transport.drained)


# -- rule 19: false senders ------------------------------------------------------------------------------------------


def test_rule_19_a_message_of_another_cluster_is_ignored(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    one, two = make(1), make(2, cluster="other")
    for node, other in ((one, two), (two, one)):
        node.transport.add_peer(other.node, other.transport.address)
    until(lambda: one.transport.get_connected() and two.transport.get_connected(), one, two)
    one.transport.send([(2, StaleTerm(9, 1))])
    until(lambda: has_published(one) and two.transport.filter.dropped["foreign"] > 3, two)
    assert two.received == []
    lines = [record.getMessage() for record in caplog.records if "not to 'other'" in record.getMessage()]
    # The question of node 1 comes over its own connection, which any process could have made.
    assert [line for line in lines if not line.startswith("a process that calls itself node 1 ")] == [
        "node 1 belongs to cluster 'c', not to 'other': its messages are ignored; "
        "correct cluster.name or the address of the node"
    ]


@pytest.mark.parametrize("route", [b"", b"1", b"03", b"+3", b"x"])
def test_rule_19_a_message_under_the_id_of_another_node_is_ignored(make: Make, raw_client: Send, route: bytes) -> None:
    node = make(2)
    raw_client(node, route, encode_message(StaleTerm(9, 3), "c", report()))
    until(lambda: node.transport.filter.dropped["foreign"], node)
    assert node.received == []


def test_rule_19_a_message_under_the_own_node_id_is_ignored(
    make: Make, raw_client: Send, caplog: pytest.LogCaptureFixture
) -> None:
    node = make(2)
    raw_client(node, b"2", encode_message(StaleTerm(9, 2), "c", report()))
    until(lambda: node.transport.filter.dropped["foreign"], node)
    assert node.received == []
    assert any("another node also has the node.id 2" in line for line in caplog.messages)


def test_rule_19_a_broadcast_of_another_node_than_expected_is_ignored(
    make: Make, caplog: pytest.LogCaptureFixture
) -> None:
    two, three = make(2), make(3)
    two.transport.add_peer(1, PeerAddress(three.transport.address.listen, three.transport.address.publish))
    until(lambda: has_published(three) and two.transport.filter.dropped["foreign"], two)
    assert two.received == []
    assert any("node 3 answers at the address of node 1" in line for line in caplog.messages)


def test_rule_7_a_node_with_another_disk_than_before_is_ignored_and_informed(make: Make) -> None:
    one, two = make(1, known={2: 8}), make(2)
    one.transport.add_peer(2, two.transport.address)
    two.transport.add_peer(1, one.transport.address)
    until(lambda: two.transport.identities.refusal == IdentityConflict(1, 8), one, two)
    two.transport.send([(1, RequestVoteResponse(9, 2, True, False))])
    until(lambda: has_published(two) and one.transport.filter.dropped["replaced"] > 3, one, two)
    assert one.received == []
    assert one.transport.identities.disk_ids == {2: 8}
    assert two.transport.identities.disk_ids == {1: 7}  # the refused node knows the others nevertheless


def test_rule_7_nodes_exchange_their_disk_numbers_when_they_connect(make: Make) -> None:
    one, two = make(1), make(2, disk=8)
    one.transport.add_peer(2, two.transport.address)
    two.transport.add_peer(1, one.transport.address)
    until(
        lambda: one.transport.identities.confirmed_by == {2} and two.transport.identities.confirmed_by == {1}, one, two
    )
    assert (one.transport.identities.disk_ids, two.transport.identities.disk_ids) == ({2: 8}, {1: 7})
    assert one.transport.identities.is_changed


def test_rule_7_the_disk_number_of_an_unknown_node_is_not_remembered(make: Make, raw_client: Send) -> None:
    node = make(2)
    raw_client(node, b"3", encode_message(StaleTerm(9, 3), "c", report(5)))
    until(lambda: node.received == [StaleTerm(9, 3)], node)
    assert node.transport.identities.disk_ids == {}


def test_rule_6_a_message_of_an_unknown_node_under_its_own_id_is_accepted(make: Make, raw_client: Send) -> None:
    node = make(2)
    raw_client(node, b"3", encode_message(RequestVote(9, 3, 1, 1, True, False), "c", report()))
    until(lambda: node.received == [RequestVote(9, 3, 1, 1, True, False)], node)


def test_a_message_of_another_version_is_foreign(make: Make, raw_client: Send) -> None:
    node = make(2)
    raw_client(node, b"3", [b"PP9", *encode_message(StaleTerm(9, 3), "c", report())[1:]])
    until(lambda: node.transport.filter.dropped["foreign"], node)
    assert node.received == []


def test_rule_11_a_message_of_an_earlier_process_of_a_peer_is_ignored() -> None:
    incoming = MessageFilter("c", NodeIdentities(2, report(), {}), EntryCache())
    first, second = report(process=9, written=5), report(process=6, opened=5, written=6)
    messages = [
        incoming.accept(encode_message(StaleTerm(term, 3), "c", disk), 3, is_proven=True)
        for term, disk in ((1, first), (2, second), (3, first), (4, second))
    ]
    assert messages == [StaleTerm(1, 3), StaleTerm(2, 3), None, StaleTerm(4, 3)]
    assert incoming.dropped["outdated"] == 1


# -- without keys: any process can connect ---------------------------------------------------------------------------


def test_rule_19_a_process_that_connects_as_a_running_node_is_ignored(
    pair: tuple[Node, Node], raw_client: Send
) -> None:
    """It has read everything that a message between nodes needs, and uses the highest numbers."""
    one, two = pair
    two.transport.send([(1, StaleTerm(8, 2))])
    until(lambda: one.received == [StaleTerm(8, 2)], one, two)
    top = 2**63 - 1
    for message in (StaleTerm(top, 2), append(b"forged", sender=2), RequestVoteResponse(3, 2, True, False)):
        raw_client(one, b"2", encode_message(message, "c", report(process=9, opened=top)))
    raw_client(one, b"2", encode_message(IdentityMessage(2, 99, 5, top, True), "c", report(process=9, opened=top)))
    until(lambda: one.transport.filter.dropped["foreign"] == 3, one)
    assert one.transport.identities.refusal is None, "it would stop the broker"

    def heard() -> bool:
        two.transport.send([(1, StaleTerm(9, 2))])
        return StaleTerm(9, 2) in one.received

    until(heard, one, two)
    assert {*one.received} == {StaleTerm(8, 2), StaleTerm(9, 2)}


@pytest.mark.slow
def test_a_node_is_heard_again_after_a_process_connected_under_its_id(
    make: Make, raw_client: Send, caplog: pytest.LogCaptureFixture
) -> None:
    one, two = make(1, election_ms=100), make(2, election_ms=100)
    join(one, two)
    raw_client(one, b"2", [b"I am node 2"])
    until(lambda: one.transport.filter.dropped["foreign"], one, two)
    assert "a process that calls itself node 2 runs a version" in caplog.text, "node 2 does not"
    one.transport.send([(2, StaleTerm(8, 1))])  # that process gets it

    def heard() -> bool:
        one.transport.send([(2, StaleTerm(9, 1))])
        return StaleTerm(9, 1) in two.received

    until(heard, one, two)
    assert StaleTerm(8, 1) not in two.received


def test_who_subscribes_to_topics_is_disconnected(pair: tuple[Node, Node]) -> None:
    one, two = pair
    with zmq.Context() as context, context.socket(zmq.SUB) as stranger:
        monitor = stranger.get_monitor_socket(zmq.EVENT_DISCONNECTED)
        stranger.setsockopt(zmq.SUBSCRIBE, b"a topic")
        stranger.connect(one.transport.address.publish)
        until(lambda: monitor.poll(0), one, two)
        stranger.disable_monitor()
        monitor.close()
    until(lambda: has_published(one) and StaleTerm(9, 1) in two.received, one, two)


def test_rule_7_nobody_can_choose_the_disk_number_of_a_node_that_has_not_been_met(make: Make, raw_client: Send) -> None:
    one, two = make(1), make(2, disk=8)
    one.transport.add_peer(2, two.transport.address)
    raw_client(one, b"2", encode_message(IdentityMessage(2, 0, 0, 0, True), "c", report(99)))
    raw_client(one, b"2", encode_message(StaleTerm(9, 2), "c", report(99)))
    until(lambda: one.transport.filter.dropped["foreign"], one)
    two.transport.add_peer(1, one.transport.address)
    until(lambda: one.transport.identities.disk_ids == {2: 8}, one, two)
    assert one.received == []


@pytest.mark.slow
def test_without_keys_a_removed_node_is_told_and_ends_its_connections(make: Make) -> None:
    one, two, three = make(1), make(2), make(3)
    join(one, two, three)
    one.transport.cut_off(3)
    until(lambda: 1 in three.transport.refusals.reasons and three.transport.get_connected() == {2}, one, two, three)
    assert three.transport.refusals.reasons == {1: "the cluster has removed node 3"}
    three.received.clear()
    three.transport.send([(1, StaleTerm(9, 3))])
    until(lambda: has_published(one, 10) and len(two.received) > 20, one, two, three)
    assert three.received == []
    assert one.received == []


# -- what is broken ---------------------------------------------------------------------------------------------------


def test_rule_24_an_append_with_a_flipped_bit_is_ignored(make: Make, raw_client: Send) -> None:
    node = make(2)
    *front, entries = encode_message(append(b"hello", sender=3), "c", report())
    raw_client(node, b"3", [*front, entries[:-1] + b"O"])
    raw_client(node, b"3", [*front, entries])
    until(lambda: node.received, node)
    assert node.received == [append(b"hello", sender=3)]
    assert node.transport.filter.dropped["corrupt"] == 1


def test_garbage_is_ignored_and_the_next_message_is_received(make: Make, raw_client: Send) -> None:
    node = make(2)
    garbage = [[b""], [MAGIC], [MAGIC, b"\xc1"], [MAGIC, b"\x96" + b"\x01" * 6, b"x"], [b"x"] * 50]
    for frames in garbage:
        raw_client(node, b"3", frames)
    raw_client(node, b"3", encode_message(StaleTerm(9, 3), "c", report()))
    until(lambda: node.received, node)
    assert node.received == [StaleTerm(9, 3)]
    assert node.transport.filter.dropped["corrupt"] + node.transport.filter.dropped["foreign"] == len(garbage)


def test_rule_20_a_connection_with_too_large_a_frame_is_closed(make: Make, raw_client: Send) -> None:
    node = make(2, frame_max=10_000)
    raw_client(node, b"3", encode_message(append(bytes(20_000), sender=3), "c", report()))
    raw_client(node, b"4", encode_message(StaleTerm(9, 4), "c", report()))
    until(lambda: node.received, node)
    assert node.received == [StaleTerm(9, 4)]


# -- slow and disconnected peers --------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.slow
def test_rule_18_a_peer_that_does_not_read_misses_broadcasts_and_stops_nobody(make: Make) -> None:
    # On a busy machine, a short timeout would close the connection of the healthy node, too.
    one, slow, three = (make(node, election_ms=60_000) for node in (1, 2, 3))
    join(one, slow, three)
    count = 5 * BROADCASTS_MAX
    for at in range(count):
        one.transport.publish([append(bytes(10_000))])
        until(lambda: len(three.received) > at - BROADCASTS_MAX // 2, three)  # noqa: B023  # called here
    until(lambda: len(three.received) == count, three)
    until(lambda: has_published(one) and StaleTerm(9, 1) in slow.received, slow)
    assert len(slow.received) < count


@pytest.mark.slow
@pytest.mark.parametrize("is_local", [False, True], ids=["tcp", "ipc"])
def test_rule_18_what_waits_for_a_frozen_peer_is_bounded_by_bytes(
    make: Make, tmp_path: Path, caplog: pytest.LogCaptureFixture, is_local: bool
) -> None:
    """Far fewer messages than its queue takes, and long before any time-out."""
    endpoints = (f"ipc://{tmp_path}/l", f"ipc://{tmp_path}/p") if is_local else (ANY, ANY)
    one, healthy = make(1, endpoints=endpoints, election_ms=60_000), make(2, election_ms=60_000)
    join(one, healthy)
    with zmq.Context() as context, context.socket(zmq.SUB) as frozen:
        frozen.rcvhwm, frozen.reconnect_ivl = 1, -1
        frozen.subscribe(b"")
        frozen.connect(one.transport.address.publish)
        until(lambda: has_published(one, term=0) and frozen.poll(0), one, healthy)
        one.turn()  # the subscription has come
        published_bytes, uncommitted_bytes = 0, 20 << 20
        while "are queued for the node at" not in caplog.text:
            assert published_bytes < WAITING_BYTES + uncommitted_bytes + (32 << 20), "the kernel takes some of it"
            one.transport.publish([append(bytes(1_000_000))], uncommitted_bytes)
            published_bytes += 1_000_000
            until(lambda: healthy.received, healthy)
            healthy.received.clear()
        assert published_bytes > WAITING_BYTES + uncommitted_bytes
        one.transport.publish([append(b"the healthy one has missed nothing")])
        until(lambda: healthy.received, healthy)
    assert caplog.text.count("are queued for the node at") == 1


@pytest.mark.slow
def test_a_subscriber_that_stalled_beyond_all_time_outs_is_alive(make: Make) -> None:
    one, slow = make(1, election_ms=100), make(2, election_ms=100)
    join(one, slow)
    for _ in range(5 * BROADCASTS_MAX):
        one.transport.publish([append(bytes(10_000))])
    time.sleep(0.5)  # the stall itself
    until(lambda: has_published(one) and StaleTerm(9, 1) in slow.received, one, slow)


def test_rule_20_a_message_to_a_disconnected_peer_is_dropped_at_once(make: Make, tmp_path: Path) -> None:
    node = make(1)
    node.transport.add_peer(2, PeerAddress(f"ipc://{tmp_path}/nobody", f"ipc://{tmp_path}/none"))
    node.transport.send([(2, StaleTerm(9, 1)), (77, StaleTerm(9, 1))])
    assert node.transport.unsent == 2
    assert node.transport.get_connected() == set()


def test_rule_20_every_socket_has_its_limits(monkeypatch: pytest.MonkeyPatch, make: Make) -> None:
    opened: list[zmq.Socket[bytes]] = []
    original = zmq.Context.socket

    def recorded(self: Any, kind: int, *args: Any, **options: Any) -> Any:
        opened.append(original(self, kind, *args, **options))
        return opened[-1]

    monkeypatch.setattr(zmq.Context, "socket", recorded)
    make(1).transport.add_peer(2, PeerAddress("tcp://127.0.0.1:1", "tcp://127.0.0.1:1"))
    kinds = {socket.getsockopt(zmq.TYPE): socket for socket in opened}
    assert set(kinds) == {zmq.XPUB, zmq.SUB, zmq.ROUTER, zmq.DEALER, zmq.PAIR}
    assert kinds[zmq.DEALER].getsockopt(zmq.IMMEDIATE) == 1
    del kinds[zmq.PAIR]  # news of the DEALER, within the process
    for socket in kinds.values():
        assert socket.getsockopt(zmq.LINGER) in range(1001)
        assert socket.getsockopt(zmq.SNDHWM) in range(1, BROADCASTS_MAX + 1)
        is_sub = socket is kinds[zmq.SUB]
        assert socket.getsockopt(zmq.RCVHWM) == (BROADCASTS_MAX if is_sub else 0)
        assert socket.getsockopt(zmq.MAXMSGSIZE) == 1 << 20
        assert socket.getsockopt(zmq.HANDSHAKE_IVL) == socket.getsockopt(zmq.CONNECT_TIMEOUT) == 1000
    dealer = kinds.pop(zmq.DEALER)
    assert dealer.getsockopt(zmq.HEARTBEAT_IVL) == 250
    assert dealer.getsockopt(zmq.HEARTBEAT_TIMEOUT) == (0 if system.HAS_TCP_COUNTERS else 1000)
    for socket in kinds.values():
        assert socket.getsockopt(zmq.HEARTBEAT_IVL) == 0
        assert socket.getsockopt(zmq.TCP_KEEPALIVE) == 1


def test_the_error_names_an_endpoint_in_use_and_nothing_stays_open(make: Make) -> None:
    taken = make(1).transport.address.publish
    with zmq.Context() as context, pytest.raises(CannotListen, match=f"cannot listen on {taken}"):
        PeerTransport(context, "c", 2, ANY, taken, {}, NodeIdentities(2, report(), {}))


def test_the_error_names_an_invalid_endpoint(make: Make) -> None:
    with pytest.raises(InvalidArgument, match="cannot connect to node 2 at nonsense"):
        make(1).transport.add_peer(2, PeerAddress("nonsense", "tcp://127.0.0.1:1"))


# -- processes that end -----------------------------------------------------------------------------------------------


def meet(one: Node, process: subprocess.Popen[str]) -> PeerAddress:
    """Connect to the process, and wait until broadcasts and messages arrive."""
    address = endpoints_of(process)
    one.transport.add_peer(2, address)
    until(lambda: has_published(one, 6) and StaleTerm(7, 2) in one.received, one)
    until(lambda: one.transport.get_connected() == {2}, one)
    return address


@pytest.mark.slow
def test_a_peer_whose_process_is_killed_is_lost_and_comes_back(make: Make, spawn: Spawn) -> None:
    one = make(1, election_ms=10_000)  # a process that is only slow is not lost
    process = spawn(one)
    address = meet(one, process)
    assert one.lost == []
    process.kill()
    process.wait()
    until(lambda: one.lost == [2], one)
    assert one.transport.get_connected() == set()

    def is_dropped() -> bool:
        """The connection that the peer has made may end a moment later than the own one."""
        before = one.transport.unsent
        one.transport.send([(2, StaleTerm(20, 1))])
        return one.transport.unsent == before + 1

    def is_answered() -> bool:
        """It may also be there a moment later."""
        one.transport.send([(2, StaleTerm(30, 1))])
        return StaleTerm(31, 2) in one.received

    until(is_dropped, one)
    endpoints_of(spawn(one, process=2, endpoints=address))
    until(lambda: one.transport.get_connected() == {2}, one)
    until(is_answered, one)
    until(lambda: has_published(one, 40) and StaleTerm(41, 2) in one.received, one)
    assert StaleTerm(21, 2) not in one.received
    assert one.lost == [2]


@pytest.mark.slow
def test_a_peer_whose_process_is_stopped_is_lost(make: Make, spawn: Spawn) -> None:
    one = make(1, election_ms=300)
    process = spawn(one)
    meet(one, process)
    one.lost.clear()  # a busy machine may have stopped it for as long
    os.kill(process.pid, signal.SIGSTOP)
    until(lambda: one.lost == [2], one)
    os.kill(process.pid, signal.SIGCONT)
    until(lambda: one.transport.get_connected() == {2}, one)
    until(lambda: has_published(one, 50) and StaleTerm(51, 2) in one.received, one)


def test_a_peer_that_is_removed_is_not_lost(pair: tuple[Node, Node]) -> None:
    one, two = pair
    one.transport.remove_peer(2)
    until(lambda: two.lost == [] and one.transport.get_connected() == set(), one)
    assert one.lost == []


def test_an_unknown_node_that_connects_gets_replies(make: Make) -> None:
    """It may have joined while this node was away, and need its vote to become primary."""
    one, three = make(1), make(3)
    three.transport.add_peer(1, one.transport.address)

    def answered() -> bool:
        three.transport.send([(1, RequestVote(9, 3, 1, 1, True, False))])
        one.transport.send([(3, RequestVoteResponse(9, 1, True, True))])
        return RequestVoteResponse(9, 1, True, True) in three.received and one.received != []

    until(answered, one, three)
    assert RequestVote(9, 3, 1, 1, True, False) in one.received
    three.transport.remove_peer(1)
    sent = one.transport.unsent

    def gone() -> bool:
        one.transport.send([(3, RequestVoteResponse(9, 1, True, True))])
        return one.transport.unsent > sent

    until(gone, one)

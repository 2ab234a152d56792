"""Whom a node that starts waits for, and which connections it keeps to nodes that are no members."""

from random import Random

import pytest
from sim.disk import Disk
from sim.machine import Config, Machine, address_of

from penstock.broker.daemon.peer_io import find_superseded_peers
from penstock.broker.storage.data_folder import StartError
from penstock.peers.entry import HardState
from penstock.peers.node_address import Address
from penstock.peers.raft.core import Timing
from penstock.peers.raft.messages import RequestVote, RequestVoteResponse
from penstock.peers.transport.messages import IdentityMessage
from penstock.peers.transport.transport import PeerAddress

ADDRESSES = {node: Address(f"ipc://c{node}", f"ipc://l{node}", f"ipc://p{node}") for node in (1, 2, 3)}
KNOWN = {node: PeerAddress(address.listen, address.publish) for node, address in ADDRESSES.items() if node != 3}


def test_a_node_that_only_the_configuration_names_stays_connected_unless_a_member_has_its_address() -> None:
    assert find_superseded_peers(KNOWN, (1, 2, 3), ADDRESSES) == []
    assert find_superseded_peers(KNOWN, (2, 3), ADDRESSES) == []
    assert find_superseded_peers(KNOWN, (2, 3, 4), {**ADDRESSES, 4: ADDRESSES[1]}) == [1]


ELECTION_MS, HEARTBEAT_MS = 1000, 100
SLOW_MS = 5 * ELECTION_MS  # of the write with which a node starts
VOTED = HardState(3, 1)


class Restarted:
    """Node 1 of three, with the term and vote that its disk has. The others have reports of it, and want its vote."""

    def __init__(self, hard: HardState = VOTED) -> None:
        disk = Disk()
        disk.hard, disk.disks = hard, {1: 1, 2: 2, 3: 3}
        peers = {node: address_of(node) for node in (1, 2, 3)}
        self.machine = Machine(Config(1, peers, joins=False), disk, Timing(ELECTION_MS, HEARTBEAT_MS), Random(1), 0)
        self.turn(0)

    def turn(self, now_ms: int) -> list[tuple[int, type]]:
        """To whom it sends what."""
        turn = self.machine.turn(now_ms)
        self.machine.disk.commit(turn.writes)
        return [(to, type(message)) for to, message in self.machine.settle(turn, now_ms)]

    def receive(self, message: IdentityMessage | RequestVote) -> None:
        wires = self.machine.wires
        wires.received.append((message, wires.identities.local_report._replace(number=message.sender, process=9)))


ASKS = [(2, IdentityMessage), (3, IdentityMessage)]


@pytest.mark.parametrize("hard", [VOTED, HardState(0, 0)], ids=["voted", "copy from before its first vote"])
def test_rule_7_a_node_whose_start_took_long_asks_the_others_before_it_votes(hard: HardState) -> None:
    node = Restarted(hard)
    node.receive(RequestVote(4, 2, 0, 0, False, False))
    assert sorted(node.turn(SLOW_MS), key=ASKS.index) == ASKS
    node.receive(IdentityMessage(3, 1, 8, 50, False))
    with pytest.raises(StartError, match="node 3 has received later data of node 1"):
        node.turn(2 * SLOW_MS)


def test_a_node_asks_for_an_election_timeout_and_then_takes_part_without_those_that_are_down() -> None:
    node = Restarted()
    for now_ms in range(SLOW_MS, SLOW_MS + ELECTION_MS, HEARTBEAT_MS):
        node.receive(RequestVote(4, 2, 0, 0, False, False))
        assert {kind for _, kind in node.turn(now_ms)} == {IdentityMessage}
    node.receive(RequestVote(4, 2, 0, 0, False, False))
    assert (2, RequestVoteResponse) in node.turn(SLOW_MS + ELECTION_MS)


def test_rule_6_a_new_configuration_gives_no_votes_to_nodes_that_the_log_does_not_name() -> None:
    """A node that was away while others joined needs their addresses. With their votes it was elected, although it
    lacked what had been committed."""
    disk, timing = Disk(), Timing(ELECTION_MS, HEARTBEAT_MS)

    def start(*nodes: int) -> Machine:
        config = Config(3, {node: address_of(node) for node in nodes}, joins=False)
        return Machine(config, disk, timing, Random(1), 0)

    assert start(2, 3).raft.members.voters == (2, 3)
    assert start(1, 2, 3).raft.members.voters == (1, 2, 3), "before its first vote the configuration decides"
    disk.hard = HardState(1, 2)
    assert start(1, 2, 3, 4, 5).raft.members.voters == (1, 2, 3)

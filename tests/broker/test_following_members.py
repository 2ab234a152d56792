"""To whom a node connects, and whom it cuts off: only who was a member and is none any more."""

from random import Random

import pytest
from sim.disk import Disk
from sim.machine import Config, Machine, address_of

from penstock.broker.node.turn_context import Limits
from penstock.common.errors import InvalidArgument
from penstock.peers.commands import Noop, SetMembers
from penstock.peers.entry import Entry
from penstock.peers.raft.core import Timing
from penstock.peers.raft.messages import AppendEntries
from penstock.peers.transport.messages import DiskReport
from penstock.peers.transport.transport import PeerAddress

LISTED = (1, 2, 4, 5)  # of the configuration of node 5: node 3 was removed before it came, and node 4 has joined since


class Node:
    """Node 5, which has just joined and copies the log from node 1."""

    def __init__(self, disk: Disk | None = None) -> None:
        self.disk = disk or Disk()
        config = Config(5, {node: address_of(node) for node in LISTED}, joins=True)
        self.machine = Machine(config, self.disk, Timing(), Random(1), 0)
        self.machine.peer_io.awaited.clear()  # the others have compared its disk with what they know of it
        self.now_ms = 0

    def receive(self, term: int, after: tuple[int, int], *commands: Noop | SetMembers, commit: int) -> None:
        index, before = after
        entries = tuple(
            Entry(index + at, term, index + at, 0, 0, command, b"") for at, command in enumerate(commands, 1)
        )
        message = AppendEntries(term, 1, index, before, entries, commit, 1, index + len(entries), False)
        self.machine.wires.received.append((message, DiskReport(1, 1, 1, 1, 0)))
        for _ in range(2):
            self.now_ms += 1
            turn = self.machine.turn(self.now_ms)
            self.disk.commit(turn.writes)
            self.machine.written(turn)
            self.machine.settle(turn, self.now_ms)

    @property
    def removed(self) -> set[int]:
        return self.machine.wires.removed

    @property
    def addresses(self) -> set[int]:
        return {*self.machine.node.context.state.addresses}


def change(voters: tuple[int, ...], learners: tuple[int, ...] = (), ever: int = 5) -> SetMembers:
    """`ever`: nodes up to this one have been members."""
    return SetMembers(voters, learners, tuple((node, *address_of(node)) for node in range(1, ever + 1)))


def test_rule_19_a_new_node_that_reads_old_changes_keeps_those_that_joined_by_later_ones() -> None:
    node = Node()
    node.receive(1, (0, 0), Noop(1), change((1, 2), ever=3), commit=2)
    assert node.removed == {3}
    assert node.machine.wires.known >= {1, 2, 4}
    assert node.addresses == {1, 2, 3}
    node.receive(1, (2, 1), change((1, 2, 4), ever=4), change((1, 2, 4), (5,)), change((1, 4), (5,)), commit=4)
    assert node.removed == {3}, "the removal of node 2 is not committed"
    node.receive(1, (5, 1), commit=5)
    assert node.removed == {2, 3}
    assert node.machine.wires.known == {1, 4}


def test_rule_19_a_node_whose_addition_was_undone_can_be_added_again() -> None:
    node = Node()
    node.receive(1, (0, 0), Noop(1), change((1, 2, 5)), change((1, 2, 5), (6,), ever=6), commit=2)
    assert node.machine.wires.known >= {6}
    node.receive(2, (2, 1), Noop(1), commit=3)
    assert node.removed == {3, 4}
    assert node.machine.raft.addresses.keys() == {1, 2, 3, 4, 5}
    node.receive(2, (3, 2), change((1, 2, 5), (6,), ever=6), commit=4)
    assert node.removed == {3, 4}
    assert node.machine.wires.known >= {6}


def test_a_restart_in_the_middle_takes_nobody_from_the_configuration_for_a_former_member() -> None:
    """The addition of node 4 is on disk, and not committed: this node must not know an address that others lack."""
    node = Node()
    node.machine.node.change_limits(Limits(checkpoint_entries=1))
    node.receive(1, (0, 0), Noop(1), change((1, 2), ever=3), commit=2)
    node.receive(1, (2, 1), change((1, 2), (4,), ever=4), commit=2)
    again = Node(node.disk)
    assert again.machine.node.context.state.applied == 2
    assert again.machine.raft.members.learners == (4,)
    again.receive(2, (2, 1), Noop(1), commit=3)
    assert again.addresses == {1, 2, 3}
    assert again.removed == {3}


def test_a_member_is_not_removed_though_a_state_of_version_0_2_says_that_it_was_one_before() -> None:
    """There, the state of a new node kept what its configuration listed, also nodes that were yet to join."""
    node = Node()
    node.receive(1, (0, 0), Noop(1), change((1, 2, 5), ever=6), commit=2)
    assert node.removed == {3, 4, 6}
    node.receive(1, (2, 1), change((1, 2, 5), (6,), ever=6), commit=2)
    assert node.removed == {3, 4}
    assert node.machine.wires.known >= {6}


def test_a_member_whose_address_cannot_be_used_stops_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    """Versions before 0.3 let such an address into the log, which all nodes read again at each start."""
    node = Node()
    connect = node.machine.wires.add_peer

    def add_peer(peer: int, address: PeerAddress) -> None:
        if peer == 6:
            raise InvalidArgument("cannot connect to node 6", "")
        connect(peer, address)

    monkeypatch.setattr(node.machine.wires, "add_peer", add_peer)
    node.receive(1, (0, 0), Noop(1), change((1, 2, 5), (6, 7), ever=7), commit=2)
    assert node.machine.wires.known == {1, 2, 7}
    assert node.machine.wires.refusals.reasons == {6: "cannot connect to node 6"}

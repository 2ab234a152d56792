"""A node that follows: what it is told by words of others, and what it writes."""

from random import Random

import pytest
from sim.disk import Disk
from sim.machine import Config, Machine, address_of

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import node as broker_node
from penstock.broker.node.node import Node, Turn
from penstock.broker.node.outbox import Message
from penstock.broker.node.turn_context import Limits, Surroundings
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers.commands import SetMembers, UseSequence
from penstock.peers.entry import Entry, HardState
from penstock.peers.raft.core import Raft, Timing
from penstock.peers.raft.log import ENTRY_BYTES, RaftLog
from penstock.peers.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Members,
    RaftMessage,
    RequestVoteResponse,
)
from penstock.peers.transport.messages import DiskReport
from penstock.protocol import wire


class Replica:
    """Node 1 of three, which hears a primary."""

    def __init__(self, cache_bytes: int = 1 << 20) -> None:
        self.disk = MemoryDisk()
        self.log = RaftLog(0, 0, self.disk.entries, cache_bytes)
        raft = Raft(1, HardState(0, 0), self.log, Members((1, 2, 3)), Timing(), Random(1), 0)
        about = {"node": 1, "cluster": "test", "primary": "inproc://test", "started_ms": 0}
        self.node = Node(StateMachine(self.disk), raft, self.disk, Random(1), Limits(), Surroundings(about), 0)

    def hear(self, term: int, prev: tuple[int, int], indexes: range, commit: int) -> Turn:
        entries = tuple(Entry(index, term, index, 0, 0, UseSequence(), b"") for index in indexes)
        turn = self.node.turn(
            10, (), peer_messages=[AppendEntries(term, 2, *prev, entries, commit, 1, indexes[-1], False)]
        )
        self.disk.commit(turn.writes)
        self.node.writes_durable()
        return turn


def test_rule_3_what_a_replica_has_written_goes_from_its_disk_when_another_primary_has_something_else_there() -> None:
    replica = Replica()
    replica.hear(1, (0, 0), range(1, 6), commit=2)
    assert replica.hear(2, (2, 1), range(3, 5), commit=3).writes.truncate_from == 3
    assert [(entry.index, entry.term) for entry in replica.disk.replay()] == [(1, 1), (2, 1), (3, 2), (4, 2)]


def test_a_replica_does_not_keep_in_memory_what_is_written_and_applied() -> None:
    replica = Replica(cache_bytes=10 * ENTRY_BYTES)
    for index in range(1, 101):
        replica.hear(1, (index - 1, int(index > 1)), range(index, index + 1), commit=index)
    assert replica.log.recent(85) is None
    assert replica.log.recent(100) is not None


def receive(machine: Machine, *messages: RaftMessage) -> None:
    """These messages have come, each from the disk that its sender has always had."""
    machine.wires.received += [(message, DiskReport(message.sender, 1, 1, 1, 0)) for message in messages]


def test_a_node_that_was_away_keeps_its_channels_to_those_of_its_configuration_whatever_its_old_log_says() -> None:
    """Else nobody could tell it that one who was gone by its log is the primary. A removal that is not committed may
    still be undone."""
    config = Config(1, {node: address_of(node) for node in (1, 2, 3)}, joins=False)
    machine = Machine(config, Disk(), Timing(), Random(1), 0)
    machine.peer_io.awaited.clear()  # the others have compared its disk with what they know of it
    change = Entry(1, 1, 1, 0, 0, SetMembers((1, 3), (), tuple((n, *address_of(n)) for n in (1, 3, 4))), b"")
    receive(machine, AppendEntries(1, 3, 0, 0, (change,), 0, 1, 1, False))
    machine.settle(machine.turn(10), 10)
    machine.settle(machine.turn(20), 20)
    assert machine.raft.members.voters == (1, 3)
    assert machine.wires.known >= {2, 3}


@pytest.mark.parametrize(("bound", "most"), [("UNCOMMITTED_MAX", 20), ("UNCOMMITTED_BYTES", 2_000)])
def test_rule_17_clients_are_not_heard_while_too_much_waits_for_the_majority(
    monkeypatch: pytest.MonkeyPatch, bound: str, most: int
) -> None:
    monkeypatch.setattr(broker_node, bound, most)
    primary = Machine(
        Config(1, {node: address_of(node) for node in (1, 2, 3)}, joins=False), Disk(), Timing(), Random(1), 0
    )
    primary.peer_io.awaited.clear()
    now_ms = 2_000
    for pre in (True, False):
        play(primary, now_ms)
        receive(primary, RequestVoteResponse(1, 2, True, pre), RequestVoteResponse(1, 3, True, pre))
    play(primary, now_ms)
    for number in range(100):
        primary.clients.append((b"c%d" % number, wire.request("hello", 0, {"version": 1, "client": "c"})))
        play(primary, now_ms)
    assert primary.node.pauses_requests
    last = primary.raft.log.last
    assert last - primary.raft.log.commit <= 40
    assert primary.clients
    receive(primary, AppendEntriesResponse(1, 2, last, primary.raft.round))
    play(primary, now_ms)
    assert not primary.node.pauses_requests
    play(primary, now_ms)
    assert primary.raft.log.last > last


def test_rule_7_the_id_of_a_node_that_was_removed_is_never_given_again() -> None:
    lone = Machine(Config(1, {1: address_of(1)}, joins=False), Disk(), Timing(), Random(1), 0)
    route, (client, listen, publish, *_) = b"operator", address_of(2)
    add = {"node": 2, "client": client, "listen": listen, "publish": publish}
    asks = [
        ("hello", 0, {"version": 1}),
        ("cluster_add", 1, add),
        ("cluster_remove", 2, {"node": 2}),
        ("cluster_add", 3, add),
    ]
    answers = []
    play(lone, 0)
    for ask in asks:
        lone.clients.append((route, wire.request(*ask)))
        answers += [wire.parse_reply(frames) for _, frames in play(lone, 10)]
    assert [answer.status for answer in answers] == ["ok", "ok", "ok", "InvalidArgument"]
    assert "never used again" in answers[-1].body["hint"]


def play(machine: Machine, now_ms: int) -> list[Message]:
    """One turn, all of it. What clients are told."""
    turn = machine.turn(now_ms)
    machine.publish(turn)
    machine.disk.commit(turn.writes)
    replies = machine.written(turn)
    machine.settle(turn, now_ms)
    return replies

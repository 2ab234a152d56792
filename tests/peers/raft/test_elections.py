"""Elections between nodes whose messages arrive at once."""

from random import Random

import pytest

from penstock.peers.entry import HardState
from penstock.peers.raft.core import Raft, Role, Timing
from penstock.peers.raft.log import RaftLog
from penstock.peers.raft.messages import Members, RaftMessage


def new_node(number: int) -> Raft:
    return Raft(number, HardState(0, 0), RaftLog(0, 0, lambda *_: ()), Members((1, 2, 3)), Timing(), Random(number), 0)


def output(raft: Raft, now_ms: int) -> list[tuple[int, RaftMessage]]:
    ready = raft.take_ready(now_ms)
    early = [(node, message) for message in ready.broadcasts for node in (1, 2, 3) if node != raft.node]
    return early + ready.messages


@pytest.mark.parametrize("pair", [(1, 2), (2, 3), (1, 3)])
def test_two_simultaneous_pre_candidates_do_not_split_the_votes(pair: tuple[int, int]) -> None:
    nodes = {node: new_node(node) for node in pair}  # the third is dead
    now_ms = 2000
    for raft in nodes.values():
        raft.tick(now_ms)
        assert raft.role is Role.ASKING
    for _ in range(10):
        peer_messages = [message for raft in nodes.values() for message in output(raft, now_ms)]
        for to, message in peer_messages:
            if to in nodes:
                nodes[to].step(message, now_ms)
    assert {raft.role for raft in nodes.values()} == {Role.PRIMARY, Role.REPLICA}
    assert {raft.term for raft in nodes.values()} == {1}


def test_an_unsuccessful_pre_candidate_does_not_block_the_next_one() -> None:
    lower, higher = new_node(1), new_node(2)
    lower.tick(2000)
    output(lower, 2000)  # all messages are lost
    later_ms = 2000 + lower.timing.heartbeat_ms
    higher.tick(later_ms)
    for to, message in output(higher, later_ms):
        if to == 1:
            lower.step(message, later_ms)
    for to, message in output(lower, later_ms):
        if to == 2:
            higher.step(message, later_ms)
    assert higher.role is Role.CANDIDATE

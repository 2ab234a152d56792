"""Whose disk counts when a publish asks for room: node 1 is the primary of 1, 2 and 3."""

from random import Random

import pytest

from penstock.broker.node.cluster_room import FULL_TIMEOUT_MS, ClusterRoom
from penstock.peers.commands import Noop
from penstock.peers.entry import HardState
from penstock.peers.raft.core import Raft, Timing
from penstock.peers.raft.log import RaftLog
from penstock.peers.raft.messages import AppendEntriesResponse, Members, RequestVoteResponse

PLENTY = 1 << 30


def primary(*voters: int) -> Raft:
    raft = Raft(1, HardState(0, 0), RaftLog(0, 0, lambda *_: []), Members(voters), Timing(), Random(1), 0)
    raft.tick(raft.next_ms())
    for pre in (True, False):
        raft.step(RequestVoteResponse(1, 2, True, pre), 2000)
    assert raft.is_primary
    return raft


@pytest.fixture
def room() -> ClusterRoom:
    room = ClusterRoom(primary(1, 2, 3))
    room.reported = {2: PLENTY, 3: PLENTY}
    return room


def test_the_node_with_the_least_room_counts(room: ClusterRoom) -> None:
    room.reported = {2: PLENTY, 3: 500}
    assert room.find_fullest(100, PLENTY, 0) == (500, 3)
    assert room.find_fullest(100, 400, 0) == (400, 1)


def test_what_a_replica_has_yet_to_copy_takes_its_room_too() -> None:
    raft = primary(1, 2, 3)
    raft.step(AppendEntriesResponse(1, 3, 1, 1), 2000)
    raft.propose(0, 1, 1, Noop(), bytes(300))
    room = ClusterRoom(raft)
    room.reported = {2: PLENTY, 3: 500}
    assert 100 < room.find_fullest(100, PLENTY, 0).room_bytes < 200


def test_a_node_that_is_away_or_no_voter_does_not_count(room: ClusterRoom) -> None:
    room.reported = {2: PLENTY, 4: 0}
    assert room.find_fullest(100, PLENTY, 0) == (PLENTY, 1)


def test_one_full_replica_of_three_holds_the_others_up_for_a_limited_time(room: ClusterRoom) -> None:
    room.reported = {2: PLENTY, 3: 0}
    for now_ms in range(0, FULL_TIMEOUT_MS, 1000):
        assert room.find_fullest(100, PLENTY, now_ms) == (0, 3)
        assert not room.passed_over
    assert room.find_fullest(100, PLENTY, FULL_TIMEOUT_MS) == (PLENTY, 1)
    assert room.passed_over == {3}
    room.reported = {2: PLENTY, 3: 5000}
    assert room.find_fullest(100, PLENTY, FULL_TIMEOUT_MS) == (5000, 3), "it has room again"
    assert not room.passed_over


def test_consumers_that_make_room_again_and_again_keep_the_replica_in(room: ClusterRoom) -> None:
    for now_ms in range(0, 3 * FULL_TIMEOUT_MS, 1000):
        room.reported = {2: PLENTY, 3: 150 if now_ms % 20_000 == 0 else 0}
        assert room.find_fullest(100, PLENTY, now_ms).node == 3


def test_small_messages_that_still_fit_do_not_hold_up_large_ones_for_ever(room: ClusterRoom) -> None:
    room.reported = {2: PLENTY, 3: 500}
    for now_ms in range(0, FULL_TIMEOUT_MS, 1000):
        assert room.find_fullest(100, PLENTY, now_ms).node == 3
        assert room.find_fullest(1000, PLENTY, now_ms).node == 3
    assert room.find_fullest(1000, PLENTY, FULL_TIMEOUT_MS) == (PLENTY, 1)


def test_a_majority_without_room_is_never_passed_over(room: ClusterRoom) -> None:
    room.reported = {2: 0, 3: 0}
    for now_ms in (0, FULL_TIMEOUT_MS, 5 * FULL_TIMEOUT_MS):
        assert room.find_fullest(100, PLENTY, now_ms).room_bytes == 0


def test_a_full_primary_and_its_successor_hold_the_others_up_for_a_minute_in_all() -> None:
    before, after = ClusterRoom(primary(1, 2, 3)), ClusterRoom(primary(1, 2, 3))
    before.reported, after.reported = {2: PLENTY, 3: PLENTY}, {2: PLENTY, 3: 0}
    seconds = iter(range(0, 600_000, 1000))
    while not before.successor:
        before.find_fullest(100, 0, next(seconds))
    while not after.passed_over:
        after.find_fullest(100, PLENTY, next(seconds))
    assert next(seconds) <= 63_000


def test_a_full_primary_names_the_replica_with_the_most_room_as_its_successor(room: ClusterRoom) -> None:
    room.reported = {2: 5000, 3: 9000}
    assert room.find_fullest(100, 0, 0) == (0, 1)
    assert room.successor == 0
    assert room.find_fullest(100, 0, FULL_TIMEOUT_MS) == (0, 1), "it cannot go on itself"
    assert room.successor == 3

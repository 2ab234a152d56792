"""What a node logs about its cluster: each change once, and a warning each minute that no client is served."""

from collections.abc import Collection
from random import Random

import pytest

from penstock.broker.replication.cluster_log import LOG_INTERVAL_MS, ClusterLog
from penstock.peers.entry import HardState
from penstock.peers.raft.core import Raft, Timing
from penstock.peers.raft.log import RaftLog
from penstock.peers.raft.messages import Members
from penstock.peers.raft.state import Role
from penstock.peers.transport.transport import PeerAddress

OTHERS = {2, 3}
FOUNDERS = Members((1, 2, 3))
LOST = "node {} is no longer primary: an election starts, and clients wait until it finishes"
ADDRESSES = {node: PeerAddress("ipc://listen", "ipc://publish") for node in (1, 2, 3, 4)}
UNREACHABLE = (
    "node {} is unreachable at ipc://listen: see whether it runs, and whether this address and the network are right"
)

NOT_ADDED = (
    "node 1 is not a member of the cluster: run `penstock cluster add 1` if it is new, or stop it if it was removed"
)
REMOVED = "node 1 was removed from the cluster: stop it, and never use its id again"


class Reader:
    """Reads the log of node 1, whose Raft state a test sets directly."""

    def __init__(self, caplog: pytest.LogCaptureFixture, members: Members = FOUNDERS) -> None:
        caplog.set_level("INFO", "penstock.cluster")
        self._caplog = caplog
        log = RaftLog(0, 0, lambda first, last, bytes_max: [], 0)
        self.raft = Raft(1, HardState(0, 0), log, members, Timing(), Random(1), 0)
        self.refusals: dict[int, str] = {}
        self._cluster_log = ClusterLog(self.raft, ADDRESSES, self.refusals, 0)

    def at(self, now_ms: int, connected: Collection[int] = (), awaited: Collection[int] = ()) -> list[str]:
        """The lines that are logged now."""
        self._caplog.clear()
        self._cluster_log.log_changes(now_ms, connected, awaited)
        return [record.getMessage() for record in self._caplog.records]

    def of(self, primary: int, term: int, role: Role = Role.REPLICA) -> None:
        self.raft.primary, self.raft.term, self.raft.role = primary, term, role


@pytest.fixture
def log(caplog: pytest.LogCaptureFixture) -> Reader:
    return Reader(caplog)


def test_each_primary_is_logged_once_with_the_time_without_one(log: Reader) -> None:
    log.at(0, OTHERS)
    log.of(2, 5)
    assert log.at(300, OTHERS) == ["node 2 is primary of term 5, after 0.3 s without a primary"]
    assert log.at(400, OTHERS) == []
    log.of(2, 5, Role.ASKING)
    assert log.at(1000, OTHERS) == [LOST.format(2)]
    log.of(1, 6, Role.PRIMARY)
    assert log.at(1050, OTHERS) == ["node 1 (this node) is primary of term 6, after 0.05 s without a primary"]


def test_a_missing_primary_is_logged_each_minute_with_the_missing_voters(log: Reader) -> None:
    log.of(1, 5, Role.PRIMARY)
    log.at(10, OTHERS)
    log.of(0, 5)
    assert log.at(1_000, {2}) == ["node 1 is no longer primary: an election starts, and clients wait until it finishes"]
    assert log.at(2_000, {2}) == [UNREACHABLE.format(3)]
    assert log.at(3_999, {2}) == []
    missing = "s, so no client is served; this node cannot reach 3 of the voters 1, 2, 3"
    assert log.at(4_000, {2}) == [f"no primary for 3 {missing}: start them, or repair the network"]
    assert log.at(4_000 + LOG_INTERVAL_MS - 1, {2}) == []
    assert log.at(4_000 + LOG_INTERVAL_MS, {2}) == [f"no primary for 63 {missing}: start them, or repair the network"]
    log.refusals[3] = "a wrong key"
    assert log.at(4_000 + 2 * LOG_INTERVAL_MS, {2}) == [f"no primary for 123 {missing}: node 3: a wrong key"]


def test_connections_are_logged_but_not_those_missing_right_after_the_start(log: Reader) -> None:
    log.of(2, 1)
    assert log.at(0)[1:] == []
    assert log.at(10, {2}) == ["node 2 is connected"]
    assert log.at(3_000, {2}) == [UNREACHABLE.format(3)]
    assert log.at(3_001, OTHERS) == ["node 3 is connected"]
    assert log.at(3_002, {3}) == []
    assert log.at(4_002, {3}) == [UNREACHABLE.format(2)]


def test_a_node_that_was_frozen_does_not_report_the_others_whose_connections_return(log: Reader) -> None:
    log.of(2, 1)
    log.at(0, OTHERS)
    assert log.at(60_000) == [], "they have given up the connections meanwhile"
    assert log.at(60_200, OTHERS) == []
    assert log.at(90_000, {2}) == []
    assert log.at(91_000, {2}) == [UNREACHABLE.format(3)]


def test_a_primary_that_was_frozen_logs_why_it_lost_its_role(log: Reader) -> None:
    log.of(1, 5, Role.PRIMARY)
    log.at(0, OTHERS)
    assert log.at(8_400, OTHERS) == []
    log.of(2, 6)
    log.raft.role = Role.ASKING
    (line,) = log.at(8_450, OTHERS)
    assert line.startswith(LOST.format(1) + "; this node did nothing for 8.4 s")


def test_a_pause_that_is_just_long_enough_is_named_too(log: Reader) -> None:
    log.of(1, 5, Role.PRIMARY)
    for now_ms in (0, 100, 1_200):
        log.at(now_ms, OTHERS)
    log.of(2, 6)
    log.raft.role = Role.ASKING
    assert "did nothing for 1.1 s" in log.at(1_210, OTHERS)[0]


def test_a_replica_that_slept_until_its_election_was_not_paused(log: Reader) -> None:
    log.of(2, 5)
    log.at(0, OTHERS)
    log.raft.role = Role.ASKING
    assert log.at(1_990, OTHERS) == [LOST.format(2)]


def test_a_membership_change_is_logged_once_it_is_committed(log: Reader) -> None:
    log.of(2, 1)
    log.at(0, OTHERS)
    log.raft.member_history.append((7, Members((2, 3), (4,))))
    assert log.at(10, OTHERS) == []
    log.raft.log.commit = 7
    assert log.at(20, {2, 3, 4}) == [
        "the members are now: voters 2, 3, learners 4",
        REMOVED,
        "node 4 is connected",
    ]


def test_a_new_member_has_time_to_connect(log: Reader) -> None:
    log.of(2, 1)
    log.at(0, OTHERS)
    log.raft.member_history.append((7, Members((1, 2, 3), (4,))))
    assert log.at(10_000, OTHERS) == []
    assert log.at(13_000, OTHERS) == [UNREACHABLE.format(4)]


def test_a_new_cluster_logs_which_nodes_it_waits_for(log: Reader) -> None:
    log.at(0, {2}, {3})
    assert log.at(3_000, {2}, {3}) == [
        UNREACHABLE.format(3),
        "the new cluster has waited 3 s for node 3, and serves no client until then: start all nodes, and give all of "
        "them the same list of [[cluster.peer]]",
    ]


def test_a_joining_node_logs_that_it_has_to_be_added(log: Reader) -> None:
    log.raft.member_history[-1] = (0, Members((2, 3)))
    log.at(0, OTHERS)
    assert log.at(3_000, OTHERS) == [NOT_ADDED]


def test_a_joining_node_is_not_taken_for_a_removed_one(caplog: pytest.LogCaptureFixture) -> None:
    log = Reader(caplog, Members((2, 3), (1,)))
    log.of(2, 1)
    log.at(0, OTHERS)
    log.raft.member_history.append((7, Members((2, 3))))
    log.raft.log.commit = 9
    assert log.at(10, OTHERS) == ["the members are now: voters 2, 3"]
    log.raft.member_history.append((8, Members((2, 3), (1,))))
    assert log.at(20, OTHERS) == ["the members are now: voters 2, 3, learners 1"]
    log.raft.member_history.append((9, Members((2, 3))))
    assert log.at(30, OTHERS) == ["the members are now: voters 2, 3", REMOVED]


def test_a_removed_node_logs_at_its_start_that_it_is_no_member(caplog: pytest.LogCaptureFixture) -> None:
    Reader(caplog, Members((2, 3)))
    assert caplog.messages == [NOT_ADDED]

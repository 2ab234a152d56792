"""A node of three, turn by turn: what it applies when, and what it tells clients who need the primary."""

from random import Random
from typing import Any

import msgpack
import pytest

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node.checkpoint_policy import RETAIN_ENTRIES_ON_REQUEST
from penstock.broker.node.node import FLOOR_STEP, Node, Turn
from penstock.broker.node.outbox import Message
from penstock.broker.node.request_handler import STALE_MS
from penstock.broker.node.turn_context import Limits, Surroundings
from penstock.broker.requests import membership
from penstock.broker.requests.membership import cluster_info
from penstock.broker.requests.proposals import Proposal
from penstock.broker.state.events import TYPES
from penstock.common.errors import InvalidArgument
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers.commands import Create, Noop, Pause, Secure, SetMembers
from penstock.peers.entry import Entry, HardState
from penstock.peers.node_address import Address
from penstock.peers.raft.core import APPLY_BYTES, Raft, Timing
from penstock.peers.raft.log import RaftLog
from penstock.peers.raft.messages import AppendEntries, AppendEntriesResponse, Members, RequestVoteResponse
from penstock.protocol import wire

ADDRESSES = {node: Address(f"ipc://c{node}", f"ipc://l{node}", f"ipc://p{node}") for node in (1, 2, 3)}


class Replica:
    """Node 1 of three. `turn` makes durable what it says, and begins again from there when it was deposed."""

    def __init__(self, **limits: int) -> None:
        self.disk = MemoryDisk()
        self.now_ms = 0
        self.replies: list[Message] = []
        self.postponed: list[Message] = []
        log = RaftLog(0, 0, self.disk.entries)
        raft = Raft(1, HardState(0, 0), log, Members((1, 2, 3)), Timing(), Random(1), 0)
        about = {"node": 1, "cluster": "test", "primary": "ipc://c1", "started_ms": 0}
        around = Surroundings(about, ADDRESSES)
        self.node = Node(StateMachine(self.disk), raft, self.disk, Random(2), Limits(**limits), around, 0)
        self.node.begin(0)

    def turn(self, *words: Any, **more: Any) -> Turn:
        turn = self.node.turn(self.now_ms, [*self.postponed, *more.pop("heard", ())], (), words, **more)
        self.postponed = turn.postponed
        self.disk.commit(turn.writes)
        self.replies += turn.replies
        if turn.deposed:
            self.node.reset(StateMachine(self.disk), self.now_ms)
        return turn

    @property
    def is_busy(self) -> bool:
        """It has something to do at once."""
        return bool(self.postponed) or self.node.wait_ms(self.now_ms) == 0

    def reply(self, **more: Any) -> wire.Reply:
        """What a client is told that wants to say hello."""
        hello = (b"client", _frames("hello", 0, {"version": 1, "client": "test"}))
        ((_, frames),) = self.turn(heard=[hello], **more).replies
        return wire.parse_reply(frames)

    def elect(self) -> None:
        """It becomes the primary of term 1; all have its first entry."""
        self.now_ms = self.node.raft.next_ms()
        self.turn()
        for pre in (True, False):
            self.turn(RequestVoteResponse(1, 2, True, pre))
        assert self.node.raft.is_primary
        self.node.writes_durable()
        self.turn(AppendEntriesResponse(1, 2, 1, 1), AppendEntriesResponse(1, 3, 1, 1))

    def ask(self, op: str, sequence: int = -1) -> wire.Reply:
        """A client that only reads asks this; the answer, that comes in a later turn."""
        self.turn(heard=[(b"reader", _frames("hello", 0, {"version": 1, "client": "test", "read_only": True}))])
        self.turn(heard=[(b"reader", _frames(op, sequence, {}))])
        while self.is_busy:
            if messages := self.turn().replies:
                ((_, frames),) = messages
                return wire.parse_reply(frames)
        raise AssertionError("it has no answer")


def _frames(op: str, sequence: int, args: dict[str, Any]) -> list[bytes]:
    return [b"PS1", msgpack.packb([op, sequence, args])]


def test_a_replica_that_has_heard_no_primary_for_long_answers_nodes_only() -> None:
    """It may have missed that a key was revoked."""
    replica, key = Replica(), b"k" * 32
    replica.turn(AppendEntries(1, 2, 0, 0, (Entry(1, 1, 0, 0, 0, Secure("0f", "admin", key), b""),), 1, 1, 1, False))
    replica.node.surroundings.keys[b"reader"] = key

    def status() -> str:
        hello = _frames("hello", 0, {"version": 1, "client": "test", "read_only": True})
        *_, (_, frames) = replica.turn(heard=[(b"reader", hello), (b"reader", _frames("ping", -1, {}))]).replies
        return wire.parse_reply(frames).status

    assert status() == "ok"
    replica.now_ms += STALE_MS + 1
    assert status() == "NoQuorum"
    replica.node.surroundings.node_keys.add(key)
    assert status() == "ok"


def test_a_primary_that_has_lost_the_others_says_for_how_long_and_not_since_its_election() -> None:
    replica = Replica()
    replica.elect()
    for round in range(2, 1000):
        replica.now_ms += STALE_MS // 500
        replica.turn(*(AppendEntriesResponse(1, node, 1, round) for node in (2, 3)))
    assert replica.node.raft.is_primary
    replica.now_ms += 2500
    while replica.node.raft.is_primary:
        replica.turn()
    assert replica.now_ms - replica.node.primary_contact_ms == 2500


def heartbeat(sender: int = 2, round: int = 1) -> AppendEntries:
    return AppendEntries(1, sender, 0, 0, (), 0, round, 0, False)


def test_a_replica_that_may_not_apply_everything_in_one_turn_asks_for_the_next_at_once() -> None:
    replica = Replica()
    entries = [Entry(index, 1, 0, 0, 0, Noop(), b"x" * (APPLY_BYTES // 2)) for index in range(1, 6)]
    replica.turn(AppendEntries(1, 2, 0, 0, tuple(entries), 5, 1, 5, False))
    assert replica.node.context.state.applied < replica.node.raft.log.commit == 5
    while replica.is_busy:
        replica.turn()
    assert replica.node.context.state.applied == 5


def test_a_primary_whose_own_fsync_is_the_last_to_count_makes_the_checkpoint_that_clients_wait_for_at_once() -> None:
    replica = Replica(checkpoint_entries=3)
    replica.elect()
    node = replica.node
    while not node.pauses_requests:
        node.context.propose(0, 0, Noop())
        replica.turn()
    last = node.raft.log.last
    replica.turn(AppendEntriesResponse(1, 2, last, node.raft.round))  # before our own is written
    node.writes_durable()
    assert node.wait_ms(replica.now_ms) == 0
    assert replica.turn().writes.checkpoint is not None
    assert not node.pauses_requests


def test_clients_are_not_sent_to_a_primary_whose_channel_broke() -> None:
    replica = Replica()
    replica.turn(heartbeat())
    assert replica.reply().body["endpoint"] == "ipc://c2"
    reply = replica.reply(broken=[2])
    assert (reply.status, reply.body.get("endpoint")) == ("NoQuorum", None)
    replica.turn(heartbeat(round=2))  # it had only lost its connection
    assert replica.reply().body["endpoint"] == "ipc://c2"


def test_a_primary_that_loses_the_channels_to_all_others_says_no_quorum_within_two_heartbeats() -> None:
    replica = Replica()
    replica.elect()
    replica.turn(broken=[2, 3])
    assert replica.node.raft.is_primary
    replica.now_ms += 2 * Timing().heartbeat_ms
    assert replica.reply().status == "NoQuorum"


def test_a_primary_that_only_loses_connections_for_a_moment_goes_on() -> None:
    replica = Replica()
    replica.elect()
    replica.turn(broken=[2, 3])
    replica.now_ms += Timing().heartbeat_ms
    replica.turn(AppendEntriesResponse(1, 3, 1, replica.node.raft.round))
    replica.now_ms += Timing().heartbeat_ms
    replica.turn()
    assert replica.node.raft.is_primary


@pytest.mark.parametrize("count", [10, RETAIN_ENTRIES_ON_REQUEST + 10, RETAIN_ENTRIES_ON_REQUEST + FLOOR_STEP + 10])
def test_a_snapshot_of_a_replica_is_a_checkpoint_of_all_it_has_and_cuts_its_log(count: int) -> None:
    replica = Replica()
    log = [Entry(index, 1, 0, 0, 0, Noop(), b"x" * 10) for index in range(1, count + 1)]
    replica.turn(AppendEntries(1, 2, 0, 0, tuple(log), count, 1, count, False))
    while replica.is_busy:
        replica.turn()
    used_bytes, floor_before = replica.disk.usage()["used_bytes"], replica.node.raft.log.floor
    reply = replica.ask("snapshot")
    floor = max(0, count - RETAIN_ENTRIES_ON_REQUEST)
    assert (reply.status, reply.sequence) == ("ok", -1)
    freed_bytes = used_bytes - replica.disk.usage()["used_bytes"]
    entries = floor - floor_before
    wanted = {"node": 1, "applied": count, "floor": floor, "entries": entries, "freed_bytes": freed_bytes, "ms": 0}
    assert reply.body == wanted
    assert (freed_bytes > 0) == (floor > 0)
    assert sorted(replica.disk.log) == list(range(floor + 1, count + 1))
    assert replica.ask("snapshot").body == wanted | {"entries": 0, "freed_bytes": 0}


def test_a_snapshot_of_a_primary_waits_until_all_it_has_is_committed() -> None:
    replica = Replica()
    replica.elect()
    node = replica.node
    node.context.propose(0, 0, Noop())
    replica.turn(heard=[(b"reader", _frames("hello", 0, {"version": 1, "client": "test", "read_only": True}))])
    replica.turn(heard=[(b"reader", _frames("snapshot", -1, {}))])
    node.writes_durable()
    assert node.wait_ms(replica.now_ms) > 0
    replica.turn(AppendEntriesResponse(1, 3, node.raft.log.last, node.raft.round))
    assert node.wait_ms(replica.now_ms) == 0
    replica.turn()
    replica.turn(AppendEntriesResponse(1, 3, node.raft.log.last, node.raft.round))
    replies = [wire.parse_reply(frames) for _, frames in replica.replies]
    assert [reply.body["applied"] for reply in replies if reply.sequence == -1] == [node.raft.log.last]


def change(replica: Replica, change: Proposal) -> SetMembers:
    replica.node.context.propose(0, 0, change.command)
    assert isinstance(change.command, SetMembers)
    return change.command


def rows_of(replica: Replica) -> list[tuple[Any, ...]]:
    """(node, match, lag, heard_ms) of all members, as the node tells them now."""
    info = cluster_info(replica.node.raft, replica.node.context.state, set(), {}, {}, replica.now_ms)
    return [(row["node"], row["match"], row["lag"], row["heard_ms"]) for row in info["members"]]


def test_how_far_a_node_is_that_has_not_answered_since_the_election_is_not_known() -> None:
    replica = Replica()
    assert rows_of(replica) == [(node, None, None, None) for node in (1, 2, 3)], "a replica does not know"
    replica.elect()
    assert rows_of(replica) == [(1, 1, 0, 0), (2, 1, 0, 0), (3, 1, 0, 0)]
    replica.node.raft.peers[3].match = replica.node.raft.peers[3].round = 0
    assert rows_of(replica)[2] == (3, None, None, 0)


def test_why_there_is_no_connection_to_a_node_is_reported() -> None:
    replica = Replica()
    state = replica.node.context.state
    info = cluster_info(replica.node.raft, state, {2}, {3: "a wrong key"}, {2: 500}, replica.now_ms)
    assert [row["room_bytes"] for row in info["members"]] == [None, 500, None]
    assert [(row["connected"], row["refusal"]) for row in info["members"]] == [
        (True, None), (True, None), (False, "a wrong key"),
    ]  # fmt: skip


def test_when_a_node_was_heard_to_which_the_channel_broke_is_not_told_as_a_number() -> None:
    replica = Replica()
    replica.elect()
    replica.turn(broken=(3,))
    assert rows_of(replica)[2] == (3, 1, 0, None)


def test_nobody_joins_a_node_that_no_other_node_could_find() -> None:
    replica = Replica()
    replica.elect()
    raft, state = replica.node.raft, replica.node.context.state
    state.addresses = {}
    where = {"client": "ipc://c4", "listen": "ipc://l4", "publish": "ipc://p4"}
    with pytest.raises(InvalidArgument, match="node 1 was started alone") as refused:
        membership.add(raft, state, {}, {"node": 4, **where}, replica.now_ms)
    assert "[[cluster.peer]]" in refused.value.hint


def test_no_node_joins_at_the_address_of_a_member() -> None:
    replica = Replica()
    replica.elect()
    raft, state = replica.node.raft, replica.node.context.state
    state.addresses = {node: Address(f"ipc://c{node}", f"ipc://l{node}", f"ipc://p{node}") for node in (1, 2, 3, 5)}
    where = {"client": "ipc://c4", "listen": "ipc://l3", "publish": "ipc://p4"}
    with pytest.raises(InvalidArgument, match="node 3 has the address ipc://l3"):
        membership.add(raft, state, {}, {"node": 4, **where}, replica.now_ms)
    where["listen"] = "ipc://l5"  # of a node that was removed
    assert membership.add(raft, state, {}, {"node": 4, **where}, replica.now_ms)


@pytest.mark.parametrize(("node", "why"), [(3, "belongs to the cluster already"), (5, "used to belong to the cluster")])
def test_whoever_adds_a_node_under_a_used_id_learns_a_free_one(node: int, why: str) -> None:
    replica = Replica()
    replica.elect()
    raft, state = replica.node.raft, replica.node.context.state
    state.addresses = {node: Address(f"ipc://c{node}", f"ipc://l{node}", f"ipc://p{node}") for node in (1, 2, 3, 5)}
    where = {"client": "ipc://c4", "listen": "ipc://l4", "publish": "ipc://p4"}
    with pytest.raises(InvalidArgument, match=why) as refused:
        membership.add(raft, state, {}, {"node": node, **where}, replica.now_ms)
    assert "--node 6" in refused.value.hint


def test_the_only_one_with_a_vote_is_not_removed() -> None:
    replica = Replica()
    replica.elect()
    raft, state = replica.node.raft, replica.node.context.state
    raft.member_history.append((1, Members((1,), (2,))))
    with pytest.raises(InvalidArgument, match="node 1 is the only voter"):
        membership.remove(raft, state, {}, {"node": 1}, replica.now_ms)


def test_rule_7_a_change_of_members_tells_on_which_disk_each_of_them_is() -> None:
    replica = Replica()
    replica.elect()
    raft, state = replica.node.raft, replica.node.context.state
    where = {"client": "ipc://c4", "listen": "ipc://l4", "publish": "ipc://p4"}
    disks = {1: 101, 2: 102, 3: 103, 4: 104}
    added = change(replica, membership.add(raft, state, {1: 101, 2: 102, 3: 103}, {"node": 4, **where}, replica.now_ms))
    assert added.disks == ((1, 101), (2, 102), (3, 103))
    assert state.disks == {1: 101, 2: 102, 3: 103}
    replica.turn()
    replica.turn(*(AppendEntriesResponse(1, node, raft.log.last, raft.round) for node in (2, 3, 4)))
    assert membership.propose_promotion(raft, state, {1: 101, 2: 102, 3: 103}, {2, 3, 4}, replica.now_ms) is None, (
        "nobody knows where 4 would vote from"
    )
    assert membership.propose_promotion(raft, state, disks, {2, 3}, replica.now_ms) is None, (
        "the primary cannot reach node 4"
    )
    promoted = membership.propose_promotion(raft, state, {**disks, 2: 999}, {2, 3, 4}, replica.now_ms)
    assert promoted is not None
    assert promoted.voters == (1, 2, 3, 4)
    assert promoted.disks == ((1, 101), (2, 102), (3, 103), (4, 104)), "what the log has said once stays"


def test_rule_6_a_member_leaves_only_if_a_majority_of_those_that_stay_is_alive() -> None:
    replica = Replica()
    replica.elect()
    raft, state = replica.node.raft, replica.node.context.state
    replica.now_ms += raft.timing.election_ms
    replica.turn(AppendEntriesResponse(1, 2, 1, raft.round))  # node 3 says nothing any more
    for node in (1, 2):
        with pytest.raises(InvalidArgument, match="node 3 did not answer lately") as refused:
            membership.remove(raft, state, {}, {"node": node}, replica.now_ms)
        assert "bring node 3 back, or remove the dead first" in refused.value.hint
    assert change(replica, membership.remove(raft, state, {}, {"node": 3}, replica.now_ms)).voters == (1, 2)


def test_rule_6_a_learner_gets_its_vote_only_if_a_majority_is_alive_then() -> None:
    replica = Replica()
    replica.elect()
    raft, state = replica.node.raft, replica.node.context.state
    disks = {node: 100 + node for node in (1, 2, 3, 4)}
    where = {"client": "ipc://c4", "listen": "ipc://l4", "publish": "ipc://p4"}
    change(replica, membership.add(raft, state, disks, {"node": 4, **where}, replica.now_ms))
    replica.turn()
    replica.turn(*(AppendEntriesResponse(1, node, raft.log.last, raft.round) for node in (2, 3, 4)), broken=(3, 4))
    replica.turn()
    assert raft.members.voters == (1, 2, 3), "of four, two would be dead"
    replica.turn(AppendEntriesResponse(1, 4, raft.log.last, raft.round))
    assert raft.members.voters == (1, 2, 3), "the primary cannot reach the new node"
    replica.node.surroundings.connected.add(4)
    replica.turn(AppendEntriesResponse(1, 4, raft.log.last, raft.round))
    assert raft.members.voters == (1, 2, 3, 4), "of four, one is dead"


def test_rule_19_a_node_that_joins_brings_a_key_where_nodes_have_keys_and_only_there() -> None:
    replica = Replica()
    replica.elect()
    raft, state = replica.node.raft, replica.node.context.state
    args = {"node": 4, "client": "ipc://c4", "listen": "ipc://l4", "publish": "ipc://p4"}
    with pytest.raises(InvalidArgument, match="have no keys"):
        membership.add(raft, state, {}, {**args, "public_key": "k" * 40}, replica.now_ms)
    for node, key in ((1, "a"), (2, "b"), (3, "c")):
        state.addresses[node] = state.addresses[node]._replace(key=key * 40)
    with pytest.raises(InvalidArgument, match="public_key is missing"):
        membership.add(raft, state, {}, args, replica.now_ms)
    with pytest.raises(InvalidArgument, match="which is not a valid key"):
        membership.add(raft, state, {}, {**args, "public_key": "k" * 39}, replica.now_ms)
    with pytest.raises(InvalidArgument, match="belongs to another node"):
        membership.add(raft, state, {}, {**args, "public_key": "a" * 40}, replica.now_ms)
    added = change(replica, membership.add(raft, state, {}, {**args, "public_key": "k" * 40}, replica.now_ms))
    assert added.addresses[3] == (4, "ipc://c4", "ipc://l4", "ipc://p4", "k" * 40)
    assert state.addresses[4].key == raft.addresses[4].key == "k" * 40


def test_how_far_a_member_is_behind_is_told_in_entries_and_in_bytes() -> None:
    replica = Replica()
    replica.elect()
    node = replica.node
    for _ in range(3):
        node.context.propose(0, 0, Noop(), b"x" * 1000)
    replica.turn()
    replica.turn(AppendEntriesResponse(1, 2, 3, node.raft.round))
    members = cluster_info(node.raft, node.context.state, set(), {}, {}, 0)["members"]
    assert [member["lag"] for member in members] == [0, 1, 3]
    assert members[0]["lag_bytes"] == 0
    assert 1000 < members[1]["lag_bytes"] < 1200
    assert 3000 < members[2]["lag_bytes"] < 3600


def test_what_a_deposed_primary_told_and_nobody_else_has_was_never_told() -> None:
    """A watch is told what a majority holds; the next primary tells its own from the same place on."""
    replica = Replica()
    replica.elect()
    node = replica.node
    sure = node.event_buffer.last
    node.context.propose(0, 0, Create("ghost", "queue", {}))
    replica.turn()
    assert node.event_buffer.last > sure
    turn = replica.turn(AppendEntries(2, 2, 1, 1, (), 1, 1, 1, False))
    assert turn.deposed
    assert node.event_buffer.last <= sure
    assert [it for it in node.event_buffer.after((0, -1), TYPES, 100)[0] if it.queue == "ghost"] == []


def test_who_reads_locally_is_not_shown_what_a_deposed_primary_had_not_committed() -> None:
    replica = Replica()
    replica.elect()
    hello = (b"client", _frames("hello", 0, {"version": 1, "client": "test"}))
    reader = (b"reader", _frames("hello", 0, {"version": 1, "client": "test", "read_only": True}))
    replica.turn(heard=[hello])  # a session, which only this node knows of
    ahead = replica.node.context.state.applied
    replica.replies.clear()
    replica.turn(AppendEntries(2, 2, 1, 1, (), 1, 1, 1, False), heard=[reader])
    while replica.is_busy:
        replica.turn()
    answers = {route: wire.parse_reply(frames) for route, frames in replica.replies}
    assert answers[b"reader"].body["applied"] < ahead


def test_who_reads_locally_is_shown_nothing_older_than_before_when_a_primary_is_deposed() -> None:
    """Its model begins again at the checkpoint, and takes in what is committed behind that turn by turn."""
    replica = Replica()
    replica.elect()
    reader = (b"reader", _frames("hello", 0, {"version": 1, "client": "test", "read_only": True}))
    body = b"x" * (APPLY_BYTES // 2)
    for _ in range(4):
        replica.node.context.propose(0, 0, Noop(), body)
    replica.turn()
    replica.node.writes_durable()
    replica.turn(AppendEntriesResponse(1, 2, 5, 1))
    shown = replica.node.context.state.applied
    replica.replies.clear()
    replica.turn(AppendEntries(2, 2, 5, 1, (), 5, 1, 5, False), heard=[reader])
    while replica.is_busy:
        replica.turn()
    ((_, frames),) = replica.replies
    assert wire.parse_reply(frames).body["applied"] == shown


def test_a_replica_tells_the_same_events_as_its_primary() -> None:
    primary, replica = Replica(), Replica()
    primary.elect()
    for command in (Create("jobs", "queue", {}), Pause("jobs", True), Pause("jobs", False)):
        primary.node.context.propose(0, 0, command)
    primary.turn()
    primary.node.writes_durable()
    last = primary.node.raft.log.last
    primary.turn(
        AppendEntriesResponse(1, 2, last, primary.node.raft.round),
        AppendEntriesResponse(1, 3, last, primary.node.raft.round),
    )
    entries = primary.node.raft.log.entries(1, 1 << 20)
    replica.turn(AppendEntries(1, 2, 0, 0, tuple(entries), last, 1, last, False))
    while replica.is_busy:
        replica.turn()
    events = [node.event_buffer.after((0, -1), TYPES, 100) for node in (primary.node, replica.node)]
    assert events[0] == events[1]
    assert [it.type for it in events[0][0]] == ["node.primary", "queue.created", "queue.paused", "queue.resumed"]


@pytest.mark.parametrize(
    ("connected", "reason"),
    [(set(), "cannot reach node 2, node 3"), ({2}, "cannot reach node 3"), ({2, 3}, "have not elected one")],
)
def test_a_node_without_a_primary_advises_starting_only_unreachable_nodes(connected: set[int], reason: str) -> None:
    replica = Replica()
    replica.node.surroundings.connected = connected
    reply = replica.reply()
    assert reply.status == "NoQuorum"
    assert reply.body["message"].endswith(reason)
    assert ("start" in reply.body["hint"]) == (connected != {2, 3})


def test_a_transfer_to_a_node_that_is_no_longer_a_voter_is_dropped() -> None:
    replica = Replica()
    replica.elect()
    replica.node.requests.transfer_target = 4
    replica.turn()
    assert not replica.node.pauses_requests


def test_a_primary_proposes_nothing_while_it_hands_over_its_role() -> None:
    replica = Replica()
    replica.elect()
    replica.node.first_user = Secure("0f", "admin", b"k" * 32)
    replica.node.requests.transfer_target = 2
    assert not replica.turn().writes.entries


def test_a_deposed_primary_applies_no_entry_of_its_successor_to_its_uncommitted_state() -> None:
    replica = Replica()
    replica.elect()
    state = replica.node.context.state
    old_applied = state.applied
    entries = tuple(Entry(index, 2, 0, 0, 0, Noop(), b"") for index in range(2, old_applied + 3))
    last = entries[-1].index
    assert replica.turn(AppendEntries(2, 2, 1, 1, entries, last, 1, last, False)).deposed
    assert state.applied == old_applied


def test_a_primary_confirms_nothing_that_only_the_replicas_have_flushed() -> None:
    replica = Replica()
    replica.elect()
    raft = replica.node.raft
    assert not replica.turn(heard=[(b"client", _frames("hello", 0, {"version": 1, "client": "test"}))]).replies
    turn = replica.turn(*(AppendEntriesResponse(1, node, raft.log.last, raft.round) for node in (2, 3)))
    assert raft.log.stable < raft.log.commit == raft.log.last
    assert not turn.replies


def test_the_last_turn_of_a_primary_does_not_leave_its_write_to_the_background() -> None:
    replica = Replica()
    replica.elect()
    replica.node.context.propose(0, 0, Noop())
    replica.node.overlap.mark_flushing()
    turn = replica.node.close(replica.now_ms)
    assert turn.writes.entries
    assert not turn.may_flush_later

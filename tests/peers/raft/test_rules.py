"""The rules that Raft keeps (docs/internals/rules.md), one by one; longer stories are in scenarios/."""

from random import Random

import pytest
from kit.peers import report

from penstock.common.flow import ByteCounts
from penstock.peers.commands import Noop, SetMembers
from penstock.peers.entry import Entry, HardState
from penstock.peers.node_address import Address
from penstock.peers.raft.core import TERM_STEP, Raft, Timing
from penstock.peers.raft.log import RaftLog, SafetyViolation
from penstock.peers.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    FetchEntries,
    Members,
    NodeProtocol,
    RaftMessage,
    RequestVote,
    RequestVoteResponse,
    StaleTerm,
    TimeoutNow,
)
from penstock.peers.transport.messages import IdentityMessage
from penstock.peers.transport.node_identity import IdentityConflict, NodeIdentities
from penstock.peers.transport.transfers import Direction, Transfers

THREE = Members((1, 2, 3))


def entry(index: int, term: int) -> Entry:
    return Entry(index, term, 0, 0, 0, Noop(), b"")


def replica(log: list[Entry] | None = None, term: int = 0, members: Members = THREE) -> Raft:
    """Node 1, as after a restart."""
    held = log or []
    tail = RaftLog(0, 0, lambda first, last, bytes_max: held[first - 1 : last])
    tail.load(held)
    return Raft(1, HardState(term, 0), tail, members, Timing(), Random(1), 0)


def primary(members: Members = THREE) -> Raft:
    """Node 1, elected by all others in term 1; its first entry is written and nowhere else."""
    raft = replica(members=members)
    raft.tick(raft.next_ms())
    for pre in (True, False):
        for node in members.voters[1:]:
            raft.step(RequestVoteResponse(1, node, True, pre), 2000)
    assert raft.is_primary
    raft.take_ready(2000)
    raft.entries_durable(raft.log.last)
    return raft


def settled(members: Members = THREE) -> Raft:
    raft = primary(members)
    for node in members.voters[1:]:
        raft.step(AppendEntriesResponse(1, node, 1, 1), 2000)
    raft.take_ready(2000)
    assert raft.has_committed
    return raft


def append(entries: list[Entry], prev: tuple[int, int], commit: int = 0, term: int = 1, last: int = 0) -> AppendEntries:
    return AppendEntries(term, 2, *prev, tuple(entries), commit, 1, last or prev[0] + len(entries), False)


def answers(raft: Raft, message: RaftMessage, now_ms: int = 0) -> list[RaftMessage]:
    """Handle a message. Returns the messages that are sent then."""
    raft.step(message, now_ms)
    return [message for _, message in raft.take_ready(now_ms).messages]


def test_rule_1_a_vote_is_sent_after_term_and_vote_are_written() -> None:
    raft = replica()
    raft.step(RequestVote(1, 2, 0, 0, False, False), 0)
    ready = raft.take_ready(0)
    assert ready.hard == HardState(1, 2)
    assert ready.messages == [(2, RequestVoteResponse(1, 1, True, False))]
    assert ready.broadcasts == []


def test_rule_1_an_append_is_acknowledged_after_it_is_written() -> None:
    raft = replica()
    raft.step(append([entry(1, 1)], (0, 0)), 0)
    ready = raft.take_ready(0)
    assert ready.entries == [entry(1, 1)]
    assert ready.messages == [(2, AppendEntriesResponse(1, 1, 1, 1))]
    assert ready.broadcasts == []


def test_rule_1_the_primary_broadcasts_before_its_write_and_counts_itself_after_it() -> None:
    raft = settled()
    raft.propose(0, 0, 0, Noop())
    ready = raft.take_ready(2000)
    assert [message.entries for message in ready.broadcasts if isinstance(message, AppendEntries)] == [
        tuple(ready.entries)
    ]
    raft.step(AppendEntriesResponse(1, 2, 2, 2), 2000)
    assert raft.log.commit == 1
    raft.entries_durable(2)
    assert raft.log.commit == 2


def test_rule_1_a_single_voter_sends_nothing_to_learners_before_its_write() -> None:
    raft = replica(members=Members((1,), (2,)))
    raft.tick(raft.next_ms())
    ready = raft.take_ready(2000)
    assert ready.hard == HardState(1, 1)
    assert ready.broadcasts == []
    assert [to for to, message in ready.messages if isinstance(message, AppendEntries)] == [2]


def test_rule_2_an_acknowledgement_of_an_earlier_term_is_ignored() -> None:
    raft = settled()
    raft.term = 5
    raft.propose(0, 0, 0, Noop())
    raft.take_ready(2000)
    raft.entries_durable(2)
    raft.step(AppendEntriesResponse(1, 2, 2, 2), 2000)
    assert raft.log.commit == 1
    assert raft.peers[2].match == 1


def test_rule_3_entries_are_truncated_only_at_a_conflict() -> None:
    raft = replica([entry(1, 1), entry(2, 1), entry(3, 1)], term=1)
    raft.step(append([entry(2, 1)], (1, 1), term=2), 0)
    assert raft.take_ready(0).truncate_from is None
    assert raft.log.last == 3
    raft.step(append([entry(2, 2)], (1, 1), term=2), 0)
    ready = raft.take_ready(0)
    assert (ready.truncate_from, ready.entries) == (2, [entry(2, 2)])


def test_rule_3_two_primaries_of_one_term_stop_the_node() -> None:
    with pytest.raises(SafetyViolation, match="both primary of term 1"):
        primary().step(append([], (0, 0)), 2000)


def test_rule_4_an_entry_of_an_earlier_term_is_committed_only_with_one_of_the_own_term() -> None:
    raft = replica([entry(1, 1), entry(2, 1)], term=1)
    raft.tick(raft.next_ms())
    for pre in (True, False):
        raft.step(RequestVoteResponse(2, 2, True, pre), 2000)
    raft.take_ready(2000)
    raft.entries_durable(3)
    raft.step(AppendEntriesResponse(2, 2, 2, 1), 2000)
    assert raft.log.commit == 0
    raft.step(AppendEntriesResponse(2, 2, 3, 1), 2000)
    assert raft.log.commit == 3


def test_rule_4_a_new_primary_appends_an_empty_entry_first() -> None:
    raft = primary()
    assert type(raft.log.entries(1, 1)[0].command) is Noop
    assert not raft.has_committed


@pytest.mark.parametrize("pre", [True, False])
def test_rule_5_a_replica_with_a_live_primary_gives_no_vote(pre: bool) -> None:
    raft = replica()
    answers(raft, append([], (0, 0)), 5000)
    assert not any(
        isinstance(message, RequestVoteResponse) and message.granted
        for message in answers(raft, RequestVote(2, 3, 9, 1, pre, False), 5999)
    )
    assert any(
        isinstance(message, RequestVoteResponse) and message.granted
        for message in answers(raft, RequestVote(2, 3, 9, 1, pre, False), 6000)
    )


def test_rule_5_a_primary_that_campaigns_counts_as_gone_at_once() -> None:
    raft = replica()
    answers(raft, append([], (0, 0)))
    assert answers(raft, RequestVote(2, 2, 0, 0, True, False), 10) == [RequestVoteResponse(2, 1, True, True)]
    assert answers(raft, RequestVote(2, 3, 0, 0, True, False), 10) == [RequestVoteResponse(2, 1, True, True)]


def test_rule_5_a_delayed_or_repeated_append_does_not_show_that_the_primary_lives() -> None:
    raft = replica()
    for round, at_ms in ((7, 100), (8, 200), (8, 900), (7, 1100)):
        answers(raft, append([], (0, 0))._replace(round=round), at_ms)
    assert answers(raft, RequestVote(2, 3, 0, 0, True, False), 1200) == [RequestVoteResponse(2, 1, True, True)]


def test_rule_5_a_message_of_an_earlier_term_is_answered_with_the_own_term() -> None:
    raft = replica(term=4)
    assert answers(raft, append([], (0, 0))) == [StaleTerm(4, 1)]
    assert answers(raft, RequestVote(3, 2, 9, 3, False, False)) == [StaleTerm(4, 1)]


def test_rule_6_a_change_waits_for_the_one_before_it_and_for_an_entry_of_the_own_term() -> None:
    raft = primary()
    assert "own term" in raft.member_change_error(Members((1, 2)))
    raft = settled()
    assert "one voter" in raft.member_change_error(Members((1, 4, 3, 5)))
    assert raft.member_change_error(Members((1, 2, 3), (4, 5))) == ""
    assert raft.member_change_error(Members(())) != ""


def test_rule_6_a_voter_that_the_majority_needs_is_not_removed() -> None:
    raft = settled()
    assert raft.missing_voters(Members((1, 2)), 2000) == ()
    raft.step(AppendEntriesResponse(1, 2, 1, 1), 3000)  # and nothing from 3
    assert raft.missing_voters(Members((1, 3)), 3000) == raft.missing_voters(Members((2, 3)), 3000) == (3,)
    assert raft.missing_voters(Members((1, 2)), 3000) == (), "the dead one may be removed"
    assert raft.missing_voters(Members((1, 2, 3), (4,)), 3000) == (), "a learner does not count"
    assert raft.missing_voters(Members((1, 2, 3, 4)), 3000) == (3, 4), "a new voter that is dead does not help"
    raft.step(AppendEntriesResponse(1, 3, 1, 1), 3000)
    assert raft.missing_voters(Members((1, 3)), 3000) == ()
    raft.on_disconnected(3, 3000)
    assert raft.missing_voters(Members((1, 3)), 3000) == (3,), "its connection broke"


def test_rule_6_a_voter_that_has_not_answered_a_new_primary_may_be_dead() -> None:
    raft = primary()
    raft.step(AppendEntriesResponse(1, 2, 1, 1), 2000)
    assert raft.has_committed
    assert raft.missing_voters(Members((1, 3)), 2000) == (3,)


def test_rule_6_a_new_voter_does_not_look_dead() -> None:
    raft = settled(Members((1, 2)))
    raft.propose(0, 0, 0, SetMembers((1, 2, 3), ()))
    raft.take_ready(2900)
    raft.step(AppendEntriesResponse(1, 2, 2, 2), 2900)
    raft.tick(3000)
    assert raft.is_primary


def test_a_replica_without_room_takes_no_entries_and_asks_for_a_snapshot() -> None:
    raft = replica([entry(1, 1)], term=1)
    raft.has_room = False
    assert answers(raft, append([entry(2, 1)], (1, 1))) == [AppendEntriesResponse(1, 1, 1, 1)]
    assert raft.log.last == 1
    further = append([entry(3, 1)], (2, 1))
    assert answers(raft, further) == [AppendEntriesResponse(1, 1, 1, 1), FetchEntries(1, 1, 0, 0)]
    assert answers(raft, further) == [AppendEntriesResponse(1, 1, 1, 1)], "it does not ask again at once"
    raft.tick(raft.next_ms())
    assert not raft.take_ready(5000).messages, "it could not write as a primary"
    raft.has_room = True
    assert answers(raft, append([entry(2, 1)], (1, 1))) == [AppendEntriesResponse(1, 1, 2, 1)]


def test_rule_7_a_node_with_an_empty_disk_has_no_say_in_elections() -> None:
    """Nodes 2 and 3 committed entry 1. Node 3 loses its disk, and node 1 never had it: they must not elect node 1."""
    three = NodeIdentities(3, report(303), {})
    disks = {node: NodeIdentities(node, report(100 * node), {1: 100, 2: 200, 3: 300}) for node in (1, 2)}
    candidate = replica()
    candidate.tick(candidate.next_ms())
    [ask, _] = [message for _, message in candidate.take_ready(2000).messages]
    assert isinstance(ask, RequestVote)
    empty = replica()
    (answer,) = answers(empty, ask)
    assert isinstance(answer, RequestVoteResponse)
    assert answer.granted  # Raft itself cannot know
    assert not disks[1].check(3, three.local_report.number)  # so the transport ignores its messages
    three.handle(IdentityMessage(1, disks[1].disk_ids[3], 0, 0, False))
    assert three.refusal == IdentityConflict(1, 300)  # and node 3 stops


def test_rule_7_disk_numbers_in_the_log_are_known_before_the_change_is_committed() -> None:
    promoted = Entry(1, 1, 0, 0, 0, SetMembers((1, 2, 3, 4), (), (), ((1, 100), (4, 400))), b"")
    assert replica([promoted], term=1).disks == {1: 100, 4: 400}
    follower = replica(term=1)
    follower.step(append([promoted], (0, 0)), 0)
    assert follower.disks == {1: 100, 4: 400}


def test_rule_7_a_postponed_election_does_not_begin() -> None:
    raft = replica()
    for now_ms in range(0, 10_000, 100):
        raft.postpone_election(now_ms)
        raft.tick(now_ms)
        assert raft.take_ready(now_ms).messages == []


def test_rule_8_a_transfer_is_given_up_after_one_election_time_out() -> None:
    raft = settled()
    raft.propose(0, 0, 0, Noop())
    raft.take_ready(2000)
    raft.transfer(2, 2000)
    assert not raft.may_propose
    raft.step(AppendEntriesResponse(1, 3, 1, 2), 2900)
    raft.tick(3000)
    assert raft.may_propose


def test_rule_9_a_read_needs_a_round_that_began_after_it() -> None:
    raft = settled()
    under_way = raft.round
    needed = raft.request_round()
    assert needed > under_way
    raft.step(AppendEntriesResponse(1, 2, 1, under_way), 2000)
    assert raft.confirmed_round < needed
    raft.take_ready(2000)
    raft.step(AppendEntriesResponse(1, 2, 1, raft.round), 2000)
    assert raft.confirmed_round >= needed


def test_rule_12_a_commit_index_does_not_commit_unverified_entries() -> None:
    raft = replica([entry(1, 1), entry(2, 1), entry(3, 1)], term=1)
    raft.step(append([entry(2, 1)], (1, 1), commit=3, term=2, last=3), 0)
    assert raft.log.commit == 2


def test_rule_12_entries_have_to_be_verified_again_in_each_term() -> None:
    raft = replica([entry(1, 1), entry(2, 1), entry(3, 1)], term=1)
    answers(raft, append([], (3, 1), commit=0), 0)
    raft.tick(raft.next_ms())
    raft.step(RequestVoteResponse(2, 3, True, True), 2000)
    assert raft.term == 2
    peer_messages = answers(raft, append([], (1, 1), commit=3, term=2, last=3), 2000)
    assert raft.log.commit == 1
    assert AppendEntriesResponse(2, 1, 1, 1) in peer_messages


def test_rule_12_a_heartbeat_is_an_empty_append_at_the_last_published_index() -> None:
    raft = settled()
    raft.tick(raft.next_ms())
    [beat] = raft.take_ready(2100).broadcasts
    assert isinstance(beat, AppendEntries)
    assert (beat.prev_index, beat.entries) == (1, ())


def test_rule_13_match_only_rises() -> None:
    raft = settled()
    raft.step(AppendEntriesResponse(1, 2, 0, 1), 2000)
    assert raft.peers[2].match == 1


def test_rule_14_missing_entries_are_requested_once() -> None:
    raft = replica()
    first = answers(raft, append([entry(5, 1)], (4, 1)))
    assert first == [FetchEntries(1, 1, 0, 0)]
    assert answers(raft, append([entry(6, 1)], (5, 1)), 50) == []
    assert answers(raft, append([entry(7, 1)], (6, 1)), 250) == first


def test_rule_14_a_repeated_answer_does_not_start_another_fetch() -> None:
    raft = replica()
    answers(raft, append([entry(3, 1)], (2, 1), last=3))
    answer = append([entry(1, 1)], (0, 0), last=3)._replace(fetched=True)
    fetches = [
        message for at_ms in (1, 2) for message in answers(raft, answer, at_ms) if isinstance(message, FetchEntries)
    ]
    assert fetches == [FetchEntries(1, 1, 1, 1)]


def test_rule_14_an_append_below_commit_is_answered_with_commit() -> None:
    raft = replica([entry(1, 1), entry(2, 1), entry(3, 1)], term=1)
    answers(raft, append([], (3, 1), commit=3))
    assert answers(raft, append([entry(1, 1)], (0, 0), commit=3)) == [AppendEntriesResponse(1, 1, 3, 1)]


def test_rule_15_entries_that_arrive_twice_are_appended_once() -> None:
    raft = replica([entry(1, 1), entry(2, 1)], term=1)
    raft.step(append([entry(1, 1), entry(2, 1), entry(3, 1)], (0, 0)), 0)
    assert raft.take_ready(0).entries == [entry(3, 1)]


def test_rule_16_after_a_pause_queued_heartbeats_count_before_an_election_begins() -> None:
    raft = replica()
    answers(raft, append([], (0, 0)))
    raft.step(append([], (0, 0))._replace(round=2), 60_000)
    raft.tick(60_000)
    assert raft.primary == 2


def test_rule_21_a_snapshot_at_or_below_commit_is_ignored() -> None:
    raft = replica([entry(1, 1), entry(2, 1), entry(3, 1)], term=1)
    answers(raft, append([], (3, 1), commit=2))
    assert not raft.snapshot_installed(2, 1, THREE)
    assert not raft.snapshot_installed(3, 1, THREE)
    assert raft.log.commit == 3
    assert raft.snapshot_installed(9, 2, Members((1, 2)))
    assert (raft.log.floor, raft.log.last, raft.members.voters) == (9, 9, (1, 2))


def test_rule_6_the_address_of_a_new_member_is_known_before_the_change_is_committed() -> None:
    # After a restart the new member may be the only node that can report what is committed.
    four = (4, "ipc://c", "ipc://l", "ipc://p")
    joining = SetMembers((1, 2, 3, 4), (), (four,))
    restarted = replica([Entry(1, 1, 0, 0, 0, joining, b"")], term=1)
    assert restarted.log.commit == 0
    assert restarted.addresses == {4: Address(*four[1:])}
    follower = replica(term=1)
    follower.step(append([Entry(1, 1, 0, 0, 0, joining, b"")], (0, 0)), 0)
    assert follower.addresses == {4: Address(*four[1:])}


def forged(sender: int) -> list[RaftMessage]:
    """One message of each kind, in the present term and in a later one."""
    return [
        message
        for term in (1, 2)
        for message in (
            AppendEntries(term, sender, 1, 1, (entry(2, term),), 2, 99, 2, False),
            AppendEntriesResponse(term, sender, 99, 99),
            FetchEntries(term, sender, 0, 0),
            StaleTerm(term, sender),
            RequestVote(term, sender, 99, 99, False, True),
            RequestVoteResponse(term, sender, True, False),
            TimeoutNow(term, sender),
        )
    ]


def test_rule_19_no_message_of_a_stranger_changes_a_node_that_has_a_working_primary() -> None:
    leader, follower = settled(), replica()
    answers(follower, append([entry(1, 1)], (0, 0)))
    for raft in (leader, follower):
        before = raft.term, raft.role, raft.primary, raft.vote, raft.log.last, raft.log.commit
        for message in forged(sender=9):
            assert not [it for it in answers(raft, message, 100) if not isinstance(it, AppendEntries)]
        assert (raft.term, raft.role, raft.primary, raft.vote, raft.log.last, raft.log.commit) == before


def test_rule_6_a_node_without_a_primary_follows_one_that_joined_while_it_was_away() -> None:
    raft = replica()
    assert answers(raft, RequestVote(5, 4, 0, 0, False, False)) == [RequestVoteResponse(5, 1, True, False)]
    raft.step(AppendEntries(5, 4, 0, 0, (), 0, 1, 0, False), 0)
    assert raft.primary == 4


@pytest.mark.parametrize("message", [StaleTerm(2**63 - 1, 2), RequestVote(2**63 - 1, 2, 9, 9, False, True)])
def test_rule_32_one_message_does_not_use_up_the_terms(message: RaftMessage) -> None:
    raft = settled()
    raft.step(message, 2000)
    assert raft.term == 1 + TERM_STEP
    assert raft.vote == 0
    raft.tick(raft.next_ms())
    for pre in (True, False):
        for node in (2, 3):
            raft.step(RequestVoteResponse(2 + TERM_STEP, node, True, pre), 9000)
    assert raft.is_primary


def test_rule_32_a_node_that_was_away_for_millions_of_terms_catches_up_by_heartbeats() -> None:
    raft, term = replica(), 5_000_000
    for number in range(1, term // TERM_STEP + 2):
        raft.step(AppendEntries(term, 2, 0, 0, (), 0, number, 0, False), number * 100)
    assert (raft.term, raft.primary) == (term, 2)


def test_rule_37_a_replica_tells_that_it_knows_a_later_protocol_than_the_cluster_speaks() -> None:
    raft = replica()
    raft.newer_protocol = 2
    assert NodeProtocol(1, 1, 2) in answers(raft, append([], (0, 0)))
    assert NodeProtocol(1, 1, 2) not in answers(raft, append([], (0, 0))._replace(round=2), 1)
    raft.newer_protocol = 0
    assert NodeProtocol(1, 1, 2) not in answers(raft, append([], (0, 0))._replace(round=3), 5000)


def test_rule_37_a_primary_counts_what_all_members_know_and_forgets_it_when_they_disconnect() -> None:
    raft = settled(Members((1, 2), (3,)))
    raft.step(NodeProtocol(1, 2, 2), 2000)
    assert raft.common_protocol(2) == 1, "the learner may have an older version"
    raft.step(NodeProtocol(1, 3, 3), 2000)
    assert raft.common_protocol(2) == 2
    raft.on_disconnected(3, 2000)
    assert raft.common_protocol(2) == 1


def test_rule_41_a_heartbeat_reveals_a_gap_only_once_the_broadcasts_have_stopped():
    transfers, raft, heartbeat = Transfers(1000), replica(), append([], (5, 1))
    transfers.watch(2, Direction.BROADCASTS, lambda: ByteCounts(50_000), 0)
    transfers.check_progress(100)
    assert answers(raft, transfers.screen(heartbeat, 150), 150) == [AppendEntriesResponse(1, 1, 0, 1)]
    assert answers(raft, transfers.screen(heartbeat, 700), 700) == [FetchEntries(1, 1, 0, 0)]


def test_rule_41_a_receiving_replica_starts_no_election_confirms_nothing_and_still_votes():
    raft = replica()
    confirmed = answers(raft, append([entry(1, 1)], (0, 0)))
    for now_ms in range(100, 9_000, 100):
        raft.on_data_arriving(2, False, now_ms)
        raft.tick(now_ms)
        assert [message for _, message in raft.take_ready(now_ms).messages] == confirmed
    assert answers(raft, RequestVote(2, 3, 1, 1, True, False), 9_000) == [RequestVoteResponse(2, 1, True, True)]


def test_rule_41_a_large_reply_is_not_repeated_while_it_is_leaving():
    raft, fetch = settled(), FetchEntries(1, 2, 1, 1)
    raft.propose(0, 0, 0, Noop(), bytes(1 << 20))
    raft.take_ready(2_000)
    assert len(answers(raft, fetch, 2_000)) == 1
    for now_ms in range(2_100, 5_000, 100):
        raft.on_data_leaving(2, now_ms)
        assert answers(raft, fetch, now_ms) == []
    assert len(answers(raft, fetch, 6_000)) == 1

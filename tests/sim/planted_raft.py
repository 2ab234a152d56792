"""Bugs in consensus: elections, the log, what is committed, who the members are."""

from dataclasses import replace
from unittest.mock import patch

from penstock.peers.commands import Noop
from penstock.peers.entry import Entry
from penstock.peers.raft import election, follower, primary, quorum
from penstock.peers.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    FetchEntries,
    RequestVote,
)
from penstock.peers.raft.state import FOREVER_MS, Role

from .planting import plant

RAFT = "penstock.peers.raft.core.Raft"
PRIMARY = "penstock.peers.raft.primary"
FOLLOWER = "penstock.peers.raft.follower"
ELECTION = "penstock.peers.raft.election"


# -- what is durable before it is sent ---------------------------------------------------------------------------------


@plant("an append is acknowledged before it is on disk", 1, f"{RAFT}.take_ready")
def _(right, raft, *args):
    ready = right(raft, *args)
    early = [message for _, message in ready.messages if type(message) is AppendEntriesResponse]
    later = [(to, message) for to, message in ready.messages if type(message) is not AppendEntriesResponse]
    return replace(ready, broadcasts=ready.broadcasts + early, messages=later)


@plant("a single voter broadcasts what is not durable", 1, f"{PRIMARY}.broadcast_append")
def _(right, raft):
    before = len(raft.messages)
    right(raft)
    if len(raft.messages) > before and not raft.broadcasts:
        raft.broadcasts.append(raft.messages[before][1])
        del raft.messages[before:]


# -- messages of other terms -------------------------------------------------------------------------------------------


@plant("a response of an earlier term counts", 2, f"{RAFT}.step")
def _(right, raft, message, now_ms):
    if type(message) is AppendEntriesResponse and message.term < raft.term and raft.is_primary:
        primary.handle_response(raft, message, now_ms)
    right(raft, message, now_ms)


@plant("an append of an earlier term is accepted", 5, f"{RAFT}.step")
def _(right, raft, message, now_ms):
    if type(message) is AppendEntries and message.term < raft.term and raft.role is Role.REPLICA:
        raft.received_round = -1
        follower.handle_append(raft, message, now_ms)
    right(raft, message, now_ms)


@plant("a new primary keeps the progress of its peers from an earlier term", 2, f"{PRIMARY}.become_primary")
def _(right, raft, now_ms):
    before = raft.peers
    right(raft, now_ms)
    raft.peers |= before


@plant(
    "the verified part of the log is not reset in a new term", 12, "penstock.peers.raft.state.RaftState.become_replica"
)
def _(right, raft, *args):
    matched = raft.matched
    right(raft, *args)
    raft.matched = matched


# -- the log of a replica ----------------------------------------------------------------------------------------------


@plant("a replica truncates its log without a conflict", 3, f"{FOLLOWER}.handle_append")
def _(right, raft, append, now_ms):
    log = raft.log
    first = next((entry.index for entry in append.entries if entry.index > log.commit), log.last + 1)
    if first <= log.last:  # it has these entries already, and they may be equal
        log.truncate(first)
        while raft.member_history[-1][0] > log.last:
            raft.member_history.pop()
    right(raft, append, now_ms)


@plant("a replica commits entries that it has not compared with the primary's", 12, f"{FOLLOWER}.handle_append")
def _(right, raft, append, now_ms):
    right(raft, append, now_ms)
    if raft.log.term_at(append.prev_index) == append.prev_term:
        raft.log.commit = max(raft.log.commit, append.commit)


@plant("a replica commits before it compares the logs", 12, f"{FOLLOWER}.handle_append")
def _(right, raft, append, now_ms):
    raft.log.commit = max(raft.log.commit, min(append.commit, raft.log.last))
    right(raft, append, now_ms)


@plant("a replica never fetches missing entries", 14, f"{RAFT}.take_ready")
def _(right, raft, *args):
    ready = right(raft, *args)
    return replace(ready, messages=[sent for sent in ready.messages if type(sent[1]) is not FetchEntries])


# -- what the primary commits ------------------------------------------------------------------------------------------


@plant("entries of earlier terms are committed by counting", 4, f"{PRIMARY}.advance_commit")
def _(right, raft):
    right(raft)
    matches = {node: peer.match for node, peer in raft.peers.items()} | {raft.node: raft.log.stable}
    raft.log.commit = max(raft.log.commit, quorum.find_majority_value(raft.members.voters, matches))


@plant("a primary begins its term without an empty entry", 4, f"{PRIMARY}.propose")
def _(right, raft, stamp_ms, session, sequence, command, payload, *more):
    if type(command) is Noop:
        return Entry(raft.log.commit, raft.term, stamp_ms, session, sequence, command, payload)
    return right(raft, stamp_ms, session, sequence, command, payload, *more)


@plant("the progress of a peer falls", 13, f"{PRIMARY}.handle_response")
def _(right, raft, response, now_ms):
    right(raft, response, now_ms)
    if raft.is_primary and response.sender in raft.peers:
        raft.peers[response.sender].match = response.match


@plant("a primary without peers does not count its entries as sent", 11, f"{PRIMARY}.broadcast_append")
def _(right, raft):
    published = raft.published
    right(raft)
    if raft.is_primary and not raft.peers:
        raft.published = published


# -- members -----------------------------------------------------------------------------------------------------------


@plant("members change before an entry of the own term is committed", 6, f"{RAFT}.member_change_error")
def _(right, raft, members):
    with patch.object(raft, "term_start", 0):
        return right(raft, members)


@plant("two changes of the members at once", 6, f"{RAFT}.member_change_error")
def _(right, raft, members):
    if not raft.has_committed:
        return right(raft, members)
    with patch.object(raft.log, "commit", raft.log.last):
        return right(raft, members)


@plant("a truncated change of the members is not undone", 6, f"{FOLLOWER}.handle_append")
def _(right, raft, *args):
    before = list(raft.member_history)
    right(raft, *args)
    raft.member_history = before + [change for change in raft.member_history if change not in before]


# -- elections ---------------------------------------------------------------------------------------------------------


@plant("votes are granted without comparing logs", 5, f"{ELECTION}.handle_request_vote")
def _(right, raft, request, now_ms):
    right(raft, request._replace(last_term=raft.term + 1), now_ms)


@plant("logs are compared by length alone", 5, f"{ELECTION}.handle_request_vote")
def _(right, raft, request, now_ms):
    right(raft, request._replace(last_term=raft.log.last_term), now_ms)


@plant("two votes in a term", 1, f"{ELECTION}.handle_request_vote")
def _(right, raft, request, now_ms):
    vote = raft.vote
    if vote != raft.node:
        raft.vote = 0
    right(raft, request, now_ms)
    raft.vote = raft.vote or vote


@plant("candidates skip the pre-vote, and get votes although the primary is alive", 5, f"{ELECTION}.start_pre_vote")
def _(right, raft, now_ms):
    election.campaign(raft, now_ms)


@plant("candidates skip the pre-vote, and get votes although the primary is alive", 5, f"{RAFT}.step")
def _(right, raft, message, now_ms):
    if type(message) is RequestVote:
        message = message._replace(transfer=True)
    right(raft, message, now_ms)


@plant("a primary without a majority does not step down", 5, f"{PRIMARY}.tick")
def _(right, raft, now_ms):
    raft.quorum_check_ms = FOREVER_MS
    right(raft, now_ms)


# -- the transfer of the primary's role --------------------------------------------------------------------------------


@plant("a transfer never times out", 8, f"{PRIMARY}.tick")
def _(right, raft, now_ms):
    with patch.object(raft, "transfer_ms", FOREVER_MS):
        right(raft, now_ms)


@plant("the target of a transfer need not have all entries", 8, f"{PRIMARY}.try_transfer")
def _(right, raft):
    raft.transfer_is_ready = raft.transferee in raft.peers


@plant(
    "a message that is still arriving counts as silence",
    41,
    "penstock.peers.transport.transfers.Transfers.check_progress",
)
def _(right, transfers, now_ms):
    transfers.due_ms = FOREVER_MS
    return []


@plant("clients are not told about a slow commit", 41, "penstock.broker.node.slow_commits.SlowCommits.make_notices")
def _(right, slow_commits, listeners, now_ms):
    return []


@plant("arriving bytes confirm the primary's entries", 41, "penstock.peers.raft.follower.on_data_arriving")
def _(right, raft, is_fetched, now_ms):
    with patch.object(raft, "matched", raft.matched + 1):
        right(raft, is_fetched, now_ms)

"""Raft elections: the pre-vote, the vote, and which nodes may be candidates.

When the election timeout expires, `Raft.tick` calls `start_pre_vote`, which asks all voters whether they would vote for
this node. That changes no term, so a node that was disconnected cannot depose a working primary when it returns (thesis
9.6). Only after a majority has agreed does `campaign` raise the term and request real votes (RequestVote). A majority
of these votes makes the node primary.

Two rules make elections safe. First, a node votes only once per term, and the vote is on disk before the reply is sent.
Otherwise a crash in between could allow two primaries in one term. Second, a node votes only for a candidate whose log
is at least as up-to-date as its own. Otherwise a primary could lack committed entries (thesis 3.6.1).

The other rules only save time. A node that has granted a pre-vote waits before becoming a candidate itself. Of two
pre-candidates with equal logs, the node with the lower id continues.
"""

from . import primary, quorum
from .messages import RequestVote, RequestVoteResponse
from .state import RaftState, Role

DOUBLINGS_MAX = 3  # A candidate waits at most two to six election timeouts for votes.


def can_campaign(raft: RaftState) -> bool:
    """Return whether this node may stand for election.

    Its disk must be undamaged (`may_campaign`) and not full (`has_room`). It must also be a voter in the latest
    committed membership, or in a later, uncommitted membership. A node may hold the only copy of the uncommitted entry
    that removes it. Its log is then longer than all others, so no other node can win an election, and the broker would
    stall if this node did not campaign.
    """
    for index, members in reversed(raft.member_history):
        if raft.node in members.voters:
            return raft.may_campaign and raft.has_room
        if index <= raft.log.commit:
            break
    return False


def start_pre_vote(raft: RaftState, now_ms: int) -> None:
    """Ask all voters whether they would vote for this node, without changing any term."""
    raft.role = Role.ASKING
    raft.primary = 0
    _request_votes(raft, raft.term + 1, pre=True, transfer=False, now_ms=now_ms)


def campaign(raft: RaftState, now_ms: int, transfer: bool = False) -> None:
    """Raise the term and request votes.

    `transfer` is true if the primary asked for this election. Voters then grant their vote even if the primary is
    alive.
    """
    raft.role = Role.CANDIDATE
    raft.primary = 0
    raft.term += 1
    raft.vote = raft.node
    raft.matched = 0  # `matched` referred to the previous primary's log, and the next primary's log may differ.
    raft.received_round = 0
    _request_votes(raft, raft.term, pre=False, transfer=transfer, now_ms=now_ms)


def _request_votes(raft: RaftState, term: int, pre: bool, transfer: bool, now_ms: int) -> None:
    """Vote for this node, ask the other voters for their votes in `term`, and set the time for the next attempt.

    `pre` is true for a pre-vote, and `transfer` if the primary asked for this election.
    """
    raft.votes = {raft.node: True}
    raft.votes_asked_ms = now_ms

    # After a split vote, retry sooner than the usual timeout, because there is no primary in the meantime.
    wait_ms = raft.timing.election_ms // 4 + raft.random.randrange(raft.timing.election_ms // 2)
    # Real votes wait for disks, which may be slow. So each term that has left no entry in the log doubles the wait.
    failed_terms = 0 if pre else max(0, term - raft.log.last_term - 1)
    raft.election_due_ms = now_ms + (wait_ms << min(failed_terms, DOUBLINGS_MAX))

    request = RequestVote(term, raft.node, raft.log.last, raft.log.last_term, pre, transfer)
    for voter in raft.members.voters:
        if voter != raft.node:
            raft.send(voter, request)
    _tally(raft, now_ms)  # If this node is the only voter, its own vote already decides the election.


def _tally(raft: RaftState, now_ms: int) -> None:
    outcome = quorum.decide_vote(raft.members.voters, raft.votes)
    if outcome and raft.role is Role.ASKING:
        campaign(raft, now_ms)
    elif outcome:
        primary.become_primary(raft, now_ms)
    elif outcome is False:
        raft.role = Role.REPLICA


def handle_request_vote(raft: RaftState, request: RequestVote, now_ms: int) -> None:
    """Reply to a request for a pre-vote or a vote."""
    is_up_to_date = (request.last_term, request.last_index) >= (raft.log.last_term, raft.log.last)
    # A pre-vote only asks whether this node would vote for the sender, so it changes neither term nor vote.
    if request.pre:
        is_granted = (
            is_up_to_date
            and request.term > raft.term
            and not raft.has_primary(now_ms)
            and not _wins_tie(raft, request, now_ms)
        )
        if is_granted:  # Let the sender finish its election before this node starts one.
            raft.election_due_ms = max(raft.election_due_ms, now_ms + 2 * raft.timing.heartbeat_ms)
        # A granted pre-vote names the sender's future term. The last field says whether the reply is for a pre-vote.
        raft.send(
            request.sender, RequestVoteResponse(request.term if is_granted else raft.term, raft.node, is_granted, True)
        )
        return

    # A real vote goes to only one node per term. `raft.vote` is 0 if this node has not voted yet.
    is_granted = is_up_to_date and raft.vote in (0, request.sender) and raft.role is not Role.PRIMARY
    if is_granted:
        raft.vote = request.sender
        raft.reset_election_timer(now_ms)
    raft.send(request.sender, RequestVoteResponse(raft.term, raft.node, is_granted, False))


def _wins_tie(raft: RaftState, request: RequestVote, now_ms: int) -> bool:
    """Return whether to refuse a pre-vote to avoid a split vote.

    This node refuses if it has just started its own pre-vote, has an equal log, and has a lower id.
    """
    has_equal_log = (request.last_term, request.last_index) == (raft.log.last_term, raft.log.last)
    has_precedence = has_equal_log and raft.node < request.sender
    return raft.role is Role.ASKING and has_precedence and now_ms < raft.votes_asked_ms + raft.timing.heartbeat_ms


def handle_vote(raft: RaftState, vote: RequestVoteResponse, now_ms: int) -> None:
    """Count a vote if it belongs to the current election."""
    expected_role = Role.ASKING if vote.pre else Role.CANDIDATE
    if raft.role is expected_role and (not vote.pre or not vote.granted or vote.term == raft.term + 1):
        raft.votes.setdefault(vote.sender, vote.granted)
        _tally(raft, now_ms)

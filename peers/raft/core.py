"""One node's part of Raft. Section numbers refer to Ongaro's thesis "Consensus: Bridging Theory and Practice".

`Node` in broker/node/ owns a `Raft` and drives it like users of etcd's raft library do: `step` takes a message from
another node, `tick` takes the time, and `propose` takes a client's command. After all input of a loop iteration,
`take_ready` returns what to write to disk, what to send and what to apply. These extensions from the thesis are
implemented: pre-vote (9.6), a primary that steps down without a quorum (6.2), membership changes of one voter at a time
(4.1), leadership transfer (3.10) and ReadIndex reads (6.4).

The caller must first make the hard state (term and vote), the truncation and the entries of a `Ready` durable, and only
then send its `messages`. Otherwise a node that crashes could forget a vote that it has sent and vote again, giving one
term two primaries. Or a primary could commit an entry that was never on the disks of a majority. Only `broadcasts` may
be sent before the write, because a primary may replicate entries while it writes them itself (10.2.1).

Unlike in the thesis, the primary keeps no `nextIndex` for each follower. It broadcasts new entries once, to all nodes.
A follower appends them if they continue its log (`prev_index`, `prev_term`). Otherwise it requests the missing entries
with `FetchEntries`.
"""

from dataclasses import dataclass

from ..entry import Entry, HardState
from . import election, follower, primary, quorum
from .messages import (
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
from .state import FOREVER_MS as FOREVER_MS
from .state import RaftState
from .state import Role as Role
from .state import Timing as Timing

APPLY_BYTES = 8 << 20  # The size limit for `Ready.committed`. The next call returns the remaining entries.
FETCH_BYTES = 1 << 20  # The size limit for the entries in one reply to FetchEntries.
# One message can raise this node's term by at most this much. Without a limit, one bad message with the highest
# possible term would make all future elections impossible. A node that is further behind catches up over several
# heartbeats.
TERM_STEP = 1 << 16


@dataclass(slots=True)
class Ready:
    """The work that Raft asks its caller to do, in the order of the fields: broadcast, write to disk, send, apply."""

    broadcasts: list[RaftMessage]  # Messages for all other nodes, which may be sent before the write.
    hard: HardState | None  # The term and vote to persist, or None if they are unchanged.
    truncate_from: int | None  # Delete the entries from this index onwards before writing `entries`.
    entries: list[Entry]
    messages: list[tuple[int, RaftMessage]]  # (recipient, message) pairs, which must be sent only after the write.
    committed: list[Entry]  # The entries to apply, in order.
    snapshot_targets: list[int]  # The nodes that need a snapshot, because the entries that they lack are deleted.


class Raft(RaftState):
    """One node's Raft instance. The methods may be called in any order, but `now_ms` must never decrease."""

    # -- requests from the local node ---------------------------------------------------------------------------------

    @property
    def may_propose(self) -> bool:
        return self.role is Role.PRIMARY and not self.transferee

    @property
    def has_committed(self) -> bool:
        """Return whether this primary has committed an entry of its own term, and therefore knows the commit index."""
        return self.role is Role.PRIMARY and self.log.commit >= self.term_start

    def next_ms(self) -> int:
        """Return the time at which `tick` must be called next."""
        if self.role is Role.PRIMARY:
            if not self.peers:
                return FOREVER_MS
            due_ms = min(self.next_heartbeat_ms, self.quorum_check_ms)
            return min(due_ms, self.transfer_ms) if self.transferee else due_ms
        return self.election_due_ms

    propose = primary.propose
    withdraw = primary.withdraw

    def member_change_error(self, members: Members) -> str:
        """Return the reason why the membership cannot be changed to `members` now, or "" if it can.

        The old and new majorities are guaranteed to overlap only if one voter is added or removed at a time, and the
        previous change is committed. The primary must also have committed an entry of its own term. Otherwise two
        primaries of different terms could each commit a change (the bug that Ongaro reported on raft-dev in 2015).
        """
        if not self.has_committed:
            return "the primary has not yet committed an entry of its own term"
        # Each item of `member_history` is (log index, members).
        if self.member_history[-1][0] > self.log.commit:
            return "the change before this one is not yet committed"
        changed_voters = {*self.members.voters} ^ {*members.voters}
        if len(changed_voters) > 1:
            return "one voter at a time"
        return "" if members.voters else "at least one voter must be left"

    def missing_voters(self, members: Members, now_ms: int) -> tuple[int, ...]:
        """Return the unresponsive voters if `members` would have no majority without them, or () if the change is safe.

        A voter is unresponsive if it has sent nothing for an election timeout, or has not yet replied in this term.
        (Right after an election, the primary does not know which nodes are alive.) A change that keeps the same voters
        needs no check.
        """
        voters = members.voters
        if {*voters} == {*self.members.voters}:
            return ()

        since_ms = now_ms - self.timing.election_ms
        # `peer.round` is 0 until the node has answered a broadcast in this term.
        responsive = {node for node, peer in self.peers.items() if peer.round and peer.last_received_ms > since_ms}
        alive = responsive | {self.node}
        unresponsive = tuple(voter for voter in voters if voter not in alive)
        return unresponsive if len(voters) - len(unresponsive) < quorum.size(voters) else ()

    def request_round(self) -> int:
        """Start a ReadIndex read: schedule a heartbeat broadcast, and return its round number.

        The read may be answered once `confirmed_round` has reached that round and the node has applied everything up to
        the current commit index. Otherwise a deposed primary could answer from stale state.
        """
        self.has_broadcast = True
        return self.round + 1

    def common_protocol(self, local_protocol: int) -> int:
        """Return the latest protocol version that all nodes support, including learners.

        `local_protocol` is this node's version.
        """
        return min([local_protocol, *(peer.protocol for peer in self.peers.values())])

    @property
    def confirmed_round(self) -> int:
        """Return the number of the latest broadcast that a majority has answered.

        The answers prove that this node was still primary when it sent that broadcast.
        """
        if self.is_alone:
            return FOREVER_MS
        rounds = {node: peer.round for node, peer in self.peers.items()}
        return quorum.find_majority_value(self.members.voters, {**rounds, self.node: self.round})

    def transfer(self, target: int, now_ms: int) -> None:
        """Transfer leadership to the voter `target`.

        No command may be proposed in the meantime, so that `target` can catch up. The transfer is abandoned after an
        election timeout.
        """
        assert self.is_primary
        assert target in self.members.voters
        assert target != self.node
        self.transferee = target
        self.transfer_ms = now_ms + self.timing.election_ms
        primary.try_transfer(self)

    def campaign_alone(self, now_ms: int) -> None:
        """Start an election immediately, because a sole voter has no other primary to wait for."""
        assert self.is_alone
        election.campaign(self, now_ms)

    def on_disconnected(self, node: int, now_ms: int) -> None:
        """Handle a broken connection to `node`, whose process has probably exited.

        If `node` was the primary, this node starts a pre-vote almost immediately, and forgets the primary so that
        clients are not redirected to a dead node. If this node is the primary, it checks its quorum after two
        heartbeats, which gives `node` enough time to reply if it is still alive.
        """
        if node == self.primary and self.role is Role.REPLICA:
            # Count the primary as silent since forever, and start the pre-vote after a random delay of at most half a
            # heartbeat.
            self.last_received_ms = -FOREVER_MS
            self.primary = 0
            self.election_due_ms = min(
                self.election_due_ms, now_ms + self.random.randrange(self.timing.heartbeat_ms // 2 + 1)
            )
        elif self.role is Role.PRIMARY and (peer := self.peers.get(node)) is not None:
            # The node may come back with another release, so assume the oldest protocol version.
            peer.last_received_ms = -FOREVER_MS
            peer.protocol = 1
            peer.served_after = -1  # A reply that was on its way to the node is lost, so it may be sent again.
            self.quorum_check_ms = min(self.quorum_check_ms, now_ms + 2 * self.timing.heartbeat_ms)

    def on_data_arriving(self, node: int, is_fetched: bool, now_ms: int) -> None:
        """Handle the news that data from `node` is arriving: its broadcasts, or what this node has fetched."""
        if self.role is Role.REPLICA and node == self.primary:
            follower.on_data_arriving(self, is_fetched, now_ms)

    def on_data_leaving(self, node: int, now_ms: int) -> None:
        """Handle the news that data for `node` is still on its way, so that it need not be sent again."""
        if (peer := self.peers.get(node)) is not None:
            peer.served_ms = max(peer.served_ms, now_ms + self.timing.election_ms // 2)

    def set_has_room(self, has_room: bool) -> None:
        """Record whether the disk has space for more log entries.

        This also lets the node request missing entries or a snapshot immediately.
        """
        self.has_room = has_room
        self.fetch_ms = 0

    def postpone_election(self, now_ms: int) -> None:
        """Restart the election timeout, as if a heartbeat had just arrived."""
        self.reset_election_timer(now_ms)

    def entries_durable(self, index: int) -> None:
        """Record that this node's entries up to `index` are on disk. Only then do they count towards a majority."""
        self.log.stable = max(self.log.stable, min(index, self.log.last))
        if self.role is Role.PRIMARY:
            primary.advance_commit(self)

    def snapshot_installed(self, index: int, term: int, members: Members) -> bool:
        """Replace the log with a received snapshot that ends at `index`, and return True.

        Return False if the log already contains those entries, in which case the caller must ignore the snapshot.
        """
        if index <= self.log.commit:
            return False
        if self.log.term_at(index) == term:
            # The log has the snapshot's last entry. A snapshot covers only committed entries, so commit up to there.
            self.log.commit = index
            return False

        self.log.restart(index, term)
        self.restart_members(index, members)
        self.matched = 0  # Nothing is known yet about how far the new log matches the primary's.
        return True

    # -- time ---------------------------------------------------------------------------------------------------------

    def tick(self, now_ms: int) -> None:
        """Start an election or send a heartbeat if one is due.

        Call this after passing all waiting messages to `step`. Otherwise a node that was itself paused would consider
        the primary dead, although its heartbeats are waiting in the socket.
        """
        if self.role is Role.PRIMARY:
            if self.peers:  # A single node sends no heartbeats.
                primary.tick(self, now_ms)
        elif now_ms >= self.election_due_ms:
            self.reset_election_timer(now_ms)
            if election.can_campaign(self):
                election.start_pre_vote(self, now_ms)

    # -- messages from other nodes ------------------------------------------------------------------------------------

    def step(self, message: RaftMessage, now_ms: int) -> None:
        """Handle a message from another node. A higher term makes this node a replica in that term (thesis 3.3)."""
        if not self.is_known(message.sender) and not self._may_have_joined(message, now_ms):
            return
        if type(message) is RequestVote and message.sender == self.primary and message.term > self.term:
            # The current primary is campaigning for a later term, so it has stepped down. Without this, its last
            # heartbeat would make this node refuse the vote.
            self.primary = 0

        # Compare the terms. Pre-vote messages only name a future term, so they do not change this node's term.
        if message.term > self.term and not _has_prospective_term(message):
            if type(message) is RequestVote and not message.transfer and self.has_primary(now_ms):
                return  # The sender has only lost contact with a working primary, so ignore its term (thesis 4.2.3).
            # Follow a very high term only by TERM_STEP. The second argument is the new primary, or 0 if it is unknown.
            if message.term > self.term + TERM_STEP:
                self.become_replica(self.term + TERM_STEP, 0, now_ms)
                return
            self.become_replica(message.term, message.sender if type(message) is AppendEntries else 0, now_ms)
        elif message.term < self.term:
            if type(message) in (AppendEntries, RequestVote, FetchEntries):
                self.send(message.sender, StaleTerm(self.term, self.node))
            return

        match message:
            case AppendEntries():
                follower.handle_append(self, message, now_ms)
                follower.announce_protocol(self, now_ms)
            case AppendEntriesResponse():
                primary.handle_response(self, message, now_ms)
            case FetchEntries():
                primary.handle_fetch(self, message, FETCH_BYTES, now_ms)
            case RequestVote():
                election.handle_request_vote(self, message, now_ms)
            case RequestVoteResponse():
                election.handle_vote(self, message, now_ms)
            # The primary transfers its role to this node, which starts an election at once if it may lead.
            case TimeoutNow():
                if (
                    self.role is Role.REPLICA
                    and self.node in self.members.voters
                    and self.may_campaign
                    and self.has_room
                ):
                    election.campaign(self, now_ms, transfer=True)
            case NodeProtocol():
                if (peer := self.peers.get(message.sender)) is not None:
                    peer.protocol = message.protocol
            case StaleTerm():
                pass  # A higher term was already handled above, and an equal term needs no action.

    def _may_have_joined(self, message: RaftMessage, now_ms: int) -> bool:
        """Return whether to accept a message from an unknown node, which may have joined while this node was away.

        That node could be the primary, or need this node's vote. While there is a working primary, unknown nodes are
        ignored.
        """
        return type(message) in (AppendEntries, RequestVote) and not self.has_primary(now_ms)

    # -- output -------------------------------------------------------------------------------------------------------

    def take_ready(self, now_ms: int, applied: int | None = None) -> Ready:
        """Return everything that must be written, sent and applied since the last call.

        If the caller applies entries itself, it passes the last applied index as `applied`, and `committed` stays
        empty.
        """
        # First queue the remaining messages, and then collect the work for the disk and the state machine.
        log = self.log
        if self.members_changed:
            primary.track_members(self, now_ms)
        if self.role is Role.PRIMARY:
            if self.is_alone:
                # If this node is the only voter, it needs no replies, and it sends nothing before the coming disk
                # write. So its entries can already count as durable, and a command can be committed in the same loop
                # iteration that proposes it.
                log.stable = log.commit = log.last
            # This primary is no longer a voter, and the change that removed it is committed.
            elif self.node not in self.members.voters and self.member_history[-1][0] <= log.commit:
                primary.step_down_removed(self, now_ms)
        if self.transfer_is_ready:
            primary.hand_over(self)
        if self.has_broadcast:
            primary.broadcast_append(self)

        truncate_from, entries = log.take_unwritten()
        new_hard = None
        if (self.term, self.vote) != self.hard:
            new_hard = self.hard = HardState(self.term, self.vote)

        # Record how far the log is applied: up to the entries that are returned, or as the caller says, but at most up
        # to the commit index.
        committed = self._read_committed() if applied is None else []
        if committed:
            log.applied = committed[-1].index
        elif applied is not None:
            log.applied = applied if applied < log.commit else log.commit
        log.shrink_cache()

        broadcasts = self.broadcasts
        self.broadcasts = []
        peer_messages = self.messages
        self.messages = []
        snapshot_targets = self.snapshot_targets
        self.snapshot_targets = []
        return Ready(broadcasts, new_hard, truncate_from, entries, peer_messages, committed, snapshot_targets)

    def _read_committed(self) -> list[Entry]:
        log = self.log
        if log.applied >= log.commit:
            return []
        return [entry for entry in log.entries(log.applied + 1, APPLY_BYTES) if entry.index <= log.commit]


def _has_prospective_term(message: RaftMessage) -> bool:
    return (type(message) is RequestVote and message.pre) or (
        type(message) is RequestVoteResponse and message.pre and message.granted
    )

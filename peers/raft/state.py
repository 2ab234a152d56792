"""One node's Raft state: its term, vote, role, log, members, and the messages to send.

`Raft` in core.py is this state plus the public methods. The rules are functions that operate on the state, with one
file per role: election.py (pre-candidate and candidate), follower.py (replica) and primary.py.

Only `term`, `vote` and the log must survive a crash. They become durable through the `Ready` from `Raft.take_ready`.
`hard` holds the term and vote that were last returned there, so that unchanged values are not written again. All other
fields start empty after a crash. That is safe, because a restarted node is a replica and waits for the primary.
"""

import enum
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from ..commands import SetMembers
from ..entry import Entry, HardState
from ..node_address import Address
from .log import RaftLog
from .messages import Members, RaftMessage

FOREVER_MS = 1 << 62


class Role(enum.Enum):
    REPLICA = "replica"
    ASKING = "asking"  # A pre-candidate, which has requested pre-votes without raising its term.
    CANDIDATE = "candidate"
    PRIMARY = "primary"


@dataclass
class Timing:
    """Raft's timeouts. A replica starts an election after one to two times `election_ms` without a heartbeat."""

    election_ms: int = 1000
    heartbeat_ms: int = 100


@dataclass
class PeerProgress:
    """What the primary knows about another node."""

    match: int = 0  # The last index up to which the node has the primary's log on disk (Raft's matchIndex).
    last_received_ms: int = 0  # When the node's last message arrived.
    round: int = 0  # The number of the latest broadcast that the node has answered.
    protocol: int = 1  # The latest protocol version that the node has announced.
    # The last large reply to the node had the entries after `served_after`. It may be under way until `served_ms`.
    served_after: int = -1
    served_ms: int = 0


class RaftState:
    """The fields of a Raft node, and the few rules that all roles share."""

    def __init__(
        self, node: int, hard: HardState, log: RaftLog, members: Members, timing: Timing, random: Random, now_ms: int
    ) -> None:
        self.node = node
        self.term = hard.term
        self.vote = hard.vote
        self.hard = hard  # The term and vote that are on disk or in the latest `Ready`.
        self.log = log
        self.timing = timing
        self.random = random
        self.role = Role.REPLICA
        self.primary = 0  # The id of the current primary, or 0 if it is unknown.
        self.may_campaign = True  # False if committed entries are damaged on this disk, so this node must not lead.
        self.has_room = True  # False if the disk is nearly full, so this node takes no entries and must not lead.
        # Each membership with the log index at which it took effect, oldest first.
        self.member_history: list[tuple[int, Members]] = [(log.floor, members)]
        self._member_changes: dict[int, SetMembers] = {}  # The membership changes in the log, by index.
        self.apply_member_changes(log.changes)

        # Output for the next `Ready`.
        self.messages: list[tuple[int, RaftMessage]] = []
        self.broadcasts: list[RaftMessage] = []
        self.snapshot_targets: list[int] = []

        # State that is used as a replica.
        self.last_received_ms = -FOREVER_MS  # When the last message from the primary arrived.
        self.election_due_ms = 0  # When the election timeout expires.
        self.received_round = 0  # The number of the latest broadcast received from the primary.
        self.matched = 0  # The last index up to which this log is known to match the current primary's log.
        self.fetch_ms = 0  # The earliest time at which FetchEntries may be repeated.
        self.fetch_after = 0  # The last FetchEntries requested the entries after this index.
        # The later protocol version that this node should announce to the primary, or 0 if there is none.
        self.newer_protocol = 0
        self.announce_ms = 0  # When to announce `newer_protocol` to the primary again.

        # State that is used as a pre-candidate or candidate.
        self.votes: dict[int, bool] = {}
        self.votes_asked_ms = -FOREVER_MS

        # State that is used as the primary.
        self.peers: dict[int, PeerProgress] = {}
        self.round = 0  # The number of the latest broadcast.
        self.stamp_ms = 0  # The current log timestamp, which the primary sends to the replicas.
        self.next_heartbeat_ms = 0
        self.quorum_check_ms = 0
        self.term_start = 0  # The index of the empty entry at the start of this primary's term.
        self.published = 0  # The index of the last entry that was broadcast.
        self.has_broadcast = False  # Whether the next `Ready` should contain a broadcast.
        self.silent_peers: list[int] = []  # Nodes that answer no broadcasts, and so get heartbeats directly.
        self.members_changed = False  # True if the members have changed since `track_members` last updated `peers`.
        self.transferee = 0  # The node to which leadership is being transferred, or 0.
        self.transfer_ms = 0  # When the leadership transfer is abandoned.
        self.transfer_is_ready = False  # Whether the target of the leadership transfer has all log entries.
        self.reset_election_timer(now_ms)

    @property
    def members(self) -> Members:
        """Return the latest membership in the log, which applies even before it is committed (thesis 4.1)."""
        return self.member_history[-1][1]

    def members_at(self, index: int) -> Members:
        """Return the membership as of the log entry at `index`."""
        return next(
            (members for change_index, members in reversed(self.member_history) if change_index <= index),
            self.member_history[0][1],
        )

    @property
    def addresses(self) -> dict[int, Address]:
        """Return the addresses of all past and present members, from the latest membership change.

        The result is empty if that change has been deleted from the log. The state machine has the addresses then.
        """
        change = self._member_changes.get(self.member_history[-1][0])
        return {} if change is None else {node: Address(*address) for node, *address in change.addresses}

    @property
    def disks(self) -> dict[int, int]:
        """Return each member's disk id from the latest membership change, or {} if that log entry has been deleted."""
        change = self._member_changes.get(self.member_history[-1][0])
        return {} if change is None else dict(change.disks)

    @property
    def is_primary(self) -> bool:
        return self.role is Role.PRIMARY

    @property
    def is_alone(self) -> bool:
        """Return whether this node is the only voter, in which case its own write to disk commits an entry."""
        return self.member_history[-1][1].voters == (self.node,)

    def is_known(self, node: int) -> bool:
        """Return whether `node` is a member or the current primary.

        The primary is checked separately, because the log entry that added it may not have reached this node yet.
        """
        voters, learners = self.member_history[-1][1]
        return node in voters or node in learners or node == self.primary

    def has_primary(self, now_ms: int) -> bool:
        """Return whether this node is primary, or has received a heartbeat within the election timeout."""
        if self.role is Role.PRIMARY:
            return True
        return self.primary != 0 and self.last_received_ms + self.timing.election_ms > now_ms

    def send(self, to: int, message: RaftMessage) -> None:
        """Queue a message for one node. It is sent after this iteration's disk writes."""
        self.messages.append((to, message))

    def reset_election_timer(self, now_ms: int) -> None:
        """Restart the election timer, with a random time between one and two election timeouts.

        The randomness avoids split votes (thesis 3.4).
        """
        election_ms = self.timing.election_ms
        self.election_due_ms = now_ms + election_ms + self.random.randrange(election_ms)

    def apply_member_changes(self, entries: Sequence[Entry]) -> None:
        """Apply the membership changes among new log entries. They stay in effect unless they are truncated."""
        for entry in entries:
            if type(entry.command) is SetMembers:
                self._member_changes[entry.index] = entry.command
                self.member_history.append((entry.index, Members(entry.command.voters, entry.command.learners)))

    def truncate(self, index: int) -> None:
        """Remove the log entries from `index` onwards, and undo the membership changes among them."""
        self.log.truncate(index)
        while self.member_history[-1][0] >= index:
            self._member_changes.pop(self.member_history.pop()[0], None)

    def restart_members(self, index: int, members: Members) -> None:
        """Reset the membership history after a snapshot up to `index` has replaced the log."""
        self.member_history = [(index, members)]
        self._member_changes.clear()

    def become_replica(self, term: int, primary: int, now_ms: int) -> None:
        """Become a replica in `term`. `primary` is that term's primary, or 0 if it is not known yet."""
        if term != self.term:
            self.term = term
            self.vote = 0
            # What this node knew about the previous primary's log and broadcasts no longer applies.
            self.matched = self.received_round = 0
        if primary != self.primary:
            # Allow fetching from the new primary, and announcing the protocol to it, at once.
            self.fetch_ms = self.announce_ms = 0
        self.role = Role.REPLICA
        self.primary = primary
        self.transferee = 0
        self.reset_election_timer(now_ms)

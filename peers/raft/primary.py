"""The rules for the primary (leader), which appends, replicates and commits entries, and can transfer leadership.

`propose` appends a command to the log. At the end of the loop iteration, `broadcast_append` sends all new entries to
all nodes in one AppendEntries, which is a heartbeat if there are none. Each replica replies with the index up to which
it has the log on disk (`match`), and `advance_commit` commits the highest index that a majority of the voters has
reached. A replica that lacks entries requests them (`handle_fetch`), and gets a snapshot if they have been deleted.

Three rules are essential:

- The primary commits only entries of its own term by counting replicas (thesis 3.6.2, figure 3.7). An entry of an
  earlier term can be on a majority and still be replaced by the next primary. So a new primary immediately appends an
  empty entry, and committing it commits all earlier entries.
- The primary's own copy of an entry counts only once it is on disk (`RaftLog.stable`), as for every other node.
- A primary steps down if a majority has not replied for an election timeout. Otherwise clients would wait at an
  isolated node while the other nodes have elected a new primary.
"""

from ...common.flow import HANDLED_BYTES_PER_MS, LARGE_BYTES
from ...protocol.users.audit import Act
from ..commands import Command, Noop, SetMembers
from ..entry import Entry, HardState
from . import quorum
from .log import SafetyViolation
from .messages import AppendEntries, AppendEntriesResponse, FetchEntries, TimeoutNow
from .state import PeerProgress, RaftState, Role

SILENT_HEARTBEATS = 3  # After this many unanswered broadcast heartbeats, a node is also sent heartbeats directly.


def become_primary(raft: RaftState, now_ms: int) -> None:
    """Take over as primary for the term in which this node was elected."""
    raft.role = Role.PRIMARY
    raft.primary = raft.node
    raft.transferee = 0
    raft.peers = {}
    track_members(raft, now_ms)
    raft.round += 1
    raft.next_heartbeat_ms = now_ms + raft.timing.heartbeat_ms
    raft.quorum_check_ms = now_ms + raft.timing.election_ms
    raft.published = raft.log.last

    # Append an empty entry.
    # Committing it also commits all entries of earlier terms. The entry does not advance the log's clock: clients could
    # not renew leases while there was no primary, so that time must not count against them.
    # The zeros are the entry's timestamp, session and sequence number.
    raft.term_start = propose(raft, 0, 0, 0, Noop(raft.node), b"").index


def track_members(raft: RaftState, now_ms: int) -> None:
    """Track new members as if they had just replied, so that they do not look dead. Forget removed members."""
    raft.members_changed = False
    raft.peers = {node: peer for node, peer in raft.peers.items() if node in raft.members.everyone}
    for node in raft.members.everyone:
        if node != raft.node and node not in raft.peers:
            raft.peers[node] = PeerProgress(last_received_ms=now_ms)


def propose(
    raft: RaftState,
    stamp_ms: int,
    session: int,
    sequence: int,
    command: Command,
    payload: bytes = b"",
    request_crc: int = 0,
    act: Act | None = None,
    once: str = "",
    values: tuple[str, ...] = (),
) -> Entry:
    """Append a command to the log, and return the new entry. The next `Ready` broadcasts it.

    The arguments after `raft` become the fields of the `Entry`. A membership change takes effect at once.
    """
    assert raft.role is Role.PRIMARY, raft.role
    assert not raft.transferee, raft.transferee
    index = raft.log.last + 1
    entry = Entry(index, raft.term, stamp_ms, session, sequence, command, payload, request_crc, act, once, values)
    raft.log.append((entry,))
    if type(command) is SetMembers:
        raft.apply_member_changes((entry,))
        raft.members_changed = True
    raft.has_broadcast = True
    return entry


def withdraw(raft: RaftState, index: int) -> None:
    """Remove the last proposed entry before it is written or broadcast. Raises SafetyViolation for any other entry."""
    log = raft.log
    if index != log.last or index <= max(log.stable, log.commit, raft.published):
        raise SafetyViolation(f"entry {index} was about to be taken back, but it was written or broadcast")
    raft.truncate(index)


def tick(raft: RaftState, now_ms: int) -> None:
    """Run the primary's timers: abandon a slow leadership transfer, step down without a majority, send heartbeats."""
    if raft.transferee and now_ms >= raft.transfer_ms:
        raft.transferee = 0

    if now_ms >= raft.quorum_check_ms:
        raft.quorum_check_ms = now_ms + raft.timing.election_ms
        # Step down unless a majority has answered recently. Allow extra time for the uncommitted bytes, because a
        # replica is silent while it writes large entries.
        timeout_ms = raft.timing.election_ms + raft.log.bytes_after(raft.log.commit) // HANDLED_BYTES_PER_MS
        answering = [node for node, peer in raft.peers.items() if peer.last_received_ms + timeout_ms > now_ms]
        alive = {*answering, raft.node}
        alive_voter_count = sum(1 for voter in raft.members.voters if voter in alive)
        if alive_voter_count < quorum.size(raft.members.voters):
            raft.become_replica(raft.term, 0, now_ms)  # 0 means that there is no known primary.
            return

    if now_ms >= raft.next_heartbeat_ms:
        raft.next_heartbeat_ms = now_ms + raft.timing.heartbeat_ms
        raft.has_broadcast = True
        silent_since_ms = now_ms - SILENT_HEARTBEATS * raft.timing.heartbeat_ms
        raft.silent_peers = [node for node, peer in raft.peers.items() if peer.last_received_ms <= silent_since_ms]


# -- messages from replicas -------------------------------------------------------------------------------------------


def handle_response(raft: RaftState, response: AppendEntriesResponse, now_ms: int) -> None:
    """Record that a replica has the log up to `match` on disk, and commit what a majority has."""
    peer = raft.peers.get(response.sender)
    if raft.role is not Role.PRIMARY or peer is None:
        return
    peer.last_received_ms = now_ms
    peer.round = max(peer.round, response.round)

    if response.match > raft.log.last:
        raise SafetyViolation(f"node {response.sender} has entry {response.match} of our term, which we do not have")
    if response.match > peer.match:
        peer.match = response.match
        advance_commit(raft)
        try_transfer(raft)


def handle_fetch(raft: RaftState, fetch: FetchEntries, bytes_max: int, now_ms: int) -> None:
    """Send a replica about `bytes_max` bytes of the entries that it lacks, or a snapshot if they have been deleted."""
    if raft.role is not Role.PRIMARY:
        return
    if (peer := raft.peers.get(fetch.sender)) is not None:
        peer.last_received_ms = now_ms

    # Find the last index at which the replica's log might match this log.
    after = min(fetch.after, raft.log.last)
    term = fetch.after_term
    while after > raft.log.floor and (raft.log.term_at(after) or 0) > term:
        after -= 1  # Terms never decrease along a log, so the replica cannot have a later term at this index.
    # The entries that the replica needs have been deleted.
    if after < raft.log.floor or (raft.log.term_at(after) or 0) > term:
        raft.snapshot_targets.append(fetch.sender)
        return

    if peer is not None and after == peer.served_after and now_ms < peer.served_ms:
        return  # The replica has repeated its request while the reply is still under way.

    entries = tuple(raft.log.entries(after + 1, bytes_max)) if after < raft.log.last else ()
    # Remember a large reply and when it should have arrived, so that it is not sent twice.
    if peer is not None and (size := sum(len(entry.payload) for entry in entries)) >= LARGE_BYTES:
        peer.served_after = after
        peer.served_ms = now_ms + raft.timing.election_ms // 2 + size // HANDLED_BYTES_PER_MS
    raft.send(fetch.sender, _append_message(raft, after, entries, fetched=True))


def advance_commit(raft: RaftState) -> None:
    """Commit the highest index that a majority has on disk, if that entry is from the current term."""
    matches = {node: peer.match for node, peer in raft.peers.items()}
    index = quorum.find_majority_value(raft.members.voters, {**matches, raft.node: raft.log.stable})
    if index > raft.log.commit and raft.log.term_at(index) == raft.term:
        raft.log.commit = index


# -- transfer ---------------------------------------------------------------------------------------------------------


def try_transfer(raft: RaftState) -> None:
    """Record whether the target of a leadership transfer has the whole log, which it needs to win the election."""
    peer = raft.peers.get(raft.transferee)
    raft.transfer_is_ready = peer is not None and peer.match == raft.log.last


def hand_over(raft: RaftState) -> None:
    """Tell the target of a leadership transfer to start an election.

    This runs at the end of a loop iteration, because an earlier step may have abandoned the transfer and appended
    entries.
    """
    if raft.transfer_is_ready and raft.transferee:
        raft.send(raft.transferee, TimeoutNow(raft.term, raft.node))
    raft.transfer_is_ready = False


def step_down_removed(raft: RaftState, now_ms: int) -> None:
    """Step down after this node's removal is committed, and tell the voter with the longest log to campaign."""
    successor = max(raft.members.voters, key=lambda voter: raft.peers[voter].match)
    raft.send(successor, TimeoutNow(raft.term, raft.node))
    raft.become_replica(raft.term, 0, now_ms)


# -- broadcasts -------------------------------------------------------------------------------------------------------


def broadcast_append(raft: RaftState) -> None:
    """Send all new entries to all nodes. Without new entries, the message is a heartbeat."""
    raft.has_broadcast = False
    if raft.role is not Role.PRIMARY:  # This node lost leadership after it proposed an entry.
        return
    if not raft.peers:
        raft.published = raft.log.last  # There is nobody to broadcast to. A node that joins later fetches the entries.
        return

    raft.round += 1
    entries: tuple[Entry, ...] = ()
    # `published` is the last index that was broadcast, so the later entries are at the end of `unwritten`.
    if raft.published < raft.log.last:
        entries = tuple(raft.log.unwritten[-(raft.log.last - raft.published) :])
    append = _append_message(raft, raft.published, entries, fetched=False)
    raft.published = raft.log.last

    if raft.is_alone or HardState(raft.term, raft.vote) != raft.hard:
        # The message contains a commit index or term that is not on disk yet, so it must wait for the write. Otherwise
        # this node could forget it in a crash and then decide differently.
        raft.messages += [(node, append) for node in raft.peers]
    else:
        raft.broadcasts.append(append)
        if raft.silent_peers:  # A node that has not subscribed yet receives no broadcasts.
            heartbeat = _append_message(raft, raft.published, (), fetched=False)
            raft.messages += [(node, heartbeat) for node in raft.silent_peers]
    raft.silent_peers = []


def _append_message(raft: RaftState, prev_index: int, entries: tuple[Entry, ...], fetched: bool) -> AppendEntries:
    prev_term = raft.log.term_at(prev_index)
    assert prev_term is not None, prev_index
    return AppendEntries(
        raft.term, raft.node, prev_index, prev_term, entries, raft.log.commit, raft.round, raft.log.last, fetched,
        raft.stamp_ms,
    )  # fmt: skip

"""The rules for a replica (follower), which appends the primary's entries to its log and fetches missing entries.

`handle_append` checks an AppendEntries as in the thesis (3.5): the entry before the new entries (`prev_index`,
`prev_term`) must be in the replica's log. If it is, the logs are equal up to that point (Log Matching Property), and
the new entries may be appended. An existing entry with the same index but another term is a conflict, so it and all
later entries are truncated.

The primary broadcasts each entry once and keeps no `nextIndex`, so the replica has to fill gaps itself. If the
preceding entry is missing, it sends FetchEntries with the index after which it needs entries. The reply is an
AppendEntries with `fetched` set. If that does not match either, the replica asks again from a lower index.

Two rules are essential. The response with `match` must be sent only after the entries are on disk, because the primary
counts it towards the majority. And the primary's commit index applies only up to `matched`, where the logs are known to
be equal. After that point, this log may still hold uncommitted entries from an earlier primary.
"""

from collections.abc import Sequence

from ...common.flow import HANDLED_BYTES_PER_MS
from ..entry import Entry
from .log import SafetyViolation
from .messages import AppendEntries, AppendEntriesResponse, FetchEntries, NodeProtocol
from .state import RaftState, Role

SNAPSHOT_RETRY_MS = 60_000  # The interval between snapshot requests from a node whose disk is full.


def handle_append(raft: RaftState, append: AppendEntries, now_ms: int) -> None:
    """Handle entries or a heartbeat from the primary of the current term.

    If the entries continue this node's log, append them, advance the commit index and respond. Otherwise, request the
    missing entries.
    """
    if raft.role is Role.PRIMARY:
        raise SafetyViolation(f"nodes {raft.node} and {append.sender} are both primary of term {raft.term}")

    # The primary numbers its broadcasts (`round`). A new broadcast, or a current reply to a fetch, shows that the
    # primary is alive, so restart the election timer.
    if append.round > raft.received_round or (append.fetched and append.round == raft.received_round):
        if raft.role is not Role.REPLICA or raft.primary != append.sender:
            raft.become_replica(raft.term, append.sender, now_ms)
        raft.last_received_ms = now_ms
        raft.received_round = append.round
        raft.reset_election_timer(now_ms)
        if append.entries and not append.fetched:  # The primary is silent while it writes these entries itself.
            raft.election_due_ms += sum([len(entry.payload) for entry in append.entries]) // HANDLED_BYTES_PER_MS
    elif raft.role is not Role.REPLICA or raft.primary != append.sender:
        return  # A delayed or duplicate message does not prove that its sender is still primary.

    log = raft.log
    entries = append.entries
    prev_index = append.prev_index
    prev_term = append.prev_term
    # A node whose disk is nearly full takes no entries, and treats the message as a heartbeat.
    if not raft.has_room:
        entries = ()

    # Committed entries are the same on all nodes, so drop them from the message, and compare only later entries.
    if prev_index < log.commit:
        skipped = log.commit - prev_index
        entries = entries[skipped:]
        prev_index = min(log.commit, prev_index + len(append.entries))
        prev_term = log.term_at(prev_index) or 0
        # The whole message lies before the commit index, so there is nothing to append.
        if prev_index < log.commit:
            _respond(raft, append, log.commit)
            return

    # If this log lacks the entry that precedes the new ones, there is a gap or a conflict.
    if log.term_at(prev_index) != prev_term:
        _fetch_missing(raft, append, prev_index, now_ms)
        return

    _append_new(raft, entries)
    raft.matched = max(raft.matched, prev_index + len(entries))
    # Commit only up to `matched`. Later entries in this log may come from an earlier primary, and the current primary's
    # commit index does not apply to them.
    _commit_to(raft, min(append.commit, raft.matched))
    _respond(raft, append, raft.matched)

    if append.fetched and raft.matched > raft.fetch_after:  # A duplicate reply must not start another fetch.
        # The fetch has succeeded. Allow the next one at once, and continue if the primary has more entries.
        raft.fetch_ms = 0
        if raft.matched < append.last:
            _request_entries(raft, append.sender, raft.matched, now_ms)


def on_data_arriving(raft: RaftState, is_fetched: bool, now_ms: int) -> None:
    """Handle the news that data from the primary is arriving, behind which its heartbeats may be waiting.

    This node starts no election, and tells the primary that it is alive, without confirming anything new. It still
    grants votes, because the data may be the backlog of a primary that hangs. `is_fetched` is true if the data is the
    reply to a fetch, which then is not repeated yet.
    """
    if is_fetched:
        raft.fetch_ms = max(raft.fetch_ms, now_ms + raft.timing.election_ms // 2)
    if now_ms - raft.last_received_ms > raft.timing.heartbeat_ms:
        # Restart the election timer, whose duration is random, but never move the election earlier.
        due_ms = raft.election_due_ms
        raft.reset_election_timer(now_ms)
        raft.election_due_ms = max(due_ms, raft.election_due_ms)
    raft.send(raft.primary, AppendEntriesResponse(raft.term, raft.node, raft.matched, raft.received_round))


def announce_protocol(raft: RaftState, now_ms: int) -> None:
    """Tell the primary, periodically, if this node supports a later protocol version than the nodes are using."""
    if raft.newer_protocol and raft.role is Role.REPLICA and raft.primary and now_ms >= raft.announce_ms:
        raft.announce_ms = now_ms + raft.timing.election_ms
        raft.send(raft.primary, NodeProtocol(raft.term, raft.node, raft.newer_protocol))


def _append_new(raft: RaftState, entries: Sequence[Entry]) -> None:
    """Append the entries that the log does not have yet, after removing any conflicting entries."""
    for position, entry in enumerate(entries):
        existing_term = raft.log.term_at(entry.index)
        if existing_term == entry.term:
            continue
        # Truncate only on a conflict, because a delayed message with fewer entries must not delete acknowledged
        # entries.
        if existing_term is not None:
            raft.truncate(entry.index)
        raft.log.append(entries[position:])
        raft.apply_member_changes(entries[position:])
        return


def _respond(raft: RaftState, append: AppendEntries, match: int) -> None:
    raft.send(append.sender, AppendEntriesResponse(raft.term, raft.node, match, append.round))


def _fetch_missing(raft: RaftState, append: AppendEntries, prev_index: int, now_ms: int) -> None:
    """Request the log entries that this replica lacks, or a snapshot if its disk is full.

    The request is repeated only if it timed out, or if its reply still did not match the log.
    """
    log = raft.log
    if not raft.has_room:
        _respond(raft, append, raft.matched)  # Let the primary know that this node is alive.
        _request_snapshot(raft, append.sender, now_ms)
        return

    # Find the last index at which this log might match the primary's.
    after = min(log.last, prev_index)
    while after > log.commit and (log.term_at(after) or 0) > append.prev_term:
        after -= 1  # Terms never decrease along a log, so the primary cannot have a later term at this index.
    # Wait for the previous request until `fetch_ms`, unless its reply shows that earlier entries are needed.
    if now_ms < raft.fetch_ms and not (append.fetched and after < raft.fetch_after):
        return
    _request_entries(raft, append.sender, after, now_ms)


def _request_snapshot(raft: RaftState, primary: int, now_ms: int) -> None:
    """Request a snapshot because the disk is full. A snapshot replaces the log and may be much smaller."""
    if now_ms >= raft.fetch_ms:
        raft.fetch_ms = now_ms + SNAPSHOT_RETRY_MS
        # Ask for the log from its very start. The primary has deleted those entries, so it replies with a snapshot.
        raft.send(primary, FetchEntries(raft.term, raft.node, 0, 0))


def _request_entries(raft: RaftState, primary: int, after: int, now_ms: int) -> None:
    heartbeat_ms = raft.timing.heartbeat_ms
    raft.fetch_after = after
    raft.fetch_ms = now_ms + heartbeat_ms + raft.random.randrange(heartbeat_ms + 1)
    raft.send(primary, FetchEntries(raft.term, raft.node, after, raft.log.term_at(after) or 0))


def _commit_to(raft: RaftState, index: int) -> None:
    if index > raft.log.commit:
        raft.log.commit = index

"""Logs what an operator has to know about the cluster: the primary, the members, and nodes that are unreachable.

Each change is logged once. While no client can be served, a warning is repeated every minute.
"""

import logging
from collections.abc import Collection, Mapping
from typing import Final

from ...peers.raft.state import RaftState, Role
from ...peers.transport.transport import PeerAddress

LOG_INTERVAL_MS: Final = 60_000  # The interval between repeated warnings.
# Warn after this many election timeouts without a primary, which is longer than a normal election takes.
GRACE_ELECTIONS: Final = 3

logger = logging.getLogger("penstock.cluster")


class ClusterLog:
    """Logs cluster changes by comparing the Raft state and the connections with what was last logged."""

    def __init__(
        self, raft: RaftState, addresses: Mapping[int, PeerAddress], refusals: Mapping[int, str], now_ms: int
    ) -> None:
        """Start watching `raft`.

        `addresses` maps each other node to its address, and `refusals` maps nodes to the reason why they cannot be
        connected. The caller keeps both mappings up to date.
        """
        self._raft = raft
        self._refusals = refusals
        self._addresses = addresses
        # The primary that was last logged, or 0 if there is none, and its term.
        self._primary = 0
        self._term = 0
        self._lost_ms = now_ms  # The time at which the last primary was lost.
        # The time of the next warning if there is still no primary.
        self._warn_ms = now_ms + GRACE_ELECTIONS * raft.timing.election_ms
        self._reachable: dict[int, bool] = {}  # Whether each other node was reachable when it was last logged.
        self._checked_ms = now_ms  # The time of the last call of `log_changes`.
        self._pause = (0, -LOG_INTERVAL_MS)  # The (duration, end time) of this process's most recent stall.
        self._disconnected_ms: dict[int, int] = {}  # The time at which the connection to each node was lost.
        self._members = raft.members  # The members that were last logged.
        # Whether this node is still joining. It counts itself as a non-voting member until it has the log, which may
        # not list it yet.
        self._is_joining = raft.member_history[-1][0] == 0 and raft.node in raft.members.learners
        if raft.node not in raft.members.everyone:
            self._log_not_added()

    def log_changes(self, now_ms: int, connected: Collection[int], awaited: Collection[int]) -> None:
        """Log the cluster changes since the last call.

        `awaited` lists the nodes that a new cluster is still waiting for.
        """
        raft = self._raft
        # Detect that this process was stalled. Normally a replica sleeps for less than two election timeouts, and a
        # primary wakes up for every heartbeat.
        if now_ms - self._checked_ms > (1 if self._primary == raft.node else 2) * raft.timing.election_ms:
            self._pause = (now_ms - self._checked_ms, now_ms)
        self._checked_ms = now_ms

        # Log new members only once the change is committed. `member_history` has (log index, members) pairs.
        if raft.members != self._members and raft.member_history[-1][0] <= raft.log.commit:
            self._log_members()

        for node in raft.members.everyone:
            if node in connected:
                self._disconnected_ms.pop(node, None)
            # Log each other node whose reachability differs from what was last logged, or has never been logged.
            if node != raft.node and (node in connected) is not self._reachable.get(node):
                self._log_reachability(node, node in connected, now_ms)

        # A node that is running for election no longer trusts the old primary, even if `raft.primary` still names it.
        primary = raft.primary if raft.role in (Role.REPLICA, Role.PRIMARY) else 0
        if (primary, raft.term) != (self._primary, self._term) and primary:
            self._log_primary(primary, now_ms)
        elif not primary:
            if self._primary:
                self._log_lost(now_ms)
            if now_ms >= self._warn_ms:
                self._warn_no_primary(now_ms, connected, awaited)

    def _log_primary(self, primary: int, now_ms: int) -> None:
        gap = f", after {(now_ms - self._lost_ms) / 1000:.3g} s without a primary" if not self._primary else ""
        self_suffix = " (this node)" if primary == self._raft.node else ""
        self._primary = primary
        self._term = self._raft.term
        logger.info("node %d%s is primary of term %d%s", primary, self_suffix, self._term, gap)

    def _log_lost(self, now_ms: int) -> None:
        """Record and log that the cluster has lost its primary. Mention a recent stall of this process as the cause."""
        old_primary = self._primary
        self._primary = 0
        self._lost_ms = now_ms
        self._warn_ms = now_ms + GRACE_ELECTIONS * self._raft.timing.election_ms

        pause_ms, end_ms = self._pause
        reason = (
            f"; this node did nothing for {pause_ms / 1000:.3g} s: it or its machine was paused, or its disk is slow"
            if now_ms - end_ms <= self._raft.timing.election_ms
            else ""
        )
        logger.info(
            "node %d is no longer primary: an election starts, and clients wait until it finishes%s",
            old_primary,
            reason,
        )

    def _warn_no_primary(self, now_ms: int, connected: Collection[int], awaited: Collection[int]) -> None:
        """Log why there is still no primary, and schedule the next warning.

        `awaited` lists the nodes that a new cluster is still waiting for.
        """
        self._warn_ms = now_ms + LOG_INTERVAL_MS
        raft = self._raft
        waited_s = (now_ms - self._lost_ms) // 1000

        if awaited:
            logger.warning(
                "the new cluster has waited %d s for node %s, and serves no client until then: start all nodes, and "
                "give all of them the same list of [[cluster.peer]]",
                waited_s, _format_nodes(awaited),
            )  # fmt: skip
        elif raft.node not in raft.members.everyone:
            self._log_not_added()
        else:
            missing = [node for node in raft.members.voters if node != raft.node and node not in connected]
            voters = _format_nodes(raft.members.voters)
            refusals = "; ".join(f"node {node}: {self._refusals[node]}" for node in missing if node in self._refusals)
            if missing:
                reason = f"this node cannot reach {_format_nodes(missing)} of the voters {voters}: " + (
                    refusals or "start them, or repair the network"
                )
            else:
                reason = f"all voters {voters} are connected: see their logs"
            logger.warning("no primary for %d s, so no client is served; %s", waited_s, reason)

    def _log_reachability(self, node: int, is_reachable: bool, now_ms: int) -> None:
        """Log that a node is connected, or that it has been unreachable for longer than a grace period."""
        # Allow a grace period. A node that has just started or joined is still connecting. And if this process was
        # frozen, the other nodes have closed their connections but will reconnect in a moment.
        # A node that has never been logged gets a longer grace period. The period starts with the first call that finds
        # the node unreachable, whose time `setdefault` records.
        grace_ms = self._raft.timing.election_ms * (1 if node in self._reachable else GRACE_ELECTIONS)
        if not is_reachable and now_ms < self._disconnected_ms.setdefault(node, now_ms) + grace_ms:
            return

        self._reachable[node] = is_reachable
        if is_reachable:
            logger.info("node %d is connected", node)
        else:
            location = f" at {self._addresses[node].listen}" if node in self._addresses else ""
            reason = self._refusals.get(node, "see whether it runs, and whether this address and the network are right")
            logger.warning("node %d is unreachable%s: %s", node, location, reason)

    def _log_members(self) -> None:
        """Log the new list of members, and warn if this node has been removed. Forget the nodes that have left."""
        raft = self._raft
        old_members = self._members
        self._members = members = raft.members
        self._reachable = {
            node: is_reachable for node, is_reachable in self._reachable.items() if node in members.everyone
        }
        learners = f", learners {_format_nodes(members.learners)}" if members.learners else ""
        logger.info("the members are now: voters %s%s", _format_nodes(members.voters), learners)

        # A joining node also receives the lists of members from before it was added.
        if raft.node in old_members.everyone and raft.node not in members.everyone and not self._is_joining:
            logger.warning("node %d was removed from the cluster: stop it, and never use its id again", raft.node)
        self._is_joining = self._is_joining and raft.node not in members.everyone

    def _log_not_added(self) -> None:
        logger.info(
            "node %d is not a member of the cluster: run `penstock cluster add %d` if it is new, or stop it if it was "
            "removed", self._raft.node, self._raft.node,
        )  # fmt: skip


def _format_nodes(nodes: Collection[int]) -> str:
    return ", ".join(map(str, sorted(nodes)))

"""Computes how much can still be published, given the free disk space of all voting nodes.

The primary checks before each publish.

A replica with a full disk cannot copy more entries, and losing one more node would then stop the cluster. So the
primary refuses messages as soon as any reachable voter has no space for them. That way the operator finds out while all
copies are still complete, and consumers can free space.

But a minority with full disks must not block the cluster forever. If no message of a given size has fit for
FULL_TIMEOUT_MS, the full voters are ignored, as long as the other voters form a majority. The ignored voters stop
accepting entries when their disks are almost full (`RaftState.has_room`), and catch up when they have space again. If
the primary itself is full, it hands its role to a voter with space (`successor`), which then waits for FULL_TIMEOUT_MS
again.
"""

from collections.abc import Mapping
from typing import NamedTuple

from ...peers.raft import quorum
from ...peers.raft.state import RaftState

# How long a node with a full disk may block publishing before the other nodes continue without it. A full primary
# blocks clients for twice this time, and the documented limit is one minute.
FULL_TIMEOUT_MS = 30_000


class NodeRoom(NamedTuple):
    """A node and the number of bytes that can still be published to its disk."""

    room_bytes: int
    node: int


class _Shortage(NamedTuple):
    """Records since when a node has had no space for messages of a given size."""

    since_ms: int
    size: int


class ClusterRoom:
    """Tracks the free disk space of the voters.

    `reported` maps each connected node to the free bytes it last reported.
    """

    def __init__(self, raft: RaftState) -> None:
        self._raft = raft
        self.reported: Mapping[int, int] = {}
        # The voting nodes whose disks have been full for so long that publishing continues without them.
        self.passed_over: set[int] = set()
        self.successor = 0  # The node that should take over because this primary's disk is full, or 0 for none.
        self._shortages: dict[int, _Shortage] = {}

    def find_fullest(self, size: int, local_bytes: int, now_ms: int) -> NodeRoom:
        """Return the voting node with the least free disk space, ignoring nodes that have been full for too long.

        `size` is the number of bytes about to be published, and `local_bytes` is the free space of this node. This
        method also updates `passed_over` and `successor`.
        """
        this_node = self._raft.node
        voters = self._raft.members.voters
        free_by_node = {
            node: self._estimate_free_bytes(node) for node in voters if node in self.reported and node != this_node
        } | {this_node: local_bytes}
        self._update_shortages(free_by_node, size, now_ms)

        timed_out = {
            node for node, shortage in self._shortages.items() if now_ms - shortage.since_ms >= FULL_TIMEOUT_MS
        }
        with_room = {node: free_bytes for node, free_bytes in free_by_node.items() if node not in timed_out}
        self.successor = 0
        self.passed_over = set()
        # If the other voters form a majority, continue without the full nodes. A full primary hands over its role
        # instead.
        if timed_out and len(with_room) >= quorum.size(voters):
            if this_node in timed_out:
                self.successor = max(with_room, key=lambda node: (with_room[node], node))
            else:
                free_by_node = with_room
                self.passed_over = timed_out
        return min(NodeRoom(free_bytes, node) for node, free_bytes in free_by_node.items())

    def _estimate_free_bytes(self, node: int) -> int:
        """Return a node's reported free disk space, minus the size of the log entries that it has yet to copy."""
        peer = self._raft.peers.get(node)
        lag_bytes = self._raft.log.bytes_after(peer.match) if peer is not None and peer.match else 0
        return max(0, self.reported[node] - lag_bytes)

    def _update_shortages(self, free_by_node: Mapping[int, int], size: int, now_ms: int) -> None:
        for node, shortage in list(self._shortages.items()):
            if node not in free_by_node or free_by_node[node] >= size >= shortage.size:
                del self._shortages[node]

        for node, free_bytes in free_by_node.items():
            if free_bytes < size:
                shortage = self._shortages.get(node, _Shortage(now_ms, size))
                self._shortages[node] = _Shortage(shortage.since_ms, min(shortage.size, size))

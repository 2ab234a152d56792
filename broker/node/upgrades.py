"""Decides which protocol a replicated broker uses, and refuses changes while that protocol is too old.

See docs/internals/decisions/0039-upgrades.md.
"""

from typing import Final

from ...common.errors import NoQuorum
from ...peers.raft.core import Raft
from ...protocol.version import OLDEST_PROTOCOL, PROTOCOL, PROTOCOLS
from ..state.state import State

# The changes that work with every protocol, so that an operator can hand over the primary role and remove a dead node.
UPGRADE_OPERATIONS: Final = ("bye", "cluster_add", "cluster_remove", "cluster_transfer", "snapshot", "crash")


def choose_protocol(raft: Raft, state: State) -> int:
    """Return the latest protocol to which the primary may switch."""
    protocol = raft.common_protocol(PROTOCOL)
    if protocol >= OLDEST_PROTOCOL or state.queues or state.tables:
        return protocol

    # A new broker must survive losing a node that has not announced its protocol yet. It has no data to go back to.
    ready_voters = set(raft.members.voters).difference(_find_old_nodes(raft))
    return OLDEST_PROTOCOL if 2 * len(ready_voters) > len(raft.members.voters) else protocol


def make_waiting_error(raft: Raft) -> NoQuorum:
    """Return the refusal of a change that arrives before all nodes support OLDEST_PROTOCOL. Clients repeat it."""
    nodes = " and ".join(f"node {node}" for node in _find_old_nodes(raft)) or "every node"
    release = PROTOCOLS[OLDEST_PROTOCOL].release
    return NoQuorum(
        f"the broker accepts no changes until it has heard from {nodes} with Penstock {release} or later",
        "upgrade and start each such node, or remove it with `penstock cluster remove`",
    )


def _find_old_nodes(raft: Raft) -> list[int]:
    """Return the nodes that have not announced OLDEST_PROTOCOL or a later protocol, which includes silent nodes."""
    return sorted(node for node, peer in raft.peers.items() if peer.protocol < OLDEST_PROTOCOL)

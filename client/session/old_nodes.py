"""Recognizes a node before 0.10.0, which this client uses only for the requests that an upgrade needs.

The reply to `hello` names the node's release from 0.11.0 on. Releases 0.7.0 to 0.10.0 send the same reply, so the
client tells them apart with the request PROBE, which only 0.10.0 knows.
"""

from collections.abc import Mapping
from typing import Any, Final

from ...common.errors import InvalidArgument, NoQuorum, PenstockError
from ...protocol.version import OLDEST_PROTOCOL, PROTOCOLS, VERSION

PROBE: Final = "pool_restart"  # Without arguments, it changes nothing.
UPGRADE_REQUESTS: Final = frozenset(
    {"ping", "bye", "status", "snapshot", "cluster", "cluster_add", "cluster_remove", "cluster_transfer"}
)


def judge_hello(reply: Mapping[str, Any], is_read_only: bool) -> bool | None:
    """Return whether the node with this reply to `hello` is too old, or None if only PROBE can tell."""
    if "release" in reply:  # This node itself refuses changes while other nodes are too old.
        return False
    if reply.get("revision", 0) < PROTOCOLS[OLDEST_PROTOCOL].revision:
        return True
    # A read-only connection cannot send PROBE. A read that the node does not know is refused, and does no harm.
    return False if is_read_only else None


def judge_probe(reply: Mapping[str, Any]) -> bool:
    """Return whether the node with this refusal of PROBE is too old."""
    return str(reply.get("message")).startswith("unknown op")


def make_old_node_error(is_replicated: bool) -> PenstockError:
    """Return the error for a request that a node is too old for. A replicated broker may soon have a newer primary."""
    error_class = NoQuorum if is_replicated else InvalidArgument
    return error_class(
        f"the broker has a node of Penstock 0.9.0 or earlier, and a client of {VERSION} needs 0.10.0 or later",
        "upgrade and start all nodes of the broker first; `penstock node list` shows their versions",
    )

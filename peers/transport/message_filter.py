"""Decides which frames from other nodes are accepted as messages. Other frames are dropped and counted.

Raft trusts its messages. A vote under a false node id, or an acknowledgement from a process that has since died, could
elect two primaries or lose entries. So a message is accepted only if it is intact, belongs to this replicated broker,
and comes from the node that owns the connection. That node must also still have its known disk, with everything that it
has written there (see node_identity.py). Each reason for dropping frames is logged once.
"""

import logging
from collections import Counter

from ..raft.messages import AppendEntries
from .codec import AnyMessage, BadFrames, ForeignFrames, Header, decode_message, join_frames, read_header
from .entry_cache import EntryCache
from .node_identity import NodeIdentities

# The maximum number of distinct reasons for dropped messages to log. No misconfiguration produces more.
REASONS_MAX = 100

logger = logging.getLogger("penstock.transport")


class MessageFilter:
    """Validates the messages that arrive at one node."""

    def __init__(self, cluster: str, identities: NodeIdentities, entry_cache: EntryCache) -> None:
        """Create the filter. Received entries are put in `entry_cache`, so they need not be re-encoded for the disk."""
        # Counts dropped messages by reason. "foreign": from an unexpected broker, version or node. "outdated": from an
        # earlier process of the node, or an older copy of its disk. "replaced": the node has a different disk.
        # "corrupt": damaged in transit.
        self.dropped: Counter[str] = Counter()
        self._cluster = cluster
        self._identities = identities
        self._entry_cache = entry_cache
        self._logged: set[str] = set()

    def sender(self, route: bytes, key_owner: int | None) -> int:
        """Return the node that owns a connection to the ROUTER socket, or 0 if its messages must be ignored.

        `route` is the connection's routing id, which must be the node id. `key_owner` is the node whose key it uses, or
        None if keys are not in use.
        """
        node = int(route) if route.isdigit() else 0  # No node has the id 0.
        if node == self._identities.node:
            self._log(f"another node also has the node.id {node}", "give each node a unique id")
        elif key_owner not in (None, node):
            self._log(
                f"a node with the key of node {key_owner} claims to be node {node}",
                "if it is new, run `penstock cluster add`; otherwise compare the public keys in all configurations",
            )
        # Accept only the exact spelling of the id, without leading zeros.
        elif route == b"%d" % node:
            return node
        self.dropped["foreign"] += 1
        return 0

    def accept(self, frames: list[bytes], sender: int, is_proven: bool) -> AnyMessage | None:
        """Decode frames that arrived on a connection from `sender`. Return the message, or None if it is dropped.

        `is_proven` is true if the connection is known to belong to `sender`. Only then is the sender's disk id
        remembered. Received log entries are added to the entry cache.
        """
        try:
            frames = join_frames(frames)
            header = read_header(frames)
            reason = self._reason_to_drop(header, sender, is_proven)
            if reason:
                self.dropped[reason] += 1
                return None
            message, raws = decode_message(header, frames)
        except ForeignFrames:
            self._log(
                f"{_describe_sender(sender, is_proven)} runs a version that this node does not understand",
                "stop all nodes, install the same version on them, and start them again with their data",
            )
            self.dropped["foreign"] += 1
            return None
        except BadFrames:
            self.dropped["corrupt"] += 1
            return None

        if is_proven:  # A forged count of disk writes would make all of the real node's later messages look outdated.
            self._identities.record_report(sender, header.disk)
        if type(message) is AppendEntries:
            for entry, raw in zip(message.entries, raws, strict=True):
                self._entry_cache.keep(entry, raw)
        return message

    def _reason_to_drop(self, header: Header, sender: int, is_proven: bool) -> str:
        """Return the reason for dropping a message ("foreign", "replaced" or "outdated"), or "" to accept it.

        Problems that an operator must fix are also logged.
        """
        if header.cluster != self._cluster:
            self._log(
                f"{_describe_sender(sender, is_proven)} belongs to cluster {header.cluster!r:.80}, not to "
                f"{self._cluster!r}",
                "correct cluster.name or the address of the node",
            )
            return "foreign"
        if header.sender != sender:
            if is_proven:
                self._log(
                    f"node {header.sender} answers at the address of node {sender}", "correct the addresses of peers"
                )
            return "foreign"
        reason = self._identities.reason_to_ignore(sender, header.disk, is_proven)
        if reason == "replaced":
            self._log(
                f"node {sender} has a different data directory than before, so it may have forgotten votes",
                "start it with its old data directory, or remove it and add it again under a new id",
            )
        return reason

    def _log(self, problem: str, remedy: str) -> None:
        if problem not in self._logged and len(self._logged) < REASONS_MAX:
            self._logged.add(problem)
            logger.warning("%s: its messages are ignored; %s", problem, remedy)


def _describe_sender(node: int, is_proven: bool) -> str:
    """Describe a sender for the log. Without keys, any process can claim a node id, so do not blame the real node."""
    return f"node {node}" if is_proven else f"a process that calls itself node {node}"

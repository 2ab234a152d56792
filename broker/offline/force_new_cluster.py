"""Disaster recovery: turns a node into a single-node cluster after the majority of its cluster is permanently lost.

This deliberately breaks the cluster's guarantees. Entries that the lost majority committed without this node are lost,
and uncommitted entries on this node become committed. It works by appending one log entry, in a new term, that makes
this node the only voter. The next start treats that entry like any other membership change.
"""

import time
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from ...common.errors import InvalidArgument
from ...peers.commands import SetMembers
from ...peers.entry import CorruptEntry, Entry, HardState
from ...peers.raft.messages import Members
from ...protocol.access import NODE
from ...protocol.users.audit import FORCE_NEW, Act
from ..config import Config
from ..node.checkpoint import Writes, unpack_consensus
from ..storage.data_folder import StartError, check_data
from ..storage.recovery import first_members
from ..storage.rows import CorruptRow, SavedState
from ..storage.store import Store

# The addresses of nodes, each as a tuple of the node id followed by the fields of its `Address`.
Addresses = tuple[tuple[Any, ...], ...]


class Forced(NamedTuple):
    """The result of `force_new`, which made `node` the only voting node by appending log entry `entry` in `term`.

    `members` are the nodes that could vote before.
    """

    node: int
    term: int
    entry: int
    members: tuple[int, ...]


def force_new(config: Config, only_if_alone: bool = False) -> Forced:
    """Turn the stopped node described by `config` into a single-node cluster, with its address from `config`.

    Raises StartError if the node is running, or if its data is missing or damaged. Raises InvalidArgument if the node
    is not a member, or if it has other members and `only_if_alone` is true.
    """
    directory = Path(config.node.data)
    check_data(directory)
    store = Store(directory, config.storage.map_size_bytes, config.storage.durability)
    try:
        return _rewrite(store, config, only_if_alone)
    except (CorruptEntry, CorruptRow) as error:
        raise StartError(f"{directory}: {error}", "use the directory of another node; nothing was changed") from error
    finally:
        store.close()


def _rewrite(store: Store, config: Config, only_if_alone: bool) -> Forced:
    """Append a log entry, in a new term, that makes this node the only voter.

    Raises InvalidArgument if the node is not a member, or if it has other members and `only_if_alone` is true.
    """
    saved = store.read_saved_state()
    log_end = LogEnd(config, saved)
    for entry in store.replay():
        log_end.add(entry)

    node_id = config.node.id
    if node_id not in log_end.members.everyone:
        nodes = ", ".join(map(str, log_end.members.everyone))
        raise InvalidArgument(
            f"node.id is {node_id}, but the members in {store.directory} are {nodes}",
            "give the configuration of the node that this directory belongs to with --config",
        )
    if only_if_alone and len(log_end.members.everyone) > 1:
        raise InvalidArgument(f"node {node_id} is not the only node of its cluster")

    term = log_end.term + 1
    timestamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    remark = f"force-new at {timestamp}; the voters before were {log_end.members.voters}"
    addresses = {node: (node, *address) for node, *address in log_end.addresses}
    # This node's address may have changed, if its data was restored on another machine.
    addresses |= {peer.id: (peer.id, *peer.address) for peer in config.cluster.peers if peer.id == node_id}

    # The fields are the voters (only this node), the learners (none), the addresses and the disk identities.
    change = SetMembers((node_id,), (), tuple(addresses.values()), ((node_id, saved.disk),))
    # `act` is the audit record. The entry belongs to no session, so its session id and sequence number are 0.
    act = Act(None, NODE, "", None, FORCE_NEW, {"node": node_id, "voters": [*log_end.members.voters]})
    entry = Entry(log_end.index + 1, term, log_end.stamp_ms, 0, 0, change, remark.encode(), act=act)

    # Write the entry and this node's vote for itself, without truncating the log or writing a checkpoint.
    store.commit(Writes(None, [entry], HardState(term, node_id), None))
    store.flush()
    return Forced(node_id, term, entry.index, log_end.members.voters)


class LogEnd:
    """The end of the log: its last index, term and timestamp, and the latest members, whether committed or not."""

    def __init__(self, config: Config, saved: SavedState) -> None:
        """Start from the last checkpoint, or from the configuration if there is none. Then `add` the later entries."""
        peers = config.cluster.peers
        self.index = self.stamp_ms = 0
        self.term = saved.hard.term
        self.members = first_members([peer.id for peer in peers], config.node.id, is_joining=False)
        self.addresses: Addresses = tuple((peer.id, *peer.address) for peer in peers)

        if saved.consensus is not None and saved.meta is not None:
            consensus = unpack_consensus(saved.consensus)
            meta = msgpack.unpackb(saved.meta, use_list=False)
            self.index = consensus.floor
            self.stamp_ms = meta["stamp_ms"]
            # `history` has (log index, members) pairs, with the latest last.
            self.members = consensus.history[-1][1]
            self.addresses = tuple((node, *address) for node, address in meta["addresses"]) or self.addresses

    def add(self, entry: Entry) -> None:
        """Update the last index, term, timestamp and members from the next log entry."""
        self.index, self.term = entry.index, max(self.term, entry.term)
        self.stamp_ms = max(self.stamp_ms, entry.stamp_ms)
        if isinstance(entry.command, SetMembers):
            self.members = Members(entry.command.voters, entry.command.learners)
            self.addresses = entry.command.addresses or self.addresses

"""Startup of a node: loading its data and opening the connections to the other nodes."""

import contextlib
import logging
import os
import secrets
import socket
from random import SystemRandom

import zmq

from ...common.sockets.machine import network_id
from ...peers.entry import CorruptEntry, HardState
from ...peers.raft.core import Timing
from ...peers.transport.entry_cache import EntryCache
from ...peers.transport.messages import DiskReport
from ...peers.transport.node_identity import NodeIdentities
from ...peers.transport.transport import PeerAddress, PeerTransport
from ...protocol.version import VERSION
from ..config import Config
from ..node.node import Node
from ..node.turn_context import Counters, Surroundings
from ..storage.data_folder import StartError, give_up_damage_hint, rejoin_hint
from ..storage.recovery import Start, first_members, recover
from ..storage.rows import CorruptRow, SavedState
from ..storage.store import Store
from ..storage.value_files import ValueFiles
from .client_socket import ClientSocket
from .node_keys import advertised_endpoint, keys_of_member
from .peer_io import PeerIo
from .settings import Settings
from .startup_checks import check_address, check_members

logger = logging.getLogger("penstock.daemon")


def read_data(config: Config, store: Store) -> Start:
    """Load the checkpoint and the log, or raise StartError.

    The node applies the log later, once it knows which entries are committed.
    """
    cluster = config.cluster
    members = first_members([peer.id for peer in cluster.peers], config.node.id, cluster.join)
    try:
        # Only a cluster node can fetch damaged log entries from other nodes, so only it passes its directory.
        start = recover(store, members, config.limits.cache_bytes, store.directory if cluster.peers else None)
    except (CorruptEntry, CorruptRow) as error:
        hint = give_up_damage_hint(store.directory)
        # A cluster node cannot be restored from a backup, which lacks the node's later votes and acknowledgements.
        if cluster.peers:
            hint = rejoin_hint(config.node.id)
        raise StartError(f"{store.directory}: {error}", hint) from error
    # `history` has (log index, members) for each membership change, so these are the latest members.
    check_members(config, start.history[-1][1].everyone)
    return start


def make_node(
    settings: Settings, store: Store, start: Start, client_socket: ClientSocket, counters: Counters, now_ms: int,
    files: ValueFiles | None = None,
) -> Node:  # fmt: skip
    """Create the `Node` and its Raft instance from the loaded data and the settings.

    `node_info` is what the node reports about itself, and `Surroundings` is its view of the client connections and of
    the configuration. `files` holds large values that are stored as files.
    """
    config = settings.config
    node_info = {
        "node": config.node.id, "cluster": config.cluster.name,
        "primary": advertised_endpoint(config, client_socket.endpoints[0]), "version": VERSION, "pid": os.getpid(),
        "data": str(store.directory.absolute()), "durability": config.storage.durability, "started_ms": now_ms,
        "recovery_ms": 0, "host": socket.gethostname(),
    }  # fmt: skip
    surroundings = Surroundings(
        node_info,
        {peer.id: peer.address for peer in config.cluster.peers},
        network_id(),
        paused=client_socket.flow.paused,
        listeners=client_socket.listeners,
        keys=client_socket.keys,
        address_of=client_socket.address_of,
        host_of=client_socket.host_of,
        take_refused=client_socket.take_refused,
        destinations=tuple(destination.name for destination in config.notify.destinations),
        read_file=None if files is None else files.read,
    )

    timing = Timing(config.cluster.election_ms, config.cluster.heartbeat_ms)
    raft = start.raft(config.node.id, timing, SystemRandom(), now_ms)
    return Node(
        start.state_machine, raft, store, SystemRandom(), settings.limits, surroundings, now_ms, counters=counters
    )


def connect_to_peers(
    settings: Settings,
    node: Node,
    store: Store,
    saved: SavedState,
    client_socket: ClientSocket,
    exit_stack: contextlib.ExitStack,
    now_ms: int,
) -> PeerIo:
    """Open the sockets to the other nodes, and return the `PeerIo` that uses them. Raises StartError."""
    config = settings.config
    state = node.context.state
    cluster = config.cluster
    node_id = config.node.id
    check_address(config, state.addresses | node.raft.addresses)

    # Find the public key that the cluster has on record for this node, or "" if it has none. The log comes before the
    # checkpoint, because `force-new` may have appended an entry with a new key.
    expected_key = next(
        (
            addresses_by_node[node_id].key
            for addresses_by_node in (node.raft.addresses, state.addresses)
            if node_id in addresses_by_node and addresses_by_node[node_id].key
        ),
        "",
    )
    keys = keys_of_member(config, settings.source, expected_key) if config.security.curve else None
    addresses = {peer.id: PeerAddress(peer.listen, peer.publish, peer.public_key) for peer in cluster.peers}

    # The number that identifies this run of the node is random, because a stored counter would repeat if the data
    # directory were restored from a copy.
    run_id = 1 + secrets.randbelow(2**63 - 1)
    report = DiskReport(saved.disk, run_id, store.opened, store.write_number, store.room_bytes())
    disks = NodeIdentities(node_id, report, saved.disks, saved.reports)

    # The store and the transport share one cache of encoded log entries.
    store.encoded = entry_cache = EntryCache()
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    exit_stack.callback(context.term)
    transport = PeerTransport(
        context, cluster.name, node_id, cluster.listen, cluster.publish, addresses, disks, cluster.election_ms,
        settings.frame_max, entry_cache, keys, config.security.system_users,
    )  # fmt: skip
    exit_stack.callback(transport.close)
    transport.refusals.hosts_add_themselves = cluster.is_generated

    # If an initial member has an empty disk, either the cluster is new or the disk was lost. Only the other nodes can
    # tell.
    is_empty = saved.hard == HardState(0, 0) and not node.raft.log.last  # No term, no vote and no log entry.
    is_new = is_empty and not cluster.join and not disks.is_admitted
    # The founders are the nodes that must all meet before a new cluster starts.
    founders = [node for node in addresses if node != node_id] if is_new else []
    if founders:
        logger.info(
            "the new cluster will start once node %d has connected to %s", node_id, ", ".join(map(str, founders))
        )
    return PeerIo(node, store, transport, client_socket, cluster.heartbeat_ms, founders, now_ms)

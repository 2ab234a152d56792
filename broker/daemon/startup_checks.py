"""Startup checks that the configuration matches the data directory.

With the wrong configuration, a node would wait forever for votes that cannot come, or send clients to a wrong address.
"""

from collections.abc import Collection, Mapping

from ...peers.node_address import Address
from ..config import Config
from ..storage.data_folder import StartError, rejoin_hint


def check_members(config: Config, members: Collection[int]) -> None:
    """Raise StartError if the data belongs to a cluster but the configuration lists no other nodes."""
    node_id = config.node.id
    if not config.cluster.peers and tuple(members) != (node_id,):
        nodes = ", ".join(map(str, members))
        raise StartError(
            f"the data in {config.node.data} belongs to a cluster of the nodes {nodes}, but the configuration has only "
            f"node {node_id}",
            "start it with the daemon.toml that lists these nodes as [[cluster.peer]], and has the right node.id; "
            "to continue without the other nodes permanently: penstock cluster force-new",
        )


def check_address(config: Config, log_addresses: Mapping[int, Address]) -> None:
    """Raise StartError if this node's configured addresses differ from its addresses in the log.

    Clients and other nodes use the addresses in the log.
    """
    node_id = config.node.id
    configured = next(peer.address for peer in config.cluster.peers if peer.id == node_id)
    recorded = log_addresses.get(node_id, configured)
    # `[:3]` selects the client, listen and publish endpoints, without the public key.
    if recorded[:3] != configured[:3]:
        raise StartError(
            f"the cluster knows node {node_id} at {', '.join(recorded[:3])}, and its [[cluster.peer]] says "
            f"{', '.join(configured[:3])}",
            "a node cannot change its client, listen and publish addresses: use the old ones; to move it, have it "
            f"join again: {rejoin_hint(node_id)}",
        )

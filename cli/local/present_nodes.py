"""Asks a running cluster for its nodes and for a free id, so that a new node can be made with the help of any
daemon.toml, however old that is.

A node learns the others from those that it knows already. So it needs one at least that is still there.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from ...peers.commands import Address
from ...peers.errors import InvalidArgument, PenstockError
from ..common.options import Options

if TYPE_CHECKING:
    from ...broker.config import Config


class PresentNodes(NamedTuple):
    """`free_id`: for the next new node."""

    addresses: dict[int, Address]
    free_id: int


def ask(options: Options, config: Config) -> PresentNodes:
    """The nodes of the cluster to which the node with this configuration belongs or belonged.

    The question goes to where `penstock cluster add` will go, too: a cluster with users answers only who has logged in.
    One without users is on this machine, so the addresses in the configuration will do. Raises PenstockError.
    """
    from ...client.login.keys import resolve  # a slow import

    if not options.endpoint:
        if config.has_users and resolve(None, options.user, None, None, 0)[1] is None:
            raise InvalidArgument("you are not logged in", "log in first: penstock login ADDRESS")
        if not config.has_users:
            options = replace(options, endpoint=tuple(peer.client for peer in config.cluster.peers))
    with options.connect() as client:
        info = client.cluster()
    listed = {peer.id: peer.public_key for peer in config.cluster.peers}
    # Nodes that had no keys at first may have them in their configurations only.
    addresses = {
        it.node: Address(it.endpoint or "", it.listen or "", it.publish or "", it.public_key or listed.get(it.node, ""))
        for it in info.members
    }
    if info.free_id is None or not all(map(all, addresses.values())):
        raise PenstockError("its primary does not tell the addresses and keys of all nodes")
    if {*listed.values()}.isdisjoint(address.key for address in addresses.values()):
        nodes = ", ".join(map(str, addresses))
        raise InvalidArgument(f"it has the nodes {nodes}, and none of them is listed", "give the daemon.toml of one")
    return PresentNodes(addresses, info.free_id)

"""Asks a running broker for its current nodes and a free node id.

With these, `penstock init --join` can set up a new node even from an outdated daemon.toml. A new node learns about the
other nodes from the nodes that it already knows, so at least one of those must still be a member.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from ...common.errors import InvalidArgument, PenstockError
from ...peers.node_address import Address
from ..common.options import Options

if TYPE_CHECKING:
    from ...broker.config import Config


class PresentNodes(NamedTuple):
    """The addresses of a broker's current nodes, and the id to give the next new node."""

    addresses: dict[int, Address]
    free_id: int


def fetch_present_nodes(options: Options, config: Config) -> PresentNodes:
    """Return the current nodes of the broker that `config` describes. Raise PenstockError if it cannot be asked.

    If the broker has users, this needs the current login, as `penstock cluster add` will. A broker without users runs
    on this machine, so the addresses in the configuration are used.
    """
    from ...client.login.keys import resolve  # Imported late to keep startup fast.

    if not options.endpoint:
        # Look up the login that a connection without an endpoint, password or token would use. Item 1 of the result
        # holds its credentials, and is None if there is no such login.
        if config.has_users and resolve(None, options.user, None, None, 0)[1] is None:
            raise InvalidArgument("you are not logged in", "log in first: penstock login ADDRESS")
        if not config.has_users:
            options = replace(options, endpoint=tuple(peer.client for peer in config.cluster.peers))

    with options.connect() as client:
        info = client.cluster()

    configured_keys = {peer.id: peer.public_key for peer in config.cluster.peers}
    # If the nodes got their keys after the cluster was created, the keys may be only in the configuration.
    addresses = {
        member.node: Address(
            member.endpoint or "",
            member.listen or "",
            member.publish or "",
            member.public_key or configured_keys.get(member.node, ""),
        )
        for member in info.members
    }

    # Every node must have all three endpoints and a key.
    if info.free_id is None or not all(map(all, addresses.values())):
        raise PenstockError("its primary does not report the addresses and keys of all nodes")
    # If no key of the file belongs to a current node, the file is outdated or is for another cluster.
    if {*configured_keys.values()}.isdisjoint(address.key for address in addresses.values()):
        nodes = ", ".join(map(str, addresses))
        raise InvalidArgument(
            f"it has the nodes {nodes}, and none of them is listed", "give the daemon.toml of one of these nodes"
        )
    return PresentNodes(addresses, info.free_id)

"""The nodes of a broker with users, and the public key by which the client recognizes each node."""

from collections.abc import Mapping, Sequence
from typing import Any

from ...common.errors import NotPrimary, PenstockError
from ...common.text.endpoints import parse
from ...protocol.users.addresses import Address


class KnownNodes:
    """The nodes that a client knows.

    `keys` maps the client's endpoints to node keys, and is empty if the broker has no users. `listed` has the endpoints
    that the nodes advertise, and `members_index` is the version of that list.

    An endpoint may be a tunnel that only this client knows, so the client keeps its own endpoint and recognizes the
    node by its key. Without keys, the client follows a redirect to a loopback address only if it comes from a node on
    this `machine`, because a different broker may be listening at that address here.
    """

    def __init__(self, endpoints: Sequence[str], address: Address | None, machine: str = "") -> None:
        self._explicit_endpoints = {*endpoints}
        self._machine = machine
        self.keys = {} if address is None else {endpoint: address.nodes[endpoint] for endpoint in endpoints}
        self.members_index = 0 if address is None else address.members_index
        self.listed: dict[str, str] = {}

    def learn(self, hello: Mapping[str, Any]) -> None:
        """Adopt the list of nodes from a reply to `hello`, unless the client already has a more recent list.

        A lagging or removed node may send an outdated list.
        """
        if not self.keys or "keys" not in hello or hello["members_index"] < self.members_index:
            return
        self.members_index = hello["members_index"]
        self.listed = nodes = dict(zip(hello["nodes"], hello["keys"], strict=True))

        # Keep the known endpoints of the nodes that are still listed, and add the advertised endpoints of new nodes.
        retained = {endpoint: key for endpoint, key in self.keys.items() if key in nodes.values()}
        self.keys = retained | {endpoint: key for endpoint, key in nodes.items() if key not in retained.values()}

    def is_elsewhere(self, error: NotPrimary) -> bool:
        """Return whether the error redirects to a loopback address that belongs to another machine."""
        endpoint = error.endpoint or ""
        if self.keys or endpoint in self._explicit_endpoints or not endpoint.startswith("tcp://"):
            return False
        return "" != error.machine != self._machine != "" and not parse(endpoint).is_reachable

    def primary_of(self, error: PenstockError) -> str | None:
        """Return the endpoint of the primary if this error names one that the client can use, and None otherwise.

        If the client knows the primary's key, it keeps its own endpoint for that node. An unknown key is added to
        `keys`.
        """
        if not isinstance(error, NotPrimary) or error.endpoint is None:
            return None
        if not self.keys:
            return None if self.is_elsewhere(error) else error.endpoint

        # Find this client's endpoint for the node with the primary's key.
        primary_endpoint = next((endpoint for endpoint, key in self.keys.items() if key == error.key), None)
        if primary_endpoint is None and error.key:
            primary_endpoint = error.endpoint
            self.keys[primary_endpoint] = error.key
        return primary_endpoint

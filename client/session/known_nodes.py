"""The nodes of a cluster with users, and the public key by which the client knows each of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from ...peers.errors import NotPrimary, PenstockError
from ...peers.texts.endpoints import parse
from ...peers.users.addresses import Address


class KnownNodes:
    """`keys`: by endpoint; {}: there are no users. `members_index`: how new this list is. `listed`: the same as the
    nodes themselves tell it.

    An endpoint may lead through a tunnel, and then only this client knows it. So the client keeps its own endpoint of a
    node, and recognizes the node by its key. Without users there are no keys: then an address of loopback counts only
    if a node on this `machine` has named it, since another broker may be there.
    """

    def __init__(self, endpoints: Sequence[str], address: Address | None, machine: str = "") -> None:
        self._given, self._machine = {*endpoints}, machine
        self.keys = {} if address is None else {endpoint: address.nodes[endpoint] for endpoint in endpoints}
        self.members_index = 0 if address is None else address.members_index
        self.listed: dict[str, str] = {}

    def learn(self, hello: Mapping[str, Any]) -> None:
        """A node has answered `hello`. Take over its list unless that is older: a node may lag behind, or may have been
        removed."""
        if not self.keys or "keys" not in hello or hello["members_index"] < self.members_index:
            return
        self.members_index = hello["members_index"]
        self.listed = nodes = dict(zip(hello["nodes"], hello["keys"], strict=True))
        own = {endpoint: key for endpoint, key in self.keys.items() if key in nodes.values()}
        self.keys = own | {endpoint: key for endpoint, key in nodes.items() if key not in own.values()}

    def is_elsewhere(self, error: NotPrimary) -> bool:
        """Whether the endpoint in it is one of loopback on another machine."""
        endpoint = error.endpoint or ""
        if self.keys or endpoint in self._given or not endpoint.startswith("tcp://"):
            return False
        return "" != error.machine != self._machine != "" and not parse(endpoint).is_reachable

    def primary_of(self, error: PenstockError) -> str | None:
        """The endpoint of the primary, if this error names it."""
        if not isinstance(error, NotPrimary) or error.endpoint is None:
            return None
        if not self.keys:
            return None if self.is_elsewhere(error) else error.endpoint
        own = next((endpoint for endpoint, key in self.keys.items() if key == error.key), None)
        if own is None and error.key:
            own = error.endpoint
            self.keys[own] = error.key
        return own

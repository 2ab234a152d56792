"""The address of a node of a replicated broker, as the configuration and the log hold it."""

from typing import NamedTuple


class Address(NamedTuple):
    """A node's endpoints for clients and for other nodes. `key` is its public key, or empty without encryption."""

    client: str
    listen: str
    publish: str
    key: str = ""

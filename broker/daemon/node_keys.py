"""Loads this node's key pair, which identifies it to other nodes and, if authentication is enabled, to clients."""

import logging
import socket
from pathlib import Path
from typing import Final

from ...common.sockets.curve import KeyPair, make_keys, read_keys
from ...protocol.users.addresses import Address
from ..config import Config, key_path
from ..config_values import ANY_HOST
from ..state.state import State
from ..storage.data_folder import StartError

log = logging.getLogger("penstock.daemon")

BACKUP_ADDRESS: Final = "address.backup"  # The file of a backup that has the public keys which clients expect.


def keys_of_member(config: Config, source: str | None, expected_key: str) -> KeyPair:
    """Read this cluster node's key pair from its file, and check that it matches the public key in the replicated log.

    `expected_key` is that public key, or is empty if the log has none. Raises InvalidArgument or StartError.
    """
    node_id = config.node.id
    keys = read_keys(key_path(config, source))
    if expected_key and keys.public != expected_key:
        raise StartError(
            f"the public key of {config.security.key_file} is {keys.public}, but for node {node_id} the cluster "
            f"has the key {expected_key}",
            "set security.key_file to the matching secret key, or join the cluster as a new node",
        )
    return keys


def keys_for_clients(config: Config, source: str | None, state: State) -> KeyPair | None:
    """Return the key pair for client connections, or None if authentication is disabled.

    Existing users in the state override the configuration, because the nodes of a cluster may be configured
    differently. A single node generates its keys the first time it starts with authentication. Raises InvalidArgument
    or StartError.
    """
    # The realm is set once the state has users.
    if not config.has_users and not state.access.realm:
        return None

    path = key_path(config, source)
    backup_address = Path(config.node.data, BACKUP_ADDRESS)
    is_new = not path.exists()
    # The key of a cluster node is checked when it opens its sockets to the other nodes.
    load_keys = make_keys if is_new and not config.cluster.peers else read_keys
    keys = load_keys(path)

    # A restored backup says which key the clients expect. Otherwise the key is wrong if it is new but users exist.
    is_wrong_key = not is_key_of(backup_address, keys) if backup_address.exists() else is_new and state.access.realm
    if is_wrong_key:
        log.warning(
            "this data belongs to another node key, so no existing login or token works: stop the broker and put the "
            "saved key at %s, or let everybody log in with the new `penstock address`, and issue new tokens", path,
        )  # fmt: skip
    backup_address.unlink(missing_ok=True)
    return keys


def is_key_of(address: Path, keys: KeyPair) -> bool:
    """Return whether the address in a file names a node with these keys. Raises InvalidArgument."""
    return keys.public in Address.parse(address.read_text()).nodes.values()


def advertised_endpoint(config: Config, endpoint: str) -> str:
    """Return the address at which clients can reach this node, given the endpoint that it listens on."""
    if config.node.advertise:
        return config.node.advertise
    for peer in config.cluster.peers:
        if peer.id == config.node.id:
            return peer.client
    return ANY_HOST.sub(f"tcp://{socket.gethostname()}:", endpoint) if config.has_users else endpoint

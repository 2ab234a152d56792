"""Reads the broker's configuration from TOML and applies overrides from the command line.

Invalid values and unknown keys are rejected, and so are settings that are valid on their own but contradict each other.
"""

import dataclasses
import os
import stat
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from ..common.errors import InvalidArgument
from ..common.text.decoding import read_text
from ..common.text.settings_files import expand_home, parse_toml
from ..protocol.kinds import Name
from . import config_values as values
from .config import (
    CLUSTER_FILE,
    Cluster,
    Compute,
    Config,
    Destination,
    Limits,
    Node,
    Notify,
    Peer,
    Pool,
    Security,
    Storage,
)


def load(path: str | Path) -> Config:
    """Read the configuration file at `path`. Raises InvalidArgument with the file, the key and a hint."""
    try:
        text = read_text(path)
    except OSError as error:
        hint = "give the path of a daemon.toml with --config"
        if isinstance(error, PermissionError):
            hint = f"run the command as the file's owner, or give {_name_user()} access with chown or chgrp"
        raise InvalidArgument(f"cannot read the configuration {path}: {error.strerror}", hint) from error
    return parse(text, str(path))


def parse(text: str, source: str) -> Config:
    """Parse a configuration from a TOML string.

    Raises InvalidArgument, using `source` as the file name in the message.
    """
    try:
        tables = parse_toml(text)
    except ValueError as error:
        raise InvalidArgument(
            f"{source}: this is not valid TOML: {error}",
            "a key or a section appears twice: delete one of them"
            if any(phrase in str(error) for phrase in ("Cannot overwrite", "Cannot declare", "Cannot mutate"))
            else "put strings in quotation marks; `penstock init` writes an example of a daemon.toml",
        ) from error
    try:
        return _expand_home_paths(_parse_config(tables), Path(source).parent)
    except InvalidArgument as error:
        raise InvalidArgument(f"{source}: {error.message}", error.hint) from error


def override(
    config: Config, data: str | None = None, listen: tuple[str, ...] = (), advertise: str | None = None
) -> Config:
    """Return `config` with the settings from the command line applied. Raises InvalidArgument.

    If the configuration lists no peers and the data directory has a CLUSTER_FILE, that file is merged in too.
    """
    node = config.node
    if data is not None:
        node = replace(node, data=expand_home(values.text(data, "data"), "data", Path()))
    if listen:
        node = replace(node, listen=values.endpoints(list(listen), "listen"))
    if advertise is not None:
        node = replace(node, advertise=values.endpoint(advertise, "advertise"))

    config = replace(config, node=node)
    if not config.cluster.peers and os.path.exists(file := Path(node.data, CLUSTER_FILE)):
        return with_cluster(config, load(file))
    _check(config)
    return config


def with_cluster(config: Config, generated: Config) -> Config:
    """Merge the user's configuration with `generated`, which was read from CLUSTER_FILE.

    `--host` and `--join` write that file. It decides the node's id and its cluster, and turns on encryption and
    authentication. Raises InvalidArgument if the merged settings contradict each other.
    """
    user_cluster = config.cluster
    (generated_endpoint,) = generated.node.listen
    listen = config.node.listen
    # Listen on the generated endpoint, and on each of the user's endpoints that has another port.
    if not _listens_everywhere(listen, generated_endpoint):
        listen = (
            generated_endpoint,
            *(endpoint for endpoint in listen if endpoint.rpartition(":")[2] != generated_endpoint.rpartition(":")[2]),
        )

    # Storage sizes that the user has left at their defaults are taken from the generated file.
    default_sizes = [
        name
        for name in ("map_size_bytes", "max_message_bytes")
        if getattr(config.storage, name) == getattr(Storage(), name)
    ]
    config = replace(
        config,
        node=replace(config.node, id=generated.node.id, listen=listen),
        cluster=replace(
            generated.cluster,
            election_ms=user_cluster.election_ms,
            heartbeat_ms=user_cluster.heartbeat_ms,
            is_generated=True,
        ),
        storage=replace(config.storage, **{name: getattr(generated.storage, name) for name in default_sizes}),
        security=replace(config.security, curve=True, auth=True),
    )
    _check(config)
    return config


def _parse_config(tables: Mapping[str, Any]) -> Config:
    """Build a configuration from the tables of a TOML file. Raises InvalidArgument for unknown or invalid settings."""
    sections = [section.name for section in dataclasses.fields(Config)]
    # Each top-level name must be a known section.
    for name, table in tables.items():
        if name not in sections and not isinstance(table, (dict, list)):
            raise InvalidArgument(f"{name} is not in any section", "put it under its section header, such as [node]")
        if name not in sections:
            raise _make_unknown_name_error(name, sections, "")
        if not isinstance(table, dict):
            header = f"{name}.NAME" if name in ("queues", "topics", "notify") else name
            raise values.refuse(name, table, f"write [{header}] and its keys below it")

    config = Config(
        node=_parse_section(Node(), "node", tables.get("node", {})),
        cluster=_parse_cluster(tables.get("cluster", {})),
        storage=_parse_section(Storage(), "storage", tables.get("storage", {})),
        security=_parse_section(Security(), "security", tables.get("security", {})),
        limits=_parse_section(Limits(), "limits", tables.get("limits", {})),
        compute=_parse_compute(tables.get("compute", {})),
        notify=Notify(tuple(_parse_destination(*item) for item in tables.get("notify", {}).items())),
    )

    if "queues" in tables or "topics" in tables:
        from .config_queues import read_declared  # Imported late to keep startup fast.

        queues, topics = read_declared(tables)
        config = replace(config, queues=queues, topics=topics)

    config = _fill_in_endpoints(config, tables)
    _check(config)
    return config


def _expand_home_paths(config: Config, directory: Path) -> Config:
    """Expand `~` in the paths of a configuration whose file is in `directory`."""
    # `expand_home` keeps a literal `~` if such a path already holds data in one of the directories that it is given.
    data = expand_home(config.node.data, "node.data", Path(), directory)
    key_file = expand_home(config.security.key_file, "security.key_file", directory)
    destinations = tuple(
        replace(
            destination,
            password_file=expand_home(destination.password_file, f"notify.{destination.name}.password_file", directory),
            ca_file=expand_home(destination.ca_file, f"notify.{destination.name}.ca_file", directory),
            # Only the first word of a command is a path. The command may be empty.
            command=(
                *(
                    expand_home(word, f"notify.{destination.name}.command", directory)
                    for word in destination.command[:1]
                ),
                *destination.command[1:],
            ),
        )
        for destination in config.notify.destinations
    )
    node = replace(config.node, data=data)
    security = replace(config.security, key_file=key_file)
    return replace(config, node=node, security=security, notify=Notify(destinations))


def _fill_in_endpoints(config: Config, tables: Mapping[str, Any]) -> Config:
    """Fill in the endpoints that [node] and [cluster] omit, using this node's own [[cluster.peer]] entry.

    This lets all nodes use the same list of peers.
    """
    local_peer = next((peer for peer in config.cluster.peers if peer.id == config.node.id), None)
    if local_peer is None:
        return config
    cluster_table = tables.get("cluster", {})
    endpoints = {key: getattr(local_peer, key) for key in ("listen", "publish") if key not in cluster_table}
    node = config.node if "listen" in tables.get("node", {}) else replace(config.node, listen=(local_peer.client,))
    return replace(config, node=node, cluster=replace(config.cluster, **endpoints))


def _parse_cluster(table: Mapping[str, Any]) -> Cluster:
    """Parse the [cluster] section, which has one [[cluster.peer]] entry for every node, including this node."""
    rows = table.get("peer", [])
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        raise values.refuse("cluster.peer", rows, "write [[cluster.peer]] and its keys below it")
    cluster = _parse_section(Cluster(), "cluster", {key: value for key, value in table.items() if key != "peer"})

    peers: list[Peer] = []
    for number, row in enumerate(rows, 1):
        name = f"cluster.peer (number {number})"
        peer = _parse_section(Peer(), name, row)
        missing = [key for key in ("id", "client", "listen", "publish") if not getattr(peer, key)]
        if missing:
            raise InvalidArgument(f"{name} has no {', '.join(missing)}", "give id, client, listen and publish")
        if any(other.id == peer.id for other in peers):
            raise InvalidArgument(f"{name}: id {peer.id} is given twice", "every node has an id of its own")
        if peer.public_key and any(other.public_key == peer.public_key for other in peers):
            raise InvalidArgument(f"{name}: its public_key is given twice", "every node has a key of its own")
        _check_endpoints(peer, peers, name)
        peers.append(peer)
    return replace(cluster, peers=tuple(peers))


def _check_endpoints(peer: Peer, others: list[Peer], name: str) -> None:
    """Raise InvalidArgument if one of a peer's endpoints has a wildcard host or port, or is used twice.

    `others` are the peers that were read before, and `name` is the peer's name in error messages.
    """
    used_endpoints = {endpoint for other in others for endpoint in (other.client, other.listen, other.publish)}
    for key in ("client", "listen", "publish"):
        endpoint = getattr(peer, key)
        if values.ANY_HOST.match(endpoint):
            raise values.refuse(f"{name}.{key}", endpoint, "give the address or the name of the host")
        if endpoint.endswith(":*"):
            raise values.refuse(f"{name}.{key}", endpoint, "give the port: the other nodes have to know it")
        if endpoint in used_endpoints:
            raise values.refuse(
                f"{name}.{key}", endpoint, "use a different endpoint: the list of peers already has this one"
            )
        used_endpoints.add(endpoint)


def _parse_section[Section](defaults: Section, name: str, table: Mapping[str, Any]) -> Section:
    settings = [setting for setting in dataclasses.fields(defaults) if "read" in setting.metadata]  # type: ignore[arg-type]
    fields = {setting.metadata["key"] or setting.name: setting for setting in settings}
    parsed: dict[str, Any] = {}
    for key, value in table.items():
        if key not in fields:
            raise _make_unknown_name_error(key, list(fields), name)
        parsed[fields[key].name] = fields[key].metadata["read"](value, f"{name}.{key}")
    return replace(defaults, **parsed)  # type: ignore[type-var]


def _make_unknown_name_error(key: str, valid_names: list[str], section: str) -> InvalidArgument:
    path = f"{section}.{key}" if section else f"[{key}]"
    from difflib import get_close_matches  # Imported late to keep startup fast.

    matches = get_close_matches(key, valid_names, 1)
    hint = f"did you mean {matches[0]}?" if matches else "the valid names are " + ", ".join(valid_names)
    return InvalidArgument(f"{path}: unknown {'key' if section else 'section'}", hint)


def _parse_compute(table: Mapping[str, Any]) -> Compute:
    """Parse the [compute] section, which provides the defaults for every [[compute.pool]].

    [compute] itself defines the first pool if it has tasks, or allows functions or commands.
    """
    pool_tables = table.get("pool", [])
    if not isinstance(pool_tables, list) or not all(isinstance(pool_table, dict) for pool_table in pool_tables):
        raise values.refuse("compute.pool", pool_tables, "write [[compute.pool]] and its keys below it")
    first_pool = _parse_section(Pool(), "compute", {key: value for key, value in table.items() if key != "pool"})
    if first_pool.queue and not first_pool.runs_jobs:
        raise InvalidArgument("compute.queue needs compute.tasks", "say which modules have the tasks of this queue")

    pools = [first_pool] if first_pool.runs_jobs else []
    # The other pools inherit all settings except those that say which jobs a pool runs.
    defaults = replace(first_pool, queue=(), tasks=(), allow=(), allow_commands=False)
    for number, pool_table in enumerate(pool_tables, 1):
        pool = _parse_section(defaults, f"compute.pool (number {number})", pool_table)
        if not pool.runs_jobs:
            raise InvalidArgument(f"compute.pool (number {number}) has no tasks", 'give tasks = ["module", ...]')
        pools.append(pool)
    return Compute(tuple(pools))


def _parse_destination(name: str, table: Any) -> Destination:
    """Parse a section [notify.NAME], and check that its keys fit together. Raises InvalidArgument."""
    section = f"notify.{name}"
    if not isinstance(table, dict):
        raise InvalidArgument(
            f"{section} is not a section", 'write [notify.me], and email = "you@example.org" below it'
        )

    # `Name().pack` checks that the name is valid.
    destination = _parse_section(Destination(Name().pack(name, "the name of a destination")), section, table)
    if sum(map(bool, (destination.email, destination.webhook, destination.command))) != 1:
        raise InvalidArgument(f"[{section}] needs exactly one of email, webhook and command", "use a section for each")
    if destination.ca_file and not (destination.email or destination.webhook.startswith("https:")):
        raise InvalidArgument(f"{section}.ca_file is only for e-mail and for webhooks with https", "leave it out")
    # Apart from these three, all keys are mail settings.
    if not destination.email and (mail_keys := sorted(table.keys() - {"webhook", "command", "ca_file"})):
        raise InvalidArgument(f"{section}.{mail_keys[0]} is only for e-mail", "leave it out")
    if bool(destination.user) != bool(destination.password_file):
        raise InvalidArgument(f"[{section}] has only one of user and password_file", "give both, or neither")
    return destination


def _check(config: Config) -> None:
    """Raise InvalidArgument for settings that are valid on their own but contradict each other."""
    reachable = config.reachable_endpoints()
    if reachable and not config.has_users:
        raise InvalidArgument(
            f"security.auth is false, and node.listen is {reachable[0]!r}: other machines can reach it",
            'leave out security.auth, or listen on loopback or ipc, such as "tcp://127.0.0.1:7470"',
        )
    _check_cluster(config)
    _check_keys(config)
    if config.storage.max_message_bytes > config.storage.map_size_bytes:
        raise InvalidArgument(
            f"storage.max_message ({config.storage.max_message_bytes} bytes) is larger than storage.map_size "
            f"({config.storage.map_size_bytes} bytes)",
            "increase storage.map_size, or reduce storage.max_message",
        )


def _check_cluster(config: Config) -> None:
    """Raise InvalidArgument if the node's settings do not suit its cluster. Do nothing for a single node."""
    cluster = config.cluster
    if not cluster.peers:
        return
    local_peers = [peer for peer in cluster.peers if peer.id == config.node.id]
    if not local_peers:
        raise InvalidArgument(
            f"node.id is {config.node.id}, and no [[cluster.peer]] has this id", "list all nodes, this one included"
        )

    # The node must listen on the endpoints that its own [[cluster.peer]] lists. It may listen on all interfaces
    # instead, but for other nodes only if the connections are encrypted.
    for key, configured, listed in (
        ("node.listen", config.node.listen, local_peers[0].client),
        ("cluster.listen", (cluster.listen,), local_peers[0].listen),
        ("cluster.publish", (cluster.publish,), local_peers[0].publish),
    ):  # fmt: skip
        if listed not in configured and _listens_everywhere(configured, listed):
            if key == "node.listen" or config.security.curve:
                continue
            raise InvalidArgument(
                f"{key} is {', '.join(configured)}: other machines can reach it, and the nodes have no keys",
                "let `penstock init --nodes HOST1,HOST2,HOST3` write the configuration of all nodes, with keys",
            )
        if listed not in configured:
            raise InvalidArgument(
                f"{key} is {', '.join(configured)}, but the [[cluster.peer]] of node {config.node.id} has {listed}",
                f"leave out {key}: a node takes its addresses from its [[cluster.peer]]",
            )

    # Check the settings on which elections depend.
    if 3 * cluster.heartbeat_ms > cluster.election_ms:
        raise InvalidArgument(
            f"cluster.election_timeout is {cluster.election_ms} ms, less than three times the heartbeat",
            f"give at least {3 * cluster.heartbeat_ms}ms: two lost heartbeats must not cause an election",
        )
    if config.storage.durability != "fsync":
        raise InvalidArgument(
            f'storage.durability is "{config.storage.durability}" in a cluster',
            'set it to "fsync": elections are not safe without it',
        )


def _listens_everywhere(listen: tuple[str, ...], listed: str) -> bool:
    """Return whether a node listens on all interfaces at the port of `listed`, as nodes in containers do."""
    port = listed.rpartition(":")[2]
    return any(values.ANY_HOST.match(endpoint) and endpoint.endswith(f":{port}") for endpoint in listen)


def _check_keys(config: Config) -> None:
    """Check the peers' keys: with `security.curve` every node needs a key, and without it every node must be local."""
    peers = config.cluster.peers
    curve = config.security.curve
    if config.has_users and peers and not curve:
        raise InvalidArgument(
            "the cluster has users, but its nodes have no keys, which clients need to authenticate them",
            "let `penstock init --nodes HOST1,HOST2,HOST3` write the configuration of all nodes, with keys",
        )
    if curve and not peers:
        raise InvalidArgument(
            "security.curve is true, and there is no [[cluster.peer]]",
            "it encrypts connections between nodes only: leave it false for a single node. security.auth encrypts "
            "those of clients",
        )

    for peer in peers:
        if curve and not peer.public_key:
            raise InvalidArgument(
                f"cluster.peer {peer.id} has no public_key, and security.curve is true",
                "give the key that `penstock init` shows on that node",
            )
        if peer.public_key and not curve:
            raise InvalidArgument(
                f"cluster.peer {peer.id} has a public_key, and security.curve is false",
                "set security.curve = true, or remove the keys",
            )
        for endpoint in (peer.listen, peer.publish):
            if values.is_reachable(endpoint) and not curve:
                raise InvalidArgument(
                    f"cluster.peer {peer.id} is at {endpoint}: other machines can reach it, and the nodes have no keys",
                    "let `penstock init --nodes HOST1,HOST2,HOST3` write the configuration of all nodes, with keys",
                )


def find_default() -> str | None:
    """Return the name of the configuration file if the working directory has one. Raises OSError."""
    try:
        return "daemon.toml" if stat.S_ISREG(os.stat("daemon.toml").st_mode) else None
    except FileNotFoundError:
        return None
    except PermissionError as error:
        message = (
            f"{_name_user()} cannot enter the working directory to look for daemon.toml. If the configuration is "
            "there, as in a container, give this user access with chown or chgrp. Otherwise run `cd /` first. The "
            "directory is"
        )
        raise PermissionError(error.errno, message, os.getcwd()) from None


def _name_user() -> str:
    """Name this process's user by number, because a container's host does not know the user's name."""
    return f"the user {os.geteuid()}" if hasattr(os, "geteuid") else "this user"

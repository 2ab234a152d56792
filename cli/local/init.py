"""`penstock init`: writes the configuration of brokers and the secret keys of their nodes."""

import json
import re
import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from ...common.errors import AlreadyExists, InvalidArgument, PenstockError
from ...common.system import system
from ..common import output
from ..common.options import Command, Options
from .node_folder import (
    EXAMPLE,
    KEY_FILE,
    address_at,
    ensure_key,
    format_cluster_configuration,
    format_configuration,
    write_private_file,
)
from .present_nodes import fetch_present_nodes
from .systemd import DATA, UNIT_FILE, write_unit

if TYPE_CHECKING:
    from ...broker.config import Config

HOST: Final = re.compile(r"[0-9A-Za-z.:_\[\]-]+")
# The directory in which a node's files are expected after they are copied to its host.
INSTALL_DIR: Final = Path("/etc/penstock")
COLUMNS: Final = ("node", "host", "folder", "client", "public_key")


@click.command(cls=Command)
@click.argument("directory", metavar="[DIR]", default=".", type=click.Path(file_okay=False, path_type=Path))
@click.option("--node", type=click.IntRange(1, 2**31), help="Id of the node.  [default: 1]")
@click.option(
    "--nodes",
    metavar="HOST1,HOST2,...",
    help="Create a directory for each of these hosts, for a new replicated broker.",
)
@click.option(
    "--join", metavar="FILE", help="Set up a node that joins the broker described by this daemon.toml. Requires --host."
)
@click.option("--host", help="Host name or IP address of the joining node.")
@click.option("--systemd", is_flag=True, help="Also write a systemd unit.")
@click.option("--force", is_flag=True, help="Overwrite daemon.toml. Keys are never overwritten.")
@click.pass_obj
def init(
    options: Options,
    directory: Path,
    node: int | None,
    nodes: str | None,
    join: str | None,
    host: str | None,
    systemd: bool,
    force: bool,
) -> None:
    """Create the configuration and keys for a new broker.

    Creates DIR/daemon.toml, which explains every setting, and DIR/curve.key_secret. Existing files are kept. Prints
    config, key_file and public_key.

    For a replicated broker, list the hosts with --nodes. This creates DIR/node-1, DIR/node-2 and so on, with everything
    the nodes need to find and trust each other. Copy each directory to its host and start the broker there. Columns:
    node, host, folder, client (the endpoint for clients), public_key.

    With --join, DIR is set up as an additional node of an existing broker, and the command that adds the node is
    printed. The running broker is asked for its current nodes. If it does not answer, the new node starts with the
    nodes listed in FILE and learns about the rest from them.

    With --systemd, each directory also gets a penstock.service file, which runs the broker as the user `penstock` with
    minimal privileges. Without logins, that broker serves other accounts only if you list them in system_users in
    daemon.toml. With --nodes or --join, the unit expects the directory at /etc/penstock on its host.

    \b
    Examples:
      penstock init cluster --nodes 10.0.0.1,10.0.0.2,10.0.0.3
      penstock init node-4 --join cluster/node-1/daemon.toml --host 10.0.0.4
    """
    if (join is None) != (host is None) or (join is not None and nodes is not None):
        raise InvalidArgument(
            "--join and --host must be used together, and not with --nodes", "give both, or --nodes alone"
        )
    if systemd:
        system.require_linux("--systemd")
    if join is not None and host is not None:
        _init_joining(options, directory, node, Path(join), parse_hosts(host, "--host", 1)[0], force)
    elif nodes is None:
        _init_node(options, directory, node or 1, force)
    elif node is not None:
        raise InvalidArgument(
            "--node and --nodes cannot be used together", "the nodes of a new cluster get the ids 1, 2, 3 ..."
        )
    else:
        _init_cluster(options, directory, parse_hosts(nodes), force)
    if systemd:
        _write_units(directory, is_copied=nodes is not None or join is not None)


def _write_units(directory: Path, is_copied: bool) -> None:
    """Write a systemd unit into each node's directory, and print how to install it.

    `is_copied` says that the directories will be copied to INSTALL_DIR on their hosts. EXAMPLE is the name
    "daemon.toml", and DATA is the data directory that the unit uses.
    """
    from ...broker.config_file import load

    node_directories = [path.parent for path in sorted(directory.glob(f"node-*/{EXAMPLE}"))] or [directory]
    install_dir = INSTALL_DIR if is_copied else directory.absolute()
    for node_directory in node_directories:
        # Warn if the node has data in a relative directory, because the unit uses DATA instead.
        data_setting = Path(load(node_directory / EXAMPLE).node.data)
        if not data_setting.is_absolute() and any((data := node_directory / data_setting).glob("*")):
            output.print_note(
                f"warning: {data} has data, which this unit and the new {EXAMPLE} do not use. Move it to {DATA}, or "
                f"set `data` in {EXAMPLE} back and run `penstock up --systemd` instead"
            )
        output.print_note(f"wrote {write_unit(node_directory, install_dir)}")

    quoted_directory = shlex.quote(str(install_dir))
    unit = shlex.quote(str(install_dir / UNIT_FILE))
    output.print_note(
        f"To start it, run as root on its host: useradd --system penstock; chown -R penstock: {quoted_directory}; "
        f"install -m 644 {unit} /etc/systemd/system/; systemctl enable --now penstock"
    )
    if not load(node_directories[0] / EXAMPLE).has_users:
        output.print_note(
            "The service will serve only root and the account penstock. List the accounts of your programs under "
            f'[security] in {EXAMPLE}, as in system_users = ["www-data"], or set auth = true there'
        )


def _init_node(options: Options, directory: Path, node: int, force: bool) -> None:
    config = directory / EXAMPLE
    key_file = directory / KEY_FILE
    public_key = ensure_key(directory)
    if config.exists() and not force:
        output.print_note(f"{config} exists and is kept; --force overwrites it")
    else:
        write_private_file(config, format_configuration(node, public_key))
    output.print_item({"config": str(config), "key_file": str(key_file), "public_key": public_key}, options.json)


def _init_cluster(options: Options, directory: Path, hosts: Sequence[str], force: bool) -> None:
    """Create a directory with a key and a daemon.toml for each host, and print the nodes and the next steps."""
    from ...broker.config_file import load

    node_directories = {node: directory / f"node-{node}" for node in range(1, len(hosts) + 1)}
    _check_no_config(node_directories.values(), force)
    peers = {
        node: address_at(hosts[node - 1], node, ensure_key(node_directory))
        for node, node_directory in node_directories.items()
    }
    for node, node_directory in node_directories.items():
        write_private_file(node_directory / EXAMPLE, format_cluster_configuration(node, peers))

    rows = (
        {
            "node": node, "host": hosts[node - 1], "folder": str(node_directory), "client": peers[node].client,
            "public_key": peers[node].key,
        }
        for node, node_directory in node_directories.items()
    )  # fmt: skip
    output.print_rows(rows, COLUMNS, options.json)

    output.print_note("Copy each directory to its host, and run in it: penstock serve")
    if load(node_directories[1] / EXAMPLE).has_users:
        output.print_note(
            "Then `penstock address` in one of them says where to log in, as the user admin. The password is in "
            "admin.login in the data directory of the node that became primary first"
        )
    if len(hosts) == 2:
        output.print_note("The loss of either of two nodes stops both: use three")


def _init_joining(
    options: Options, directory: Path, node: int | None, cluster_file: Path, host: str, force: bool
) -> None:
    """Create the directory of a node that joins a cluster, and print the command that adds the node.

    `cluster_file` is the daemon.toml of an existing node. If `node` is None, the next free id is used.
    """
    from ...broker.config import Config
    from ...broker.config_file import load

    config = load(cluster_file)
    cluster = config.cluster
    peers = {peer.id: peer.address for peer in cluster.peers}
    # The file must list at least one node, and each node must have a public key.
    if not all(address.key for address in peers.values()) or not peers:
        raise InvalidArgument(
            f"{cluster_file} lists no nodes with keys", "give the daemon.toml of a node of the cluster"
        )
    if node in peers:
        raise InvalidArgument(
            f"{cluster_file} lists node {node} already", "give another id with --node, because ids cannot be reused"
        )

    _check_no_config([directory], force)
    new_id = node or max(peers) + 1
    try:
        current_peers, first_free_id = fetch_present_nodes(options, config)
        # Combine the broker's current nodes with the nodes in the file that have yet to join (ids from
        # `first_free_id` upwards). Any other node in the file has been removed from the cluster.
        peers = {id: address for id, address in peers.items() if id >= first_free_id} | current_peers
        new_id = node or max(new_id, first_free_id)
    except PenstockError as error:
        output.print_note(
            f"the broker could not be asked for its current nodes: {error}. So the new node knows only the nodes in "
            f"{cluster_file}, "
            "and can join only if one of them still belongs to the cluster"
        )

    if new_id in peers:
        raise InvalidArgument(f"the cluster has a node {new_id} already", "leave out --node, or give a new id")
    # If the broker has no users, listen for clients on loopback only. A public endpoint would turn on authentication
    # for this node alone.
    peers[new_id] = address = address_at(host, new_id, ensure_key(directory), None if config.has_users else "127.0.0.1")

    # Copy the shared settings that differ from their defaults. Each change is a pattern and its replacement. In the
    # example file, the line of `max_value` is commented out.
    settings = _format_shared_settings(config)
    defaults = _format_shared_settings(Config())
    replacements = [
        (rf"(?m)^{'# ' * (key == 'max_value')}{key} = \S+", f"{key} = {text}")
        for key, text in settings.items()
        if text != defaults[key]
    ]
    text = format_cluster_configuration(new_id, peers, (r"(?m)^join = false", "join = true "), *replacements)
    write_private_file(directory / EXAMPLE, text)

    add_command = (
        f"penstock cluster add {new_id} --client {address.client} --listen {address.listen} --publish {address.publish}"
    )
    add_command += f" --public-key={shlex.quote(address.key)}"
    output.print_item(
        {"node": new_id, "folder": str(directory), "public_key": address.key, "add": add_command}, options.json
    )
    output.print_note(f"Copy the directory to {host}, and run in it: penstock serve. Then run the command `add`")


def _format_shared_settings(config: Config) -> dict[str, str]:
    """Return the settings that all nodes must share, formatted for daemon.toml.

    For example, a new node with a smaller `map_size` would fill up early and block the other nodes.
    """
    cluster = config.cluster
    storage = config.storage
    return {
        "name": json.dumps(cluster.name),
        "election_timeout": f'"{cluster.election_ms}ms"',
        "heartbeat": f'"{cluster.heartbeat_ms}ms"',
        "map_size": str(storage.map_size_bytes),
        "max_message": str(storage.max_message_bytes),
        "max_value": str(storage.max_value_bytes),
    }


def _check_no_config(directories: Iterable[Path], force: bool) -> None:
    """Raise AlreadyExists if any directory has a daemon.toml, because an old file would not match the new ones."""
    existing = [str(directory / EXAMPLE) for directory in directories if (directory / EXAMPLE).exists()]
    if existing and not force:
        raise AlreadyExists(f"there is already a {', '.join(existing)}", "give another DIR, or --force to overwrite it")


def parse_hosts(text: str, option: str = "--nodes", hosts_max: int = 9) -> list[str]:
    """Parse "HOST1,HOST2,..." into a list of hosts. `option` is the name to use if InvalidArgument is raised."""
    hosts = [host.strip() for host in text.split(",")]
    if len(hosts) > hosts_max:
        raise InvalidArgument(f"{option} has {len(hosts)} hosts", f"give at most {hosts_max}")
    for host in hosts:
        if not HOST.fullmatch(host):
            raise InvalidArgument(f"{option} has the host {host!r}", "give addresses or names, separated by commas")
        if host.count(":") == 1:
            raise InvalidArgument(f"{option} has a port: {host}", "leave it out: each node gets ports of its own")
    return hosts

"""Writes and reads a node's directory as `penstock init` creates it: daemon.toml and the node's secret key."""

import contextlib
import os
import re
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ...common.errors import AlreadyExists
from ...common.system import system
from ...peers.node_address import Address
from ..common import output

if TYPE_CHECKING:
    from ...client import Client
    from ...protocol.users.addresses import Token

KEY_FILE: Final = "curve.key_secret"  # The default value of security.key_file.
# The file in the data directory to which the broker writes its endpoints once it is listening.
ENDPOINT_FILE: Final = "endpoint"
# The name of the configuration file, and of the commented example that ships with the package.
EXAMPLE: Final = "daemon.toml"
HOST_TOKEN: Final = "host.token"  # The file in the data directory of a host that runs only a pool.
GENERATED: Final = "# Penstock generates this file. Put your own settings into daemon.toml."
FIRST_PORT: Final = 7470  # The first port of node 1. Each further node starts PORT_STEP higher.
PORT_STEP: Final = 10


def address_at(host: str, node: int, public_key: str, client_host: str | None = None) -> Address:
    """Return a node's endpoints. Every node gets different ports, so several nodes can share a host.

    `client_host` is the host on which the node listens for clients, if it differs from `host`.
    """
    port = FIRST_PORT + PORT_STEP * (node - 1)
    url_host = f"[{host}]" if ":" in host and not host.startswith("[") else host
    # The three endpoints are `client`, `listen` and `publish`.
    return Address(
        f"tcp://{client_host or url_host}:{port}",
        f"tcp://{url_host}:{port + 1}",
        f"tcp://{url_host}:{port + 2}",
        public_key,
    )


def format_configuration(node: int, public_key: str) -> str:
    """Return the content of daemon.toml with the node's id, and with its public key in the example peer entry."""
    return _edit_example(
        (r"(?m)^id = 1\b", f"id = {node}"),
        (r"(?m)^# id = 1\b", f"# id = {node}"),
        (r'(?m)^# public_key = ".*?"', f'# public_key = "{public_key}"'),
    )


def format_cluster_configuration(node: int, peers: dict[int, Address], *changes: tuple[str, str]) -> str:
    """Return the content of daemon.toml for a node of a replicated broker. `changes` are extra regex substitutions."""
    return _edit_example(
        *changes,
        (r"(?m)^id = 1\b", f"id = {node}"),
        (r"(?m)^# (\[\[cluster\.peer\]\].*\n)(# .*\n)+", "\n".join([*peer_tables(peers.items())[1:], ""])),
        (r"(?m)^curve = false", "curve = true "),
    )


def peer_tables(peers: Iterable[tuple[int, Address]]) -> list[str]:
    """Return the lines of a [[cluster.peer]] table for each node, each table preceded by an empty line."""
    lines: list[str] = []
    for node, address in peers:
        lines += ["", "[[cluster.peer]]", f"id = {node}"]
        lines += [
            f'{key} = "{value}"'
            for key, value in zip(("client", "listen", "publish", "public_key"), address, strict=True)
            if value
        ]
    return lines


def _edit_example(*changes: tuple[str, str]) -> str:
    """Return the example daemon.toml with `changes` applied. Each pattern must match exactly once."""
    from importlib.resources import files  # Imported late to keep startup fast.

    text = files("penstock").joinpath(EXAMPLE).read_text(encoding="utf-8")
    for pattern, value in changes:
        text, count = re.subn(pattern, lambda _, value=value: value, text)  # type: ignore[misc]  # value is as it is
        assert count == 1, pattern
    return text


def ensure_key(directory: Path) -> str:
    """Return the public key of the node in `directory`, creating the directory and the key pair if needed."""
    from ...common.sockets.curve import make_keys, read_keys  # Imported late to keep startup fast.

    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    key_file = directory / KEY_FILE
    if placeholders := [str(path) for path in (directory / EXAMPLE, key_file) if path.is_dir()]:
        raise AlreadyExists(
            f"{placeholders[0]} is a directory, which a running broker keeps there so that jobs cannot create the file",
            f"stop that broker. If it was killed, run: rmdir {shlex.join(placeholders)}",
        )
    if not key_file.exists():
        return make_keys(key_file).public
    output.print_note(f"{key_file} exists and is kept")
    return read_keys(key_file).public


def node_token(data: Path, key_file: Path) -> Token | None:
    """Return a token made from the node's own key, which grants all rights. Return None if the node has no users yet.

    `data` is the node's data directory. Raise InvalidArgument if the address or key file is invalid.
    """
    from ...common.sockets.curve import read_keys
    from ...protocol.users.addresses import ADDRESS_FILE, Address, Token  # Imported late to keep startup fast.

    if not (data / ADDRESS_FILE).exists():
        return None

    address = Address.parse((data / ADDRESS_FILE).read_text())
    keys = read_keys(key_file)

    # Prefer the local endpoint. The advertised name may resolve only on other machines, or belong to a router.
    with contextlib.suppress(FileNotFoundError):  # The broker has not started yet.
        local_endpoint = (data / ENDPOINT_FILE).read_text().split()[0]
        other_nodes = {endpoint: key for endpoint, key in address.nodes.items() if key != keys.public}
        address = address._replace(nodes={local_endpoint: keys.public} | other_nodes)
    return Token(address, keys.secret)


def connect_with(token: Token, retry_for: float) -> Client:
    """Connect to the nodes that a token names, whatever PENSTOCK_ENDPOINT says."""
    from ...client import connect  # Imported late to keep startup fast.

    return connect(str(token.address), token=str(token), retry_for=retry_for)


def has_daemon(data: Path) -> bool:
    """Return whether one of this user's brokers is running in the data directory.

    This inspects the process instead of trying the lock, because taking the lock could make a starting broker fail.
    """
    from ...broker.storage.data_folder import LOCK  # Imported late to keep startup fast.

    try:
        pid = int((data / LOCK).read_text())
        lock = (data / LOCK).stat()
    except OSError, ValueError:
        return False
    # The lock may be held by another command, such as `penstock check`.
    return "serve" in system.command_line(pid) and system.has_open(pid, lock)


def write_private_file(path: Path, text: str) -> None:
    """Write a file that only its owner may read."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as file:
        os.fchmod(file.fileno(), 0o600)  # The mode passed to `os.open` does not apply to an existing file.
        file.write(text)

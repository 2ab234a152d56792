"""The `penstock relay` command, the remote end of an address such as ssh://ana@login.example.org."""

import os
import socket
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from ...broker.config import Config
from ...common.errors import Closed, InvalidArgument
from ...common.text.ssh_addresses import is_ssh
from ..common.options import DEFAULT_ENDPOINT, Command, Options
from .node_folder import ENDPOINT_FILE, has_daemon

CHUNK_BYTES = 2**18
STDIN = 0
STDOUT = 1


@click.command(cls=Command)
@click.argument("folder", required=False)
@click.pass_obj
def relay(options: Options, folder: str | None) -> None:
    """Connect stdin and stdout to a broker (used over SSH).

    You do not normally run this command yourself. A client on another machine runs it through ssh when its --endpoint
    looks like ssh://ana@login.example.org.

    FOLDER is the directory in which the broker was started. By default, the relay connects to the broker that other
    commands on this machine use, or to the broker in the working directory.
    """
    from ...client.connection.ssh_command import RELAY_MARK
    from ...client.connection.ssh_link import write_all  # Imported late to keep startup fast.

    if sys.stdin.isatty():
        example = f"ssh://{socket.gethostname()}"
        raise InvalidArgument(
            "stdin is a terminal",
            f"clients run this command through ssh, for example: penstock --endpoint {example} status",
        )

    with _connect_first(_find_endpoints(options, folder)) as daemon, suppress(ConnectionError):
        # Send the marker that tells the client where the broker's data begins, and then copy in both directions.
        write_all(STDOUT, RELAY_MARK)
        threading.Thread(target=_forward_stdin, args=(daemon,), daemon=True).start()
        # If stdout breaks, keep reading and discard the data, so that the broker's connection stays open.
        is_stdout_open = True
        while data := daemon.recv(CHUNK_BYTES):
            if is_stdout_open:
                try:
                    write_all(STDOUT, data)
                except OSError:
                    is_stdout_open = False


def _find_endpoints(options: Options, directory: str | None) -> Sequence[str]:
    """Return the endpoints of the broker to relay to. Raise Closed if no broker is running in `directory`.

    With a `directory`, change into it and use the broker that runs there. Otherwise use the endpoints that other
    commands on this machine use. If that is only the default endpoint, prefer a broker in the working directory.
    """
    from ...client.login.keys import endpoints_despite_login  # Imported late to keep startup fast.

    if directory is None:
        try:
            candidates: Sequence[str] = options.endpoints
        except InvalidArgument:  # The client has a login of its own, so the relay needs only the endpoints.
            endpoints = endpoints_despite_login(()) if options.user is None else None
            if endpoints is None:
                raise
            candidates = tuple(endpoints)

        # An SSH endpoint may point back to this machine, which would start relays endlessly.
        if any(map(is_ssh, candidates)):
            host = socket.gethostname()
            raise InvalidArgument(
                f"commands on {host} use {candidates[0]}", f"name the directory of the broker: ssh://{host}/FOLDER"
            )
        if candidates == (DEFAULT_ENDPOINT,):
            return _read_local_endpoints() or candidates
        return candidates

    os.chdir(directory)
    if not (local_endpoints := _read_local_endpoints()):
        raise Closed(f"no broker of this user runs in {Path.cwd()}", "start it there, or name its directory")
    return local_endpoints


def _read_local_endpoints() -> Sequence[str]:
    from ...broker import config_file  # Imported late to keep startup fast.

    source = config_file.find_default()
    settings = Config() if source is None else config_file.load(source)
    data = Path(settings.node.data)
    return (data / ENDPOINT_FILE).read_text().splitlines() if has_daemon(data) else ()


def _connect_first(endpoints: Sequence[str]) -> socket.socket:
    """Return a socket connected to the first endpoint that accepts. Raise Closed if none does."""
    from ...client.connection.plain_socket import open_raw_socket  # Imported late to keep startup fast.

    for endpoint in endpoints:
        with suppress(OSError):
            daemon = open_raw_socket(endpoint)
            daemon.settimeout(None)
            return daemon
    raise Closed(
        f"no broker answers at {', '.join(endpoints)} of {socket.gethostname()}",
        "start it there; if the login node's name resolves to several machines, use the name of the right machine",
    )


def _forward_stdin(daemon: socket.socket) -> None:
    """Copy stdin to the broker until the client disconnects.

    If the SSH connection breaks without a goodbye, the client needs several seconds to reconnect, and must keep its
    leases meanwhile. So the relay leaves the broker's connection open. The broker closes it after 15 s of silence.
    """
    from ...client.connection.ssh_command import FAREWELL

    with suppress(OSError):
        while data := os.read(STDIN, CHUNK_BYTES):
            daemon.sendall(data.removesuffix(FAREWELL))
            if data.endswith(FAREWELL):
                daemon.shutdown(socket.SHUT_RDWR)

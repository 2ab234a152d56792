"""Fetches the address of a broker that has users and is reachable only through SSH.

The address contains the node's public key and the realm, a random string that identifies the broker.
"""

from __future__ import annotations

import subprocess
from tempfile import TemporaryFile

from ...common.errors import InvalidArgument, NotFound
from ...common.text.ssh_addresses import is_ssh, read_ssh, to_reach
from ...protocol.users.addresses import ADDRESS_PREFIX, Address
from ..connection.ssh_command import command, failure
from .discovery import address_in

NONE_HERE = 3  # the exit code of `penstock address` if there is no broker with users


def address_behind(endpoint: str) -> Address:
    """Run `penstock address` through SSH, and return the result. Raises an error that explains any failure."""
    way = read_ssh(endpoint)
    with TemporaryFile() as stderr:  # use a file, because a shared SSH connection would keep a pipe open
        words = command(way, may_ask=True, verb="address")
        asked = subprocess.run(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=stderr, check=False)
        if asked.returncode:
            if asked.returncode == NONE_HERE:
                raise NotFound(
                    f"there is no broker with users behind {endpoint}",
                    f"a broker without users needs no login: export PENSTOCK_ENDPOINT={endpoint}",
                )
            stderr.seek(0)
            why, error = failure(way, asked.returncode, stderr.read().decode(errors="replace"))
            raise error or InvalidArgument(why, f"ask there: ssh {way.host} penstock address")
    lines = asked.stdout.decode(errors="replace").splitlines()
    (line,) = [line for line in lines if line.startswith(ADDRESS_PREFIX)][-1:] or [""]
    address = Address.parse(line)
    if len(address.nodes) > 1:
        raise InvalidArgument(
            f"the broker behind {endpoint} has {len(address.nodes)} nodes",
            "give an address that reaches each node, for example through tunnels",
        )
    return address._replace(nodes=dict.fromkeys([endpoint], *address.nodes.values()))


def address_of(text: str) -> Address:
    """Return the address of the broker to log in to.

    `text` is an address, the URL of an address, or an SSH endpoint.
    """
    return address_behind(to_reach(text)) if is_ssh(text) else address_in(text) or Address.parse(text)

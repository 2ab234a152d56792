"""Fetches the address of a broker that has users and is reachable only through SSH.

The address contains the node's public key and the realm, a random string that identifies the broker.
"""

import subprocess
from tempfile import TemporaryFile

from ...common.errors import InvalidArgument, NotFound
from ...common.text.ssh_addresses import is_ssh, read_ssh, to_reach
from ...protocol.users.addresses import ADDRESS_PREFIX, Address
from ..connection.ssh_command import build_ssh_command, explain_failure
from .discovery import address_in

NO_BROKER_EXIT_CODE = 3  # the exit code of `penstock address` if there is no broker with users


def fetch_address_over_ssh(endpoint: str) -> Address:
    """Run `penstock address` through SSH, and return the result. Raises an error that explains any failure."""
    ssh_target = read_ssh(endpoint)
    with TemporaryFile() as stderr:  # use a file, because a shared SSH connection would keep a pipe open
        # With `may_ask`, SSH may prompt the user, for example for a password.
        argv = build_ssh_command(ssh_target, may_ask=True, verb="address")
        process = subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=stderr, check=False)
        if process.returncode:
            if process.returncode == NO_BROKER_EXIT_CODE:
                raise NotFound(
                    f"there is no broker with users behind {endpoint}",
                    f"a broker without users needs no login: export PENSTOCK_ENDPOINT={endpoint}",
                )
            stderr.seek(0)
            reason, error = explain_failure(ssh_target, process.returncode, stderr.read().decode(errors="replace"))
            raise error or InvalidArgument(reason, f"ask there: ssh {ssh_target.host} penstock address")

    lines = process.stdout.decode(errors="replace").splitlines()
    # Take the last line that looks like an address. If there is none, parsing "" raises the error.
    (line,) = [line for line in lines if line.startswith(ADDRESS_PREFIX)][-1:] or [""]
    address = Address.parse(line)
    if len(address.nodes) > 1:
        raise InvalidArgument(
            f"the broker behind {endpoint} has {len(address.nodes)} nodes",
            "give an address that reaches each node, for example through tunnels",
        )
    # Keep the key of the only node, but replace its endpoint with the SSH endpoint.
    return address._replace(nodes=dict.fromkeys([endpoint], *address.nodes.values()))


def address_of(text: str) -> Address:
    """Return the address of the broker to log in to.

    `text` is an address, the URL of an address, or an SSH endpoint.
    """
    if is_ssh(text):
        return fetch_address_over_ssh(to_reach(text))
    return address_in(text) or Address.parse(text)

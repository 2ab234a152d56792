"""Checks a host before it starts a cluster, and tells the user what changes."""

import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...broker.config import Config
from ...broker.storage.data_folder import DATA
from ...client.login import contexts
from ...common.errors import InvalidArgument
from ...common.text.endpoints import parse
from ...peers.node_address import Address
from ...protocol.users.addresses import ADDRESS_FILE
from ..common import output
from ..common.exit_codes import Refused
from .port_checks import first_unreachable, is_local_host, listening

CALL_WAIT_S: Final = 0.6  # The nodes of a cluster dial a missing node about three times within this time.


def check_name(address: Address) -> None:
    """Raise an error if the first node's name does not lead to this host, or if other nodes are calling that name."""
    # Hold all three ports of the node, which also checks that they are free.
    with listening(address.client, accepts=False), listening(address.publish):
        with listening(address.listen) as reached:
            host = parse(address.client).host
            # Unless the name is known to be local, connect to it and see whether the connection arrives here.
            if not is_local_host(host) and (first_unreachable([address.listen]) or not reached.wait(CALL_WAIT_S)):
                example = f"--host {socket.gethostname()}"
                hint = f"give the name or address by which the other hosts reach it, such as {example}"
                raise InvalidArgument(f"--host is {host}, but that name does not lead to this host", hint)
        # Then wait briefly for connections from the nodes of an existing cluster.
        with listening(address.listen, needs_greeting=True) as called:
            if called.wait(CALL_WAIT_S):
                raise Refused(
                    "the nodes of an existing cluster are calling this host, so it does not start a second cluster",
                    "run the command in the directory that has this node's data. If the data is lost, run "
                    f"`penstock cluster remove {host} --yes` on another host, and use --join here. To give up the "
                    "old cluster, stop its nodes first",
                )


def announce_new_cluster(config: Config, address: Address) -> None:
    """Tell the user what starting a cluster means for the data, the logins and the settings on this host."""
    data = Path(config.node.data)
    default = Config()
    # Without the DATA file, the broker is new. With it but without ADDRESS_FILE, the broker has had no users so far.
    if not (data / DATA).exists():
        old_logins = []
        with suppress(InvalidArgument):  # Saving the new login will report a damaged file.
            old_logins = [
                name for name, token in contexts.load().tokens.items() if address.client in token.address.nodes
            ]
        output.print_note(f"This host starts a new cluster, with its data in {data.absolute()}.")
        if old_logins:
            output.print_note(
                f"warning: this host already was a node of another cluster, whose login {old_logins[0]} is kept. "
                "If you want that cluster, stop this command, and run it in the directory that has the old data"
            )
    elif not (data / ADDRESS_FILE).exists():
        output.print_note(
            "The broker keeps its data, and has users from now on. Other Unix users must log in, running programs must "
            "be restarted, and the existing jobs belong to nobody."
        )

    # List the settings that differ from their defaults, because the other hosts need them too.
    is_changed = {
        "election_timeout": config.cluster.election_ms != default.cluster.election_ms,
        "heartbeat": config.cluster.heartbeat_ms != default.cluster.heartbeat_ms,
        "max_value": config.storage.max_value_bytes is not None,
        "[limits]": config.limits != default.limits,
        "[notify]": config.notify != default.notify,
    }
    if names := ", ".join(filter(is_changed.get, is_changed)):
        output.print_note(f"Copy these settings into the daemon.toml of each other host: {names}.")

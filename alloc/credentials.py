"""Provides the endpoints and the token with which an allocation's pools connect to the broker."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ..client import Client
from ..common.errors import NotFound
from ..common.text.ssh_addresses import is_ssh
from .allocator import Allocator
from .script import job_name

# Extra lifetime for an allocation's token, in seconds, because the allocation may wait a long time for nodes.
WAITING_S: Final = 30 * 86_400.0


def make_connection_variables(
    client: Client, endpoints: Sequence[str], allocator: Allocator, tag: str
) -> dict[str, str]:
    """Return the environment variables that an allocation's pools need to reach all nodes of the broker.

    If the broker has users, this creates a token that may pull from the allocator's queues and has the allocator's
    `scope`. The token expires at most `WAITING_S` after the allocation ends.
    """
    # `kind` is None if the broker has no users. The pools then need only the endpoints.
    if client.whoami().kind is None:
        # If the broker is reached through SSH, the addresses of its nodes are not reachable directly, so omit them.
        if any(map(is_ssh, endpoints)):
            return {"PENSTOCK_ENDPOINT": " ".join(endpoints)}
        members = [member.endpoint for member in client.cluster().members if member.endpoint]
        return {"PENSTOCK_ENDPOINT": " ".join(dict.fromkeys([*endpoints, *members]))}

    scope = [*(f"pull:{queue}" for queue in allocator.queue_names), *allocator.scope]
    return {"PENSTOCK_TOKEN": client.users.add_token(job_name(tag), scope, WAITING_S + allocator.time_ms / 1000)}


def withdraw_token(client: Client, tag: str) -> None:
    if client.whoami().kind is not None:
        with suppress(NotFound):
            client.users.revoke_token(job_name(tag))

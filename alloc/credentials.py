"""How the pools of an allocation find the broker, and with which token."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ..client import Client
from ..peers.errors import NotFound
from ..peers.texts.ssh_addresses import is_ssh
from .allocator import Allocator
from .script import job_name

WAITING_S: Final = 30 * 86_400.0  # nobody knows how long an allocation waits for its start


def connection_of(client: Client, endpoints: Sequence[str], allocator: Allocator, tag: str) -> dict[str, str]:
    """The variables by which the pools find all nodes of the cluster. If there are users, they get a token that may run
    the jobs of their queues, and do what the allocator allows. It outlives the allocation by no more than
    `WAITING_S`."""
    if client.whoami().kind is None:
        if any(map(is_ssh, endpoints)):  # whoever needs such a way reaches no node by its own address
            return {"PENSTOCK_ENDPOINT": " ".join(endpoints)}
        members = [each.endpoint for each in client.cluster().members if each.endpoint]
        return {"PENSTOCK_ENDPOINT": " ".join(dict.fromkeys([*endpoints, *members]))}
    scope = [*(f"pull:{queue}" for queue in allocator.queue_names), *allocator.scope]
    return {"PENSTOCK_TOKEN": client.users.add_token(job_name(tag), scope, WAITING_S + allocator.time_ms / 1000)}


def withdraw_token(client: Client, tag: str) -> None:
    if client.whoami().kind is not None:
        with suppress(NotFound):
            client.users.revoke_token(job_name(tag))

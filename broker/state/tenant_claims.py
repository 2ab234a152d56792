"""Keeps a tenant from using a deduplication id or an idempotency key (`once`) that another tenant has claimed.

A queue has one set of ids, and a user has one set of keys. Both record their tenant from `KEEPING_PROTOCOL` on. Jobs
without a tenant count as one tenant, whose name is `NO_TENANT`.
"""

from collections.abc import Collection, Iterable

from ...common.errors import AlreadyExists, InvalidArgument
from ...peers import commands as cmd
from ...protocol.message_options import NO_TENANT
from ...protocol.version import KEEPING_PROTOCOL
from ..queues.message_ids import KnownId
from ..queues.queue import Queue
from .state import State


def is_foreign_id(state: State, queue: Queue, known_id: KnownId, tenant: str) -> bool:
    """Return whether an id is known to belong to a job of another tenant.

    An id from an earlier protocol has no tenant of its own, but its job has one until it finishes. After that, only
    the log knows it (see `requests/older_claims.py`).
    """
    if known_id.tenant is not None:
        return known_id.tenant != tenant
    if state.protocol < KEEPING_PROTOCOL or queue.groups[""].has_ended(known_id.offset):
        return False
    holder: str = (queue.extents.at(known_id.offset).properties or {}).get("tenant", NO_TENANT)
    return holder != tenant


def make_foreign_id_error(id: str) -> AlreadyExists:
    """Return the refusal of another tenant's id. It names no job, so that no client takes that job for its own."""
    return AlreadyExists(
        f"the id {id!r} belongs to a job of another tenant",
        'all tenants of a queue share its ids, so put the tenant into the id, as in id=f"{tenant}-invoice-1"',
        is_of_other_tenant=True,
    )


def list_batches(command: cmd.Command) -> list[cmd.AppendMessages]:
    """Return the batches of messages for which the sender of a command has chosen the tenant."""
    match command:
        case cmd.AppendMessages():
            return [command]
        case cmd.Replace() | cmd.Call():
            return [cmd.AppendMessages(*command.append)]
        case cmd.Transact():
            return [cmd.AppendMessages(*fields) for fields in command.sends]
        case cmd.AddSchedule():
            return [command.job]
    return []


def list_tenants(command: cmd.Command) -> list[str]:
    """Return the tenants for which a command publishes messages, sorted."""
    return sort_tenants((batch.properties or {}).get("tenant", NO_TENANT) for batch in list_batches(command))


def sort_tenants(tenants: Iterable[str]) -> list[str]:
    """Return the distinct tenants of a request. Messages without one, such as events, count only if all are so."""
    distinct = set(tenants)
    return sorted(distinct - {NO_TENANT} or distinct)


def check_key_tenants(once: str, first_tenants: Collection[str], command: cmd.Command) -> None:
    """Raise InvalidArgument if a command repeats the key of a request that was made for other tenants.

    A repeated transaction may have read other rows, and so send fewer or more messages. So it counts as a repeat if it
    has any tenant in common with the first one, or if one of the two sends nothing.
    """
    tenants = set(list_tenants(command))
    if first_tenants and tenants and tenants.isdisjoint(first_tenants):
        raise InvalidArgument(
            f"the idempotency key {once!r} was used for another tenant",
            'all tenants share the keys, so put the tenant into the key, as in once=f"{tenant}-invoice-1"',
        )

"""Provides the index of a fair queue, and describes its users or tenants."""

from typing import Any, Final

from ...common.errors import LimitReached
from ...protocol.limits import TENANTS_MAX
from ...protocol.queue_options import BY_TENANT
from ..queues.fair_shares import FairShares, Key
from ..queues.queue import Queue
from .state import State

LISTED_MAX: Final = 100
STEP_WORK: Final = 2  # The cost of one step of `FairShares`, in the units of `State.work`.


def shares_of(state: State, queue: Queue, now_ms: int) -> FairShares | None:
    """Return the index of a fair queue, or None while it is still being built. Each call builds some more of it.

    A fair queue divides its deliveries among users or tenants, and the index tracks the jobs of each.
    """
    pending = queue.groups[""].pending  # A queue has a single consumer group, whose name is "".
    if not isinstance(pending.shares, FairShares) or pending.shares.is_bloated:
        pending.shares = FairShares(queue)

    shares = pending.shares
    is_complete = shares.catch_up(state.leases.values(), now_ms)
    # Move the index's count of steps to the broker's estimate of the work in this loop iteration.
    state.work += STEP_WORK * shares.work
    shares.work = 0
    return shares if is_complete else None


def check_tenant(state: State, queue: Queue, tenant: str) -> None:
    """Raise LimitReached if a fair queue cannot take jobs of a further tenant. This also keeps its index current."""
    shares = shares_of(state, queue, state.stamp_ms)
    is_new = queue.options.fair_by == BY_TENANT and shares is not None and tenant not in shares.tenants
    if is_new and shares is not None and len(shares.tenants) >= TENANTS_MAX:
        raise LimitReached(
            f"{TENANTS_MAX:,} tenants have unfinished jobs in {queue.name}, which is the limit",
            "try again when some are done, or use several queues",
        )


def name_of(state: State, key: Key) -> str:
    """Return the name for a key, which is a tenant's name or a user's id. The name is "" for jobs without either."""
    if isinstance(key, str):
        return key
    user = state.access.users.get(key)
    if user is not None:
        return user.name
    if key:
        return f"deleted user {key}"
    return ""


def tenants_info(state: State, queue: Queue, now_ms: int) -> dict[str, Any]:
    """Return the part of a fair queue's description that lists its largest tenants as [name, waiting, leased].

    While the queue's index is still being built, the result has only the field `is_counting`.
    """
    shares = shares_of(state, queue, now_ms)
    if shares is None:
        return {"is_counting": True}
    rows = [
        [name_of(state, tenant.key), tenant.unfinished - tenant.leased, tenant.leased]
        for tenant in shares.find_largest(LISTED_MAX)
    ]
    return {"tenants": rows, "tenant_count": len(shares.tenants)}

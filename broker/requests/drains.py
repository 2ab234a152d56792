"""Finds the pools and the queues that the requests `pool_drain` and `pool_resume` mean.

A *drain* keeps the jobs of one queue from one pool, or from all pools of a host if its `name` is empty. A *period* is a
time during which a pool ran.
"""

from typing import Final

from ...common.errors import InvalidArgument, LimitReached, NotFound, shown
from ...common.text.endpoints import is_same_host
from ...peers import commands as cmd
from ..state.pool_history import Drain
from ..state.state import State
from .proposals import NO_PAYLOAD, Args, Bounds, Proposal

DRAINS_MAX: Final = 5_000  # Every checkpoint has all drains.


def find_drains(state: State, op: str, args: Args) -> list[Drain]:
    """Return the drains that a request adds or removes. Raises NotFound or InvalidArgument."""
    target = args["pool"]
    pools = state.pools
    # Charge the scans to the main loop's work budget, at one unit for every four periods or drains.
    state.work += (len(pools.periods.values) + len(pools.drains)) >> 2

    if op == "pool_resume":
        drains = _select(target, sorted(pools.drains))
        hint = "give the host or the name with which it was drained; `penstock pool list` shows the drained pools"
        not_found = NotFound(f"nothing is drained under the name {shown(target)}", hint)
    else:
        # Search the running pools first. A host that is switched off can be drained too, so if nothing matches,
        # search the last pool of each host, which says which queues the host serves.
        periods = [*pools.periods.values.values()]
        latest = {period.host: period for period in periods}
        running = [period for period in periods if not period.how]  # `how` says how a period has ended.
        for candidates in running, latest.values():
            drains = _select(
                target, [Drain(queue, period.host, period.name) for period in candidates for queue in period.queues]
            )
            if drains:
                break
        # If the target is a host, drain all of its pools.
        drains = [drain._replace(name="") if is_same_host(target, drain.host) else drain for drain in drains]
        not_found = NotFound(f"there is no host or pool {shown(target)}", "`penstock pool list` shows hosts and names")

    if not drains:
        raise not_found
    return sorted({*drains})


def _select(target: str, drains: list[Drain]) -> list[Drain]:
    """Return the drains of the host `target`, or else the drains of the pool with that name.

    An exact host name takes precedence. Raises InvalidArgument if the matches are on several hosts.
    """
    matches = (
        [drain for drain in drains if drain.host == target]
        or [drain for drain in drains if is_same_host(target, drain.host)]
        or [drain for drain in drains if drain.name == target]
    )
    if len({drain.host for drain in matches}) > 1:
        raise InvalidArgument(f"{shown(target)} fits pools on several hosts", "give the whole name of one host")
    return matches


def propose_drain(op: str, args: Args, payload: bytes | None, bounds: Bounds) -> Proposal:
    drains = find_drains(bounds.state, op, args)
    is_drained = op == "pool_drain"
    if is_drained and len(bounds.state.pools.drains.union(drains)) > DRAINS_MAX:
        raise LimitReached(f"pools are drained from {DRAINS_MAX} queues already", "resume the hosts that are gone")
    return Proposal(cmd.DrainPools(tuple(map(tuple, drains)), is_drained), NO_PAYLOAD)

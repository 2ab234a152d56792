"""Finds the pools and the queues that the requests `pool_drain` and `pool_resume` mean."""

from __future__ import annotations

from typing import Final

from ...common.errors import InvalidArgument, LimitReached, NotFound, shown
from ...common.text.endpoints import is_same_host
from ...peers import commands as cmd
from ...protocol.version import DRAIN_PROTOCOL
from ..state.pool_history import Drain
from ..state.state import State
from .proposals import NO_PAYLOAD, Args, Bounds, Proposal, check_protocol

DRAINS_MAX: Final = 5_000  # Every checkpoint has all drains.


def find_drains(state: State, op: str, args: Args) -> list[Drain]:
    """Return the drains that a request adds or removes. Raises NotFound or InvalidArgument."""
    check_protocol(state, "drains pools", DRAIN_PROTOCOL)
    word = args["pool"]
    pools = state.pools
    state.work += (len(pools.periods.values) + len(pools.drains)) >> 2
    if op == "pool_resume":
        found = _select(word, sorted(pools.drains))
        hint = "give the host or the name with which it was drained; `penstock pool list` shows the drained pools"
        missing = NotFound(f"nothing is drained under the name {shown(word)}", hint)
    else:
        # A host that is switched off can be drained too. Its last pool then says which queues it serves.
        periods = [*pools.periods.values.values()]
        latest = {it.host: it for it in periods}
        running = [it for it in periods if not it.how]
        for known in running, latest.values():
            found = _select(word, [Drain(queue, it.host, it.name) for it in known for queue in it.queues])
            if found:
                break
        found = [it._replace(name="") if is_same_host(word, it.host) else it for it in found]
        missing = NotFound(f"there is no host or pool {shown(word)}", "`penstock pool list` shows hosts and names")
    if not found:
        raise missing
    return sorted({*found})


def _select(word: str, drains: list[Drain]) -> list[Drain]:
    """Return the drains of the host `word`, or else those of the pool with that name."""
    found = (
        [it for it in drains if it.host == word]
        or [it for it in drains if is_same_host(word, it.host)]
        or [it for it in drains if it.name == word]
    )
    if len({it.host for it in found}) > 1:
        raise InvalidArgument(f"{shown(word)} fits pools on several hosts", "give the whole name of one host")
    return found


def propose_drain(op: str, args: Args, payload: bytes | None, bounds: Bounds) -> Proposal:
    drains = find_drains(bounds.state, op, args)
    is_drained = op == "pool_drain"
    if is_drained and len(bounds.state.pools.drains.union(drains)) > DRAINS_MAX:
        raise LimitReached(f"pools are drained from {DRAINS_MAX} queues already", "resume the hosts that are gone")
    return Proposal(cmd.DrainPools(tuple(map(tuple, drains)), is_drained), NO_PAYLOAD)

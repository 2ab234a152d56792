"""The console page that shows the running pools and what each rank is doing."""

import time
from typing import Any

from starlette.datastructures import FormData

from ....client.connection.operations import drain_pools
from ....client.overview import make_name_filter
from ....client.types.info import PoolInfo
from ..page import Done, action, page
from ..studies import fetch_ended_pools
from ..view import View

ENDED_MAX = 50  # The most pools that are listed after they have stopped or were lost.


@page("/pools", "pools.html")
async def pools(view: View) -> dict[str, Any]:
    """Return the template values for the running and recently stopped pools.

    The query argument `match` filters them by pool name, host or queue.
    """
    running = await view.sampler.fetch_cached("pools", view.client.pools)
    matches_filter = make_name_filter(view.arg("match"))
    rows = [
        pool
        for pool in running
        if matches_filter(pool.name) or matches_filter(pool.host) or any(map(matches_filter, pool.queues))
    ]
    rows.sort(key=lambda pool: (pool.name, pool.host, pool.pid))
    now_ms = time.time() * 1000
    ended = [
        pool
        for pool in await fetch_ended_pools(view)
        if matches_filter(pool.name) or matches_filter(pool.host) or any(map(matches_filter, pool.queues))
    ]
    return {
        "may_drain": lambda pool: all(view.may("pause", queue) for queue in pool.queues),
        "rows": [(pool, _busy_fraction(pool, now_ms)) for pool in rows], "size": len(running), "now_ms": now_ms,
        "ended": ended[:ENDED_MAX],
    }  # fmt: skip


@action("/pools/drain")
async def drain(view: View, form: FormData) -> Done:
    host = await _drain_or_resume(view, "pool_drain", form)
    return Done(f"{host} finishes its jobs, and gets no more. You can switch it off once its pools are drained.")


@action("/pools/resume")
async def resume(view: View, form: FormData) -> Done:
    return Done(f"{await _drain_or_resume(view, 'pool_resume', form)} gets jobs again.")


async def _drain_or_resume(view: View, op: str, form: FormData) -> str:
    return str((await view.client._run(drain_pools(op, str(form.get("host", "")))))["host"])


def _busy_fraction(pool: PoolInfo, now_ms: float) -> float:
    """Return the fraction of time that a pool's ranks have been busy since the pool started."""
    elapsed_ms = max(1.0, now_ms - pool.started_ms) * pool.ranks
    return min(1.0, pool.busy_ms / elapsed_ms)

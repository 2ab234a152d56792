"""The console's home page, which shows whether anything is wrong and where."""

import asyncio
from collections.abc import Sequence
from heapq import nlargest
from typing import Any, Final

from ....client.alerts import (
    CLUSTER,
    LOW_DISK_BYTES,
    POOL,
    Alert,
    add_cause,
    find_cluster_alerts,
    find_pool_alerts,
    find_queue_alerts,
    may_wait,
    name_node,
)
from ....client.overview import QueueCounts
from ....client.types.cluster_info import ClusterInfo
from ....common.errors import NotFound
from ....protocol.queue_options import QUEUE, TOPIC
from ..charts import chart_of, spark_of
from ..feed import Feed, Line
from ..page import page
from ..selection import follow_names
from ..studies import fetch_ended_pools, recent_studies
from ..view import View

# The number of alerts, queues and events that the home page shows.
ALERTS_MAX = 5
QUEUES_MAX = 12
EVENTS_MAX = 8
NOTABLE: Final = (
    "job.dead", "queue.*", "topic.*", "group.*", "table.*", "schedule.paused", "schedule.skipped", "node.*", "member.*",
    "pool.*",
)  # fmt: skip


@page("/", "overview.html")
async def overview(view: View) -> dict[str, Any]:
    """Return the template values for the home page: totals, alerts, the busiest queues, pools and recent events."""
    counts, cluster, pools, events = await asyncio.gather(
        view.sampler.overview(),
        cluster_of(view),
        view.sampler.fetch_cached("pools", view.client.pools),
        _fetch_events(view),
    )
    alerts = [
        *(find_cluster_alerts(cluster) if cluster else ()),
        *find_pool_alerts(pools),
        *find_queue_alerts(counts.queues.values()),
    ]
    rows = [*counts.queues.values()]
    busiest = follow_names(
        view,
        rows,
        nlargest(QUEUES_MAX, rows, key=_activity),
        lambda listed: sorted(listed, key=_activity, reverse=True),
    )[:QUEUES_MAX]
    free_bytes = [member.room_bytes for member in cluster.members if member.room_bytes is not None] if cluster else []
    samples = view.sampler.samples
    return {
        "totals": counts.totals,
        "done": counts._done_counts(),
        "queues": sum(row.kind == QUEUE for row in counts.queues.values()),
        "topics": sum(row.kind == TOPIC for row in counts.queues.values()),
        "room": min(free_bytes, default=None),  # The free disk space of the fullest node.
        "low_room": LOW_DISK_BYTES,
        "chart": chart_of(samples),
        "alerts": await asyncio.gather(*(_explain_alert(view, alert) for alert in alerts[:ALERTS_MAX])),
        "more_alerts": len(alerts) - ALERTS_MAX,
        "busiest": [(counts.queues[name], spark_of(samples, name)) for name in busiest if name in counts.queues],
        "cluster": cluster,
        "name_node": name_node,
        "may_wait": may_wait,
        "pools": pools,
        "lost": [period for period in await fetch_ended_pools(view) if period.how == "lost"][:ALERTS_MAX],
        "studies": await recent_studies(view, [*counts.queues.values()], ALERTS_MAX),  # The newest job arrays.
        "events": events[:EVENTS_MAX],
    }


async def cluster_of(view: View) -> ClusterInfo | None:
    """Return the broker's nodes, or None if the user may not see them."""
    return await view.sampler.fetch_cached("cluster", view.client.cluster) if view.may("cluster") else None


async def _fetch_events(view: View) -> Sequence[Line]:
    feed = view.sampler.get_or_create("events", lambda: Feed(view.client, NOTABLE))
    return await view.sampler.fetch_cached("events", feed.lines)


def _activity(counts: QueueCounts) -> tuple[float, int]:
    return counts.published_rate + counts.settled_rate, counts.ready + counts.leased


async def _explain_alert(view: View, alert: Alert) -> Alert:
    if alert.kind in (CLUSTER, POOL) or not view.may("describe", alert.name):
        return alert
    try:
        return add_cause(
            alert, await view.sampler.fetch_cached(("describe", alert.name), lambda: view.client.describe(alert.name))
        )
    except NotFound:  # The queue has just been deleted.
        return alert

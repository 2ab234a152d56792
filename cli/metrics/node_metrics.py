"""Converts what a node reports about itself, the other nodes, the queues and the pools into metrics.

A scrape must stay cheap and small even with 10,000 queues. So it contains totals over all queues, which
`Client.overview` updates incrementally, and per-queue metrics for a limited number of queues.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ...client.types.histogram import Histogram
from ..notify.listing import pending
from .families import Families, Labels
from .queue_metrics import LISTED_MAX, OLDEST, STATES, add_jobs, add_queues, unfinished

if TYPE_CHECKING:
    from ...client import Client
    from ...client.overview import Overview, QueueCounts
    from ...client.types.cluster_info import ClusterInfo
    from ...client.types.info import PoolInfo


class NodeMetrics:
    """Reads the metrics of the node that `client` is connected to.

    `pattern` selects the queues and topics that get detailed metrics. `omitted` is the number of queues, topics and
    groups that had no metrics of their own in the last read.
    """

    def __init__(self, client: Client, pattern: str | None) -> None:
        self._client = client
        self._pattern = pattern
        self.omitted = 0
        self._overview: Overview | None = None

    def read(self) -> Families:
        """Return the current values of all metrics."""
        client = self._client
        values = Families()
        if self._overview is None:
            self._overview = client.overview()
        else:
            self._overview.refresh()
        status = client.status()
        node = {"node": str(status["node"])}
        values.add("up", 1, "Whether the broker answers.", {})
        _add_node(values, node, status)
        wait, run = (Histogram.from_body(status[name]) for name in ("wait_seconds", "run_seconds"))
        add_jobs(values, "job", node, wait, run, status["outcomes"])
        _add_cluster(values, node, client.cluster())
        _add_totals(values, node, self._overview.totals)
        self.omitted = add_queues(values, node, client, self._overview.queues, self._pattern)
        _add_pools(values, node, client.pools())
        if (notices := pending(client)) is not None:
            help = "Notices that cannot be delivered, and watches whose destination this node lacks."
            values.add("notices_failing", sum(bool(row["problem"]) for row in notices), help, node)
        return values


def _add_node(values: Families, node: Labels, status: Mapping[str, Any]) -> None:
    about = {key: str(status[key]) for key in ("version", "cluster", "durability")}
    values.add("info", 1, "Version, cluster and durability of the broker.", {**node, **about})
    values.add("primary", status["role"] == "primary", "Whether it is the primary.", node)
    values.add("term", status["term"], "The current term.", node)
    values.add("applied", status["applied"], "Index of the last applied log entry.", node)
    values.add("sessions", status["sessions"], "Sessions of clients.", node)
    values.add("parked", status["parked"], "Requests that wait, such as pulls for messages.", node)
    values.add("uptime_seconds", status["uptime_ms"] / 1000, "Time since the start.", node)
    ahead_s, offset_s = (status["clock"][name] / 1000 for name in ("ahead_ms", "offset_ms"))
    values.add("clock_ahead_seconds", ahead_s, "How far its wall clock is ahead of that of the primary.", node)
    values.add("clock_offset_seconds", offset_s, "How far the wall clock is ahead of the log.", node)
    failed = status["failed_entry"]
    values.add("failed_entry", failed[0] if failed else 0, "Log entry that the node cannot apply; 0: none.", node)
    values.add("skipped_entries", len(status["skipped_entries"]), "Log entries that were given up.", node)
    values.add("schedules", status["schedules"], "Schedules.", node)
    for name in status["stopped_schedules"]:
        help = "Schedules that paused themselves, at most 100."
        values.add("schedule_stopped", 1, help, {**node, "schedule": name})
    for key, value in status["storage"].items():
        values.add(f"storage_{key}", value, f"Storage, {key.replace('_', ' ')}.", node)
    for key, value in status["counters"].items():
        if key == "commit_max_ms":
            values.add("commit_max_seconds", value / 1000, "The longest commit since the start.", node)
        else:
            values.add(f"{key}_total", value, f"Since the start: {key.replace('_', ' ')}.", node)
    commits = Histogram.from_body(status["commit_seconds"])
    values.add("commit_seconds", commits, "How long the disk took to commit. All clients wait for it.", node)


def _add_cluster(values: Families, node: Labels, cluster: ClusterInfo) -> None:
    """Add the metrics about the other nodes. Only the primary knows their lag."""
    values.add("primary_known", cluster.primary is not None, "Whether the broker knows a primary.", node)
    has_vote = any(member.voter for member in cluster.members if member.node == cluster.node)
    values.add("voter", has_vote, "Whether the broker has a vote. One that was removed has none.", node)
    for member in cluster.members:
        labels = {**node, "member": str(member.node)}
        values.add("member_connected", member.connected, "Whether the member is connected.", labels)
        values.add("member_voter", member.voter, "Whether the member has a vote.", labels)
        values.add("member_lag_entries", member.lag, "Log entries that the member lacks.", labels)
        values.add("member_lag_bytes", member.lag_bytes, "Bytes of the log that the member lacks.", labels)
        values.add("member_room_bytes", member.room_bytes, "What the member has room for.", labels)


def _add_totals(values: Families, node: Labels, totals: QueueCounts) -> None:
    for state, count in zip(STATES, unfinished(totals), strict=True):
        help = "Messages of all queues and topics that are not done, by state."
        values.add("messages", count, help, {**node, "state": state})
    values.add("dead_letters", totals.dead, "Dead letters of all queues and topics that wait now.", node)
    values.add("message_bytes", totals.bytes, "Bytes of all messages.", node)
    values.add("oldest_seconds", totals.oldest_s or 0, OLDEST, node)


def _add_pools(values: Families, node: Labels, pools: Sequence[PoolInfo]) -> None:
    """Add the metrics of the pools. Pools report to the primary, so other nodes have none."""
    values.add("pools", len(pools), "Pools that run. Only the primary knows them.", node)
    for pool in pools[:LISTED_MAX]:
        labels = {**node, "host": pool.host, "pool": pool.name, "pid": str(pool.pid)}
        for state, ranks in (("busy", pool.busy), ("free", pool.ranks - pool.busy)):
            values.add("pool_ranks", ranks, "Ranks of a pool, by whether they have jobs.", {**labels, "state": state})
        for outcome, jobs in (("done", pool.done), ("failed", pool.failed)):
            values.add("pool_jobs_total", jobs, "Jobs done, and attempts that failed.", {**labels, "outcome": outcome})
        values.add("pool_busy_seconds_total", pool.busy_ms / 1000, "How long its ranks had jobs, all together.", labels)
        help = "Worker processes that were replaced, and new starts of all MPI ranks."
        values.add("pool_restarts_total", pool.restarts, help, labels)

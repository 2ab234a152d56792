"""Converts what a node reports about itself, the other nodes, the queues and the pools into metrics.

A scrape must stay cheap and small even with 10,000 queues. So it contains totals over all queues, which
`Client.overview` updates incrementally, and per-queue metrics for a limited number of queues.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ...client.types.histogram import Histogram
from ..notify.listing import list_pending_notices
from .families import Families, Labels
from .queue_metrics import LISTED_MAX, OLDEST_HELP, STATES, add_jobs, add_queues, count_unfinished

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
        families = Families()
        if self._overview is None:
            self._overview = client.overview()
        else:
            self._overview.refresh()

        status = client.status()
        node_labels = {"node": str(status["node"])}
        families.add("up", 1, "Whether the broker answers.", {})
        _add_node(families, node_labels, status)
        wait, run = (Histogram.from_body(status[name]) for name in ("wait_seconds", "run_seconds"))
        add_jobs(families, "job", node_labels, wait, run, status["outcomes"])
        _add_cluster(families, node_labels, client.cluster())
        _add_totals(families, node_labels, self._overview.totals)
        self.omitted = add_queues(families, node_labels, client, self._overview.queues, self._pattern)
        _add_pools(families, node_labels, client.pools())
        failing_count = sum(bool(row["problem"]) for row in list_pending_notices(client))
        help = "Notices that cannot be delivered, and watches whose destination this node lacks."
        families.add("notices_failing", failing_count, help, node_labels)
        return families


def _add_node(families: Families, node_labels: Labels, status: Mapping[str, Any]) -> None:
    """Add the metrics that a node reports about itself in `status`, the result of `Client.status`."""
    info_labels = {key: str(status[key]) for key in ("version", "cluster", "durability")}
    families.add("info", 1, "Version, cluster and durability of the broker.", {**node_labels, **info_labels})
    families.add("primary", status["role"] == "primary", "Whether it is the primary.", node_labels)
    families.add("term", status["term"], "The current term.", node_labels)
    families.add("applied", status["applied"], "Index of the last applied log entry.", node_labels)
    families.add("sessions", status["sessions"], "Sessions of clients.", node_labels)
    families.add("parked", status["parked"], "Requests that wait, such as pulls for messages.", node_labels)
    families.add("uptime_seconds", status["uptime_ms"] / 1000, "Time since the start.", node_labels)

    ahead_s, offset_s = (status["clock"][name] / 1000 for name in ("ahead_ms", "offset_ms"))
    families.add("clock_ahead_seconds", ahead_s, "How far its wall clock is ahead of that of the primary.", node_labels)
    families.add("clock_offset_seconds", offset_s, "How far the wall clock is ahead of the log.", node_labels)
    failed = status["failed_entry"]  # If an entry has failed, its index is the first item.
    families.add(
        "failed_entry", failed[0] if failed else 0, "Log entry that the node cannot apply; 0: none.", node_labels
    )
    families.add("skipped_entries", len(status["skipped_entries"]), "Log entries that were given up.", node_labels)
    families.add("schedules", status["schedules"], "Schedules.", node_labels)

    for name in status["stopped_schedules"]:
        help = "Schedules that paused themselves, at most 100."
        families.add("schedule_stopped", 1, help, {**node_labels, "schedule": name})

    for key, value in status["storage"].items():
        families.add(f"storage_{key}", value, f"Storage, {key.replace('_', ' ')}.", node_labels)
    for key, value in status["counters"].items():
        if key == "commit_max_ms":
            families.add("commit_max_seconds", value / 1000, "The longest commit since the start.", node_labels)
        else:
            families.add(f"{key}_total", value, f"Since the start: {key.replace('_', ' ')}.", node_labels)
    commits = Histogram.from_body(status["commit_seconds"])
    families.add("commit_seconds", commits, "How long the disk took to commit. All clients wait for it.", node_labels)


def _add_cluster(families: Families, node_labels: Labels, cluster: ClusterInfo) -> None:
    """Add the metrics about the other nodes. Only the primary knows their lag."""
    families.add("primary_known", cluster.primary is not None, "Whether the broker knows a primary.", node_labels)
    has_vote = any(member.voter for member in cluster.members if member.node == cluster.node)
    families.add("voter", has_vote, "Whether the broker has a vote. One that was removed has none.", node_labels)
    for member in cluster.members:
        labels = {**node_labels, "member": str(member.node)}
        families.add("member_connected", member.connected, "Whether the member is connected.", labels)
        families.add("member_voter", member.voter, "Whether the member has a vote.", labels)
        families.add("member_lag_entries", member.lag, "Log entries that the member lacks.", labels)
        families.add("member_lag_bytes", member.lag_bytes, "Bytes of the log that the member lacks.", labels)
        families.add("member_room_bytes", member.room_bytes, "What the member has room for.", labels)


def _add_totals(families: Families, node_labels: Labels, totals: QueueCounts) -> None:
    for state, count in zip(STATES, count_unfinished(totals), strict=True):
        help = "Messages of all queues and topics that are not done, by state."
        families.add("messages", count, help, {**node_labels, "state": state})
    families.add("dead_letters", totals.dead, "Dead letters of all queues and topics that wait now.", node_labels)
    families.add("message_bytes", totals.bytes, "Bytes of all messages.", node_labels)
    families.add("oldest_seconds", totals.oldest_s or 0, OLDEST_HELP, node_labels)


def _add_pools(families: Families, node_labels: Labels, pools: Sequence[PoolInfo]) -> None:
    """Add the metrics of the pools. Pools report to the primary, so other nodes have none."""
    families.add("pools", len(pools), "Pools that run. Only the primary knows them.", node_labels)
    for pool in pools[:LISTED_MAX]:
        labels = {**node_labels, "host": pool.host, "pool": pool.name, "pid": str(pool.pid)}
        for state, ranks in (("busy", pool.busy), ("free", pool.ranks - pool.busy)):
            families.add("pool_ranks", ranks, "Ranks of a pool, by whether they have jobs.", {**labels, "state": state})
        for outcome, jobs in (("done", pool.done), ("failed", pool.failed)):
            families.add(
                "pool_jobs_total", jobs, "Jobs and messages done, and failed attempts.", {**labels, "outcome": outcome}
            )
        families.add(
            "pool_busy_seconds_total", pool.busy_ms / 1000, "How long its ranks had jobs, all together.", labels
        )
        help = "Worker processes that were replaced, and new starts of all MPI ranks."
        families.add("pool_restarts_total", pool.restarts, help, labels)

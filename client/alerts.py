"""Alerts for operators, derived from the statistics that a client can request."""

__lazy_modules__ = ["penstock.client.types.queues"]

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from ..common.text.endpoints import parse
from ..common.units import age_text, count_text, size_text
from ..protocol.queue_options import QUEUE
from .types.queues import QueueInfo

if TYPE_CHECKING:
    from .overview import QueueCounts
    from .types.cluster_info import ClusterInfo, MemberInfo
    from .types.info import PoolInfo
    from .types.job_search import JobRow
    from .types.queues import TopicInfo
    from .types.users import ClientInfo

LATE_S: Final = 60.0  # a queue gets an alert once a message has waited this many seconds
FULL_FRACTION: Final = (
    0.95  # A queue counts as full at this fraction of its size limit, because the next batch may not fit.
)
LOW_DISK_BYTES: Final = 1 << 30  # a node gets an alert when it has fewer bytes of disk space left for messages
MANY_LEASED: Final = 10_000  # a client gets an alert when it has leased this many messages
# The alert for a full queue names a client that submitted more than this fraction of the queue's newest jobs.
DOMINANT_FRACTION: Final = 0.5
NOT_STARTED_TEXT: Final = "has not started yet; after --join, it waits for a third host"
# The values of `Alert.kind`, besides "queue" and "topic".
CLUSTER = "cluster"
SCHEDULE = "schedule"
CLIENT = "client"
POOL = "pool"


class Alert(NamedTuple):
    """A problem that needs an operator's attention.

    `kind` and `name` say what has the problem, such as a queue. `is_bad` is true for a serious problem, and false for a
    warning. `command` is a shell command that shows details or fixes the problem.
    """

    kind: str
    name: str
    text: str
    is_bad: bool
    command: str


def is_late(counts: QueueCounts) -> bool:
    """Return whether a queue has ready messages and its oldest message is older than `LATE_S`."""
    return counts.ready > 0 and (counts.oldest_s or 0) > LATE_S


def count_unfinished(counts: QueueCounts) -> int:
    return counts.ready + counts.delayed + counts.waiting + counts.leased


def host_of(member: MemberInfo) -> str:
    """Return the name by which the other nodes know a node's host, or "" for a broker that runs alone."""
    return parse(member.listen).host if member.listen else ""


def name_node(member: MemberInfo) -> str:
    """Return a node's number with its host, such as "2 (n2)"."""
    return f"{member.node} ({host})" if (host := host_of(member)) else str(member.node)


def may_wait(cluster: ClusterInfo, member: MemberInfo) -> bool:
    """Return whether a silent node may be the second host of a cluster, which starts only with the third."""
    return len(cluster.members) == 2 and not (member.voter or member.match or cluster.answers(member))


def find_cluster_alerts(cluster: ClusterInfo) -> list[Alert]:
    """Return alerts for a missing primary, for nodes that are down or low on disk space, and for a fragile majority.

    A node that has not started yet gets only a warning (`is_bad` is False). All other alerts are serious.
    """
    alerts = []
    command = "penstock node list"
    if cluster.primary is None:
        alerts.append(Alert(CLUSTER, "No primary", "no change can be confirmed", True, command))

    for member in cluster.members:
        name = f"Node {name_node(member)}"
        if may_wait(cluster, member):
            alerts.append(Alert(CLUSTER, name, NOT_STARTED_TEXT, False, command))
        elif not cluster.answers(member):
            duration = "" if member.heard_ms is None else f" for {age_text(member.heard_ms / 1000)}"
            alerts.append(Alert(CLUSTER, name, f"down{duration}", True, command))
        elif member.room_bytes is not None and member.room_bytes < LOW_DISK_BYTES:
            free_space = size_text(member.room_bytes)
            alerts.append(Alert(CLUSTER, name, f"only {free_space} left for messages", True, "penstock cluster status"))

    if risk := describe_risk(cluster):
        alerts.append(Alert(CLUSTER, "Cluster", risk, True, "penstock cluster status"))
    return alerts


def describe_risk(cluster: ClusterInfo) -> str:
    """Return a warning with a remedy if losing one more node would stop the replicated broker, and "" otherwise.

    A single node that was never part of a replicated broker gets no warning.
    """
    voters = [member for member in cluster.members if member.voter]
    is_single = len(cluster.members) == 1 and cluster.members[0].listen is None  # It listens for no other nodes.
    # `spare` is the number of nodes that can still be lost without losing the majority.
    if cluster.primary is None or is_single or cluster.majority.spare > 0:
        return ""

    # Explain why no node can be spared.
    missing = [member for member in voters if not cluster.answers(member)]
    if missing:
        reason = f"{len(voters) - len(missing)} of {len(voters)} nodes with a vote answer"
    else:
        reason = f"only {_format_nodes(voters)} {'has' if len(voters) == 1 else 'have'} a vote"

    # Suggest a remedy. A learner is a node that copies the log, but has no vote yet. In the strings below, "get one"
    # means "get a vote", because they follow the reason.
    learners = [member for member in cluster.members if not member.voter]
    silent = [member for member in learners if not cluster.answers(member)]
    if any(may_wait(cluster, member) for member in silent):
        remedy = f"{_format_nodes(silent)} {NOT_STARTED_TEXT}"
    elif silent:
        remedy = (
            f"{_format_nodes(silent)} would get one, but the primary does not reach "
            f"{'it' if len(silent) == 1 else 'them'}"
        )
    elif learners:
        remedy = f"{_format_nodes(learners)} will get one after copying the log"
    elif missing:
        remedy = f"start {_format_nodes(missing)}, or replace {'it' if len(missing) == 1 else 'them'}"
    else:
        remedy = "add a node"
    return f"one more loss stops it: {reason}; {remedy}"


def _format_nodes(members: Sequence[MemberInfo]) -> str:
    numbers = ", ".join(map(name_node, members))
    return f"node {numbers}" if len(members) == 1 else f"nodes {numbers}"


def find_queue_alerts(rows: Iterable[QueueCounts], stuck: Container[str] = ()) -> list[Alert]:
    """Return alerts for the queues and topics that have dead jobs, or whose ready messages are late or paused.

    Alerts about dead jobs come first, and then the longest waits. `stuck` names further queues and topics, which get an
    alert whatever their counts are. The alerts give only the counts; `add_cause` can add the reason.
    """
    troubled = [
        counts
        for counts in rows
        if counts.dead or is_late(counts) or (counts.paused and counts.ready) or counts.name in stuck
    ]
    troubled.sort(key=lambda counts: (not counts.dead, -(counts.oldest_s or 0), counts.name))
    return [
        Alert(counts.kind, counts.name, _describe_counts(counts), counts.dead > 0, _suggest_command(counts))
        for counts in troubled
    ]


def find_schedule_alerts(stopped: Iterable[str]) -> list[Alert]:
    """Return alerts for the schedules that have paused themselves. `stopped` has their names."""
    return [
        Alert(SCHEDULE, f"Schedule {name}", "has paused itself", True, f"penstock schedule show {name}")
        for name in stopped
    ]


def find_pool_alerts(pools: Iterable[PoolInfo]) -> list[Alert]:
    """Return alerts for the hosts on which a task keeps failing, although it works elsewhere."""
    return [
        Alert(POOL, f"Host {host}", f"keeps failing jobs of {queue}, while other hosts complete them", True,
              f"penstock events job.failed job.dead --about {queue} --after earliest")
        for host, queue in sorted({(pool.host, queue) for pool in pools for queue in pool.failing})
    ]  # fmt: skip


def find_handler_alerts(pools: Iterable[PoolInfo]) -> list[Alert]:
    """Return alerts for the handlers that cannot start, wait for the queue to which they send, or seem to hang."""
    return [
        Alert(POOL, f"Handler {handler.name} on {pool.host}", handler.problem, True, "penstock pool list")
        for pool in pools
        for handler in pool.handlers
        if handler.problem
    ]


def find_client_alerts(clients: Iterable[ClientInfo]) -> list[Alert]:
    """Return alerts for clients that hold so many messages that other consumers may starve, worst first."""
    hoarders = sorted((client for client in clients if client.leased >= MANY_LEASED), key=lambda client: -client.leased)
    return [
        Alert(CLIENT, f"Client {client.name}", f"has leased {count_text(client.leased)} messages", False,
                f"penstock client kick {client.id}")
        for client in hoarders
    ]  # fmt: skip


def add_main_submitter(alert: Alert, newest: Sequence[JobRow]) -> Alert:
    """Return the alert for a full queue, extended by the name of the client that submitted most of the `newest` jobs.

    The alert is unchanged if no single client submitted most of them.
    """
    counts = Counter(job.submitter for job in newest if job.submitter)
    ((submitter, count),) = counts.most_common(1) or ((None, 0),)  # The most frequent submitter, if there is any.
    if count <= DOMINANT_FRACTION * len(newest):
        return alert
    return alert._replace(text=f"{alert.text}, mostly by {submitter}")


def is_full(info: QueueInfo | TopicInfo) -> bool:
    return isinstance(info, QueueInfo) and (info.fullness or 0) >= FULL_FRACTION


def add_cause(alert: Alert, info: QueueInfo | TopicInfo, pools: Sequence[PoolInfo] = (), now_ms: int = 0) -> Alert:
    """Return a queue's alert, extended by the cause.

    The queue may be full, be held up by a key, have no consumer, or have only busy workers.
    `info` describes the queue, `pools` lists all pools, and `now_ms` is the broker's time.
    """
    if is_full(info):
        alert = alert._replace(text=f"{alert.text}, full")
    if info.blocking_key is not None:
        alert = alert._replace(text=f"{alert.text}, the key {info.blocking_key!r} holds up all other keys")

    # The other causes explain why the ready messages of a running queue are not being taken.
    if info.kind != QUEUE or not info.ready or info.paused:
        return alert
    if info.consumers == 0:
        return alert._replace(text=f"{alert.text}, no consumer")

    queue_pools = [pool for pool in pools if info.name in pool.queues]
    active_pools = [pool for pool in queue_pools if pool.drain not in ("draining", "drained")]
    if queue_pools and not active_pools:
        return alert._replace(text=f"{alert.text}, its pools are drained", command="penstock pool list")

    # If all ranks of the active pools are busy, name the job that has been running longest.
    busy_workers = [
        worker
        for pool in active_pools
        for worker in pool.workers
        if worker.since_ms is not None and worker.queue is not None
    ]
    if not busy_workers or any(pool.busy < pool.ranks for pool in active_pools):
        return alert

    longest_running = min(busy_workers, key=lambda worker: worker.since_ms or 0)
    running_s = max(0, now_ms - (longest_running.since_ms or 0)) / 1000
    cause = f"all ranks are busy, one with {longest_running.queue}/{longest_running.offset} for {age_text(running_s)}"
    return alert._replace(
        text=f"{alert.text}, {cause}", command=f"penstock job show {longest_running.queue}/{longest_running.offset}"
    )


def _describe_counts(counts: QueueCounts) -> str:
    parts = [f"{count_text(counts.dead)} dead"] if counts.dead else []
    if counts.paused and counts.ready:
        parts.append(f"paused with {count_text(counts.ready)} ready")
    elif is_late(counts):
        parts.append(f"{count_text(counts.ready)} ready, oldest {age_text(counts.oldest_s or 0)}")
    return ", ".join(parts) or f"{count_text(count_unfinished(counts))} unfinished"


def _suggest_command(counts: QueueCounts) -> str:
    if counts.kind != QUEUE:
        return f"penstock group list {counts.name}"
    if counts.dead:
        return f"penstock job list {counts.name} --status dead"
    return f"penstock queue resume {counts.name}" if counts.paused else f"penstock job explain {counts.name}"

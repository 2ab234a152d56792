"""Metrics of individual queues, topics and groups, limited to LISTED_MAX so that a scrape stays small.

With `--queues`, a queue's states add up to its unfinished messages, and dead letters are a metric of their original
queue rather than a separate queue.
"""

from collections.abc import Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from heapq import nlargest, nsmallest
from itertools import islice
from typing import TYPE_CHECKING, Final

from ...client.connection import operations
from ...client.types.histogram import Histogram
from ...client.types.queues import QueueInfo
from ...protocol.access import DEAD_SUFFIX
from ...protocol.job_status import ENDED
from ...protocol.queue_options import TOPIC
from .families import Families, Labels

if TYPE_CHECKING:
    from ...client import Client
    from ...client.overview import QueueCounts
    from ...client.types.queues import GroupInfo, Info

# The most queues and topics with their own metrics. The same limit applies to groups and to pools.
LISTED_MAX: Final = 200
OLDEST_HELP: Final = "Age of the oldest message that is not done; 0: there is none."
STATES: Final = ("ready", "delayed", "waiting", "leased")
CUMULATIVE_STATES: Final = (
    "done",
    "dead",
)  # The counts of done and dead messages are running totals that never decrease.


def add_queues(
    families: Families, node_labels: Labels, client: Client, queues: Mapping[str, QueueCounts], pattern: str | None
) -> int:
    """Add the metrics of the queues and topics that match `pattern`, and of their groups.

    If `pattern` is None, use the queues that most need attention. Return the number of queues, topics and groups that
    were omitted.
    """
    is_detailed = pattern is not None
    listed = _select_largest(queues.values(), pattern) if pattern is not None else _select_most_urgent(queues.values())
    omitted = len(queues) - len(listed)
    help = "Queues and topics without metrics of their own; see penstock metrics --queues."
    families.add("queues_omitted", omitted, help, node_labels)

    # Without --queues, a queue's dead letters are reported as a queue of their own.
    names = [queue.name for queue in listed]
    if not is_detailed:
        names += [queue.name + DEAD_SUFFIX for queue in listed if queue.dead]

    groups: list[tuple[str, GroupInfo]] = []
    for info in client._run(operations.describe_all(names)):
        _add_queue(families, node_labels, info, queues[info.name] if is_detailed else None)
        if info.kind == TOPIC:
            groups += [(info.name, group) for group in info.groups]
    # Only the output without --queues includes the running totals of done and dead messages.
    return omitted + _add_groups(families, node_labels, groups, STATES if is_detailed else STATES + CUMULATIVE_STATES)


def count_unfinished(counts: QueueCounts) -> tuple[int, ...]:
    """Return the number of messages in each of STATES."""
    return tuple(getattr(counts, state) for state in STATES)


def _select_largest(queues: Iterable[QueueCounts], pattern: str) -> list[QueueCounts]:
    """Return the queues that match `pattern` and have the most unfinished messages."""
    matching = [queue for queue in queues if fnmatchcase(queue.name, pattern)]
    return nsmallest(LISTED_MAX, matching, key=lambda queue: (-sum(count_unfinished(queue)), queue.name))


def _select_most_urgent(queues: Iterable[QueueCounts]) -> list[QueueCounts]:
    """Return the queues most likely to trigger an alert, picking alternately by backlog, age and dead letters."""
    rows = sorted(queues)  # Sorting these tuples sorts by queue name, which is their first field.
    if len(rows) <= LISTED_MAX:
        return rows
    rankings = (
        nlargest(LISTED_MAX, rows, key=lambda queue: sum(count_unfinished(queue))),
        nlargest(LISTED_MAX, rows, key=lambda queue: queue.oldest_s or 0),
        nlargest(LISTED_MAX, rows, key=lambda queue: queue.dead),
    )
    # Take the first queue of each ranking, then the second of each, and so on, without duplicates.
    ranked_queues = dict.fromkeys(queue for same_rank in zip(*rankings, strict=True) for queue in same_rank)
    return [*islice(ranked_queues, LISTED_MAX)]


def add_jobs(
    families: Families,
    prefix: str,
    labels: Labels,
    wait: Histogram | None,
    run: Histogram | None,
    outcomes: Mapping[str, int] | None,
) -> None:
    """Add the job times and outcomes since the node started. `prefix` is "queue" for one queue, or "job" for all."""
    families.add(f"{prefix}_wait_seconds", wait, "How long jobs were ready until a consumer got them.", labels)
    families.add(f"{prefix}_run_seconds", run, "How long consumers had jobs until they settled them.", labels)
    for outcome in ENDED:
        help = "Jobs that have ended, by outcome."
        families.add(f"{prefix}_settled_total", (outcomes or {}).get(outcome, 0), help, {**labels, "outcome": outcome})


def _add_queue(families: Families, node_labels: Labels, info: Info, counts: QueueCounts | None) -> None:
    """Add the metrics of a queue or topic. A topic's counts by state are reported per group instead.

    If `counts` is given, also add the dead letters and the other details of `--queues`.
    """
    kind = info.kind
    labels = {**node_labels, kind: info.name}
    families.add(f"{kind}_bytes", (counts or info).bytes, f"Bytes of the messages in the {kind}.", labels)
    families.add(f"{kind}_paused", info.paused, f"Whether the {kind} is paused.", labels)
    families.add(f"{kind}_published_total", info.next, f"Messages ever published to the {kind}.", labels)

    if counts is not None:
        families.add(f"{kind}_dead_letters", counts.dead, f"Dead letters of the {kind} that wait now.", labels)
        help = "Clients that wait for messages or have some. Only the primary knows them."
        families.add(f"{kind}_consumers", info.consumers, help, labels)
        if kind != TOPIC:
            add_jobs(families, "queue", labels, info.wait_seconds, info.run_seconds, info.outcomes)

    if isinstance(info, QueueInfo):
        help = "How much of its limits the queue has used, from 0 to 1. Only queues that refuse messages then have it."
        families.add("queue_full_ratio", info.fullness, help, labels)
        # A queue has exactly one group, which holds its counts.
        _add_backlog(families, "queue", labels, info.groups[0], STATES if counts else STATES + CUMULATIVE_STATES)


def _add_groups(
    families: Families, node_labels: Labels, groups: Sequence[tuple[str, GroupInfo]], states: Sequence[str]
) -> int:
    """Add the metrics of the groups that are furthest behind. Return the number of groups omitted."""
    # Each entry is a topic's name and a group. Sort by the largest lag, and then by the names.
    listed = nsmallest(LISTED_MAX, groups, key=lambda entry: (-entry[1].lag, entry[0], entry[1].name))
    omitted = len(groups) - len(listed)
    families.add("groups_omitted", omitted, "Groups of the listed topics that are left out.", node_labels)
    for topic, group in listed:
        _add_backlog(families, "group", {**node_labels, "topic": topic, "group": group.name}, group, states)
    return omitted


def _add_backlog(families: Families, prefix: str, labels: Labels, group: GroupInfo, states: Sequence[str]) -> None:
    """Add the backlog metrics of a queue or of a topic's group. `prefix` is "queue" or "group"."""
    help = "Messages that are not done, by state; without --queues also those that were ever done or dead."
    for state in states:
        families.add(f"{prefix}_messages", getattr(group, state), help, {**labels, "state": state})
    families.add(f"{prefix}_lag_messages", group.lag, "Messages that are not done.", labels)
    families.add(f"{prefix}_oldest_seconds", (group.oldest_ms or 0) / 1000, OLDEST_HELP, labels)

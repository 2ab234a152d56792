"""Builds the descriptions of queues, topics, groups and tables that clients can request."""

from typing import Any

from ...protocol.access import DEAD_SUFFIX
from ...protocol.queue_options import KEEP_RESULTS, QUEUE, TABLE, options_of
from ...protocol.version import KEEPING_PROTOCOL, LONG_LIFE_PROTOCOL
from ..queues.consumer_group import Group
from ..queues.extents import Extents
from ..queues.queue import Queue
from ..queues.queue_row import GroupRow, read_row
from ..queues.ranges import RangeSet
from ..queues.wall_clock import WallClock
from ..tables.table import Table
from .state import State

Figures = tuple[Any, ...]  # A queue's statistics for the `overview` request, as `figures_of` returns them.


def count_unfinished(group: Group, next_offset: int, now_ms: int) -> tuple[int, int, int, int]:
    """Return the numbers of ready, delayed, waiting (for parents) and leased messages."""
    # Pending messages are not delivered in offset order. They include all delayed and waiting messages.
    pending = group.pending
    leased = group.leased
    unfinished = group.count_unfinished(next_offset)
    if not pending.total:
        return unfinished - leased, 0, 0, leased

    ready = group.ready_count(next_offset, now_ms)
    waiting = pending.awaiting_parents
    delayed = unfinished - ready - waiting - leased
    return ready, delayed, waiting, leased


def group_info(group: Group, queue: Queue, now_ms: int) -> dict[str, Any]:
    """Return a group's message counts, its lag (the number of unfinished messages), and the age of the oldest one."""
    ready, delayed, waiting, leased = count_unfinished(group, queue.next, now_ms)
    lag = ready + delayed + waiting + leased
    # `floor` is the offset of the oldest unfinished message.
    oldest_ms = max(0, now_ms - queue.extents.at(group.floor).stamp_ms) if lag else None
    return {
        "name": group.name,
        "ready": ready,
        "delayed": delayed,
        "waiting": waiting,
        "leased": leased,
        "done": group.done,
        "dead": group.dead,
        "floor": group.floor,
        "lag": lag,
        "oldest_ms": oldest_ms,
    }


def queue_info(state: State, queue: Queue, now_ms: int, group_name: str | None = None) -> dict[str, Any]:
    """Describe a queue or topic: its options, its size, and its message counts, both per group and in total.

    If `group_name` is given, only the group with that name is included.
    """
    names = sorted(queue.groups) if group_name is None else [group_name]
    groups = [group_info(queue.groups[name], queue, now_ms) for name in names]
    # Add the cost of counting the ready messages to the work estimate of this loop iteration. The count scans the
    # one-second buckets of delayed messages, and eight of them cost one unit.
    state.work += sum([queue.groups[name].pending.bucket_count for name in names]) >> 3
    info: dict[str, Any] = {
        "name": queue.name,
        "kind": queue.kind,
        "options": options_of(queue.options, queue.kind),
        "paused": queue.paused,
        "created_ms": queue.clock.at(queue.created_ms),
        "bytes": queue.bytes,
        "oldest_ms": queue.oldest_ms(now_ms),
        "next": queue.next,
        "first": queue.first_needed,
        "groups": groups,
        "dead_letters": _count_dead_letters(state, queue),
    }

    for field in ("ready", "delayed", "waiting", "leased", "done", "dead"):
        info[field] = sum(group[field] for group in groups)
    # List the names of the retry options that were set for the queue.
    if queue.kind == QUEUE and state.protocol >= LONG_LIFE_PROTOCOL and (overrides := queue.overrides()):
        info["overrides"] = [*overrides]
    if state.protocol < KEEPING_PROTOCOL:
        info["options"].pop(KEEP_RESULTS, None)
    elif (dropped := queue.outcomes.dropped).cause:
        info["dropped_results"] = {"until_ms": queue.clock.at(dropped.until_ms), "cause": dropped.cause}
    return info


def _count_dead_letters(state: State, queue: Queue) -> int:
    """Return the number of messages in the separate dead-letter queue of a queue or topic."""
    letters = state.queues.get(dead_letter_name(state, queue))
    return 0 if letters is None or letters is queue else letters.groups[""].count_unfinished(letters.next)


def dead_letter_name(state: State, queue: Queue) -> str:
    """Return the name of the dead-letter queue for a queue or topic, whether or not it exists.

    A dead-letter queue is its own dead-letter queue.
    """
    name = queue.name if queue.name.endswith(DEAD_SUFFIX) and queue.kind == QUEUE else queue.name + DEAD_SUFFIX
    while (existing := state.queues.named.get(name)) is not None and existing.kind != QUEUE:
        name += DEAD_SUFFIX
    return name


def figures_of(queue: Queue, now_ms: int) -> Figures:
    """Return a queue's statistics for `overview`, in the order that docs/reference/protocol.md lists them.

    The result stays the same while nothing happens, because it has the oldest message's timestamp instead of its age.
    """
    ready = delayed = waiting = leased = done = dead = 0
    # `oldest` becomes the offset of the oldest message that some group has not finished (the lowest `floor`).
    oldest = next_offset = queue.next
    for group in queue.groups.values():
        counts = count_unfinished(group, next_offset, now_ms)
        ready += counts[0]
        delayed += counts[1]
        waiting += counts[2]
        leased += counts[3]
        done += group.done
        dead += group.dead
        if group.floor < oldest:
            oldest = group.floor

    oldest_at_ms = queue.clock.at(queue.extents.at(oldest).stamp_ms) if oldest < next_offset else None
    return (
        queue.name, queue.kind, queue.paused, ready, delayed, waiting, leased, done, dead, queue.bytes, next_offset,
        oldest_at_ms,
    )  # fmt: skip


def read_stored_figures(state: State, queue_id: int) -> Figures:
    """Return a queue's statistics for `overview` from its checkpoint row, without loading the queue.

    The fields are the same as in `figures_of`. All unfinished messages count as ready, and none as delayed, waiting or
    leased.
    """
    row = read_row(state.rows, queue_id)
    groups = [GroupRow(*fields) for fields in row.groups]
    # A group has finished the messages below its `floor`, and the later ones in `ended`.
    ready = sum([row.next - group.floor - RangeSet.unpack(group.ended).total for group in groups])
    oldest_extent = Extents(queue_id, state.rows).at(min([group.floor for group in groups])) if ready else None
    return (
        row.name, row.kind, row.paused, ready, 0, 0, 0, sum([group.done for group in groups]),
        sum([group.dead for group in groups]), row.size, row.next,
        oldest_extent and state.clock.at(oldest_extent.stamp_ms),
    )  # fmt: skip


def table_info(table: Table, clock: WallClock) -> dict[str, Any]:
    """Return the description of a table that is sent to clients."""
    return {
        "name": table.name,
        "kind": TABLE,
        "options": options_of(table.options, TABLE),
        "created_ms": clock.at(table.created_ms),
        "rows": table.rows,
        "bytes": table.bytes,
    }

"""Decides when a queue drops results that it has kept beyond their TTL (the option `keep_results`).

A queue drops its results in the order in which the jobs finished, by advancing the time `Outcomes.dropped`. That time
is replicated, so that a new primary finishes dropping an array instead of keeping a part of it.
"""

from itertools import islice
from typing import Final

from ...peers import commands as cmd
from ...protocol.queue_options import BY_DISK, BY_SIZE
from ..queues.outcomes import JOB_BYTES, weigh_results
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from .turn_context import TurnContext

STEPS_MAX: Final = 100  # One command drops the outcomes of at most this many log entries, or this many arrays.
SHORT_BYTES: Final = 1 << 30  # A disk with more room than this is never short.
SHORT_RATIO: Final = 4  # Below that, a disk is short if the broker's data is this many times as large as the room.
SPARED_BYTES: Final = 1 << 20  # A short disk leaves each queue this much, since dropping it would gain too little.


def check_disk_short(context: TurnContext) -> bool:
    """Return whether this node, or another node that publishing waits for, is running out of space.

    That includes a request which was refused since the last call, unless it would not fit into an empty broker either.
    """
    refused_bytes = context.refused_bytes
    context.refused_bytes = 0
    usage = context.disk.usage()
    cluster = context.cluster_room
    other_nodes = set(context.raft.members.voters) - cluster.passed_over - {context.raft.node}
    room_bytes: int = min([usage["room_bytes"], *(cluster.reported.get(node, SHORT_BYTES) for node in other_nodes)])
    if room_bytes < refused_bytes < room_bytes + usage["used_bytes"]:
        return True
    return room_bytes < SHORT_BYTES and SHORT_RATIO * room_bytes < usage["used_bytes"]


class OlderResults:
    """Plans the drops of one scan of all queues. If the disk is short, each queue gives up a quarter of its results."""

    def __init__(self, is_disk_short: bool) -> None:
        self.is_disk_short = is_disk_short
        self.has_made_room = False  # This is true once results were dropped because the disk is short.
        self._short_limits: dict[int, int] = {}  # The keys are queue ids.

    def plan_drop(self, queue: Queue, passed_index: int, latest_ms: int) -> cmd.DropResults | None:
        """Return the command that drops the next results of a queue, or None if they may all stay.

        The outcomes up to the log entry `passed_index` have been dropped already, but some are still needed. Results
        that are newer than `latest_ms` must stay.
        """
        limit_bytes = queue.options.keep_results
        assert limit_bytes is not None
        weight = weigh_results(queue.outcomes.bytes, queue.outcomes.counts.total, queue.arrays.count)
        cause = BY_SIZE
        if self.is_disk_short and weight <= limit_bytes:
            limit_bytes = self._short_limits.setdefault(queue.id, max(SPARED_BYTES, weight * 3 // 4))
            cause = BY_DISK
        if weight <= limit_bytes:
            return None

        until_ms = _find_drop_time(queue, passed_index, latest_ms, limit_bytes)
        if until_ms <= queue.outcomes.dropped.until_ms:
            return None
        self.has_made_room |= self.is_disk_short
        return cmd.DropResults(queue.id, until_ms, cause)


def _find_drop_time(queue: Queue, passed_index: int, latest_ms: int, limit_bytes: int) -> int:
    """Return the next time up to which results must go, or -1 if no more can go.

    Some of these results may be needed still, or belong to an array that has ended later. The caller then asks again.
    """
    # An array may end after its last outcome, and an array of acked jobs has no outcomes.
    _, oldest_step = next(queue.outcomes.steps_after(passed_index), (0, []))
    oldest_ms = max([outcome.stamp_ms for outcome in oldest_step], default=latest_ms + 1)
    surplus_arrays = queue.arrays.count - limit_bytes // JOB_BYTES
    array_ids, _ = queue.arrays.find_ended_by(min(oldest_ms - 1, latest_ms), min(max(1, surplus_arrays), STEPS_MAX))
    if array_ids:
        return max(queue.arrays[id].ended_ms for id in array_ids)

    until_ms = -1
    size = queue.outcomes.bytes
    job_count = queue.outcomes.counts.total
    counted = RangeSet()
    for _, step in islice(queue.outcomes.steps_after(passed_index), STEPS_MAX):
        ended_ms = max([outcome.stamp_ms for outcome in step])
        if ended_ms > latest_ms:
            break
        until_ms = max(until_ms, ended_ms)
        size -= sum([outcome.size for outcome in step])
        job_count -= sum([outcome.count for outcome in step])
        for outcome in step:
            counted.include(outcome.first, outcome.first + outcome.count)
        if weigh_results(size, job_count, 0) <= limit_bytes:
            break

    # An array that ends by then also takes its earlier outcomes along. That may be enough, so stop there.
    array_ids, _ = queue.arrays.find_ended_by(until_ms, STEPS_MAX)
    arrays = sorted([queue.arrays[id] for id in array_ids], key=lambda array: array.ended_ms)
    for array in arrays:
        uncounted = (gap for job_range in array.jobs for gap in counted.gaps(*job_range))
        if any(queue.outcomes.has_any(*gap) for gap in uncounted):
            return array.ended_ms
    return arrays[-1].ended_ms if len(arrays) == STEPS_MAX else until_ms

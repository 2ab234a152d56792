"""Waiting messages go to another queue, where they are new jobs. They stay in the log entry in which they lie."""

from __future__ import annotations

from heapq import merge
from typing import Any

from ...peers import commands as cmd
from ...peers.access import DEAD_SUFFIX
from ...peers.entry import Entry
from ...peers.errors import InvalidArgument
from ...peers.headers import ORIGIN_OFFSET, ORIGIN_QUEUE
from ...peers.job_status import JobStatus
from ...peers.queue_options import QUEUE
from ..queues.job_records import with_retry, with_saved
from ..queues.message_ranges import NEVER, READY, Extent, PendingRange, SavedValues
from ..queues.queue import Queue
from ..state.headers import headers_at, headers_of_retried
from ..state.job_status import job_queue
from ..state.sessions import Body
from ..state.state import State
from .cancel import take_waiting
from .dead_letters import append_shared
from .endings import make_room, record_outcome

QueuePart = tuple[Queue, int, int]  # messages [first, end) of a queue


def move(state: State, entry: Entry, command: cmd.Move) -> Body:
    """Move the oldest ready messages of a queue to another one. Delayed jobs and those that wait for parents stay."""
    queue, target = job_queue(state, command.queue), job_queue(state, command.target)
    if queue is target:
        raise InvalidArgument(f"target is {target.name}, which is where they are", "name another queue")
    group = queue.groups[""]
    pending = group.pending.ready_ranges(state.stamp_ms, blocked=True)
    parts: list[QueuePart] = []
    left = command.limit
    for start, stop in merge(((item.first, item.end) for item in pending), group.fresh(queue.next)):
        stop = min(stop, start + left)
        left -= stop - start
        parts.append((queue, start, stop))
        if not left:
            break
    make_room_for(state, target, parts, may_drop=True)
    first, count = target.next, command.limit - left
    for _, start, stop in parts:
        hand_over(state, queue, target, start, stop)
    if parts:
        state.emit("job.queued", target.name, first, count, moved_from=queue.name)
        state.wake(queue)
        state.drop_unneeded(queue)
    return {"moved": count}


def make_room_for(state: State, target: Queue, parts: list[QueuePart], may_drop: bool) -> None:
    """Make room for messages of other queues. Raises QueueFull, and then nothing has changed. `may_drop` False: refuse
    instead of dropping older messages, because these may be the ones that are about to be moved."""
    count = size = 0
    for queue, start, stop in parts:
        for extent, first, end in queue.extents.between(start, stop):
            count += end - first
            size += extent.size * (end - first) // extent.count
    if count and may_drop:
        make_room(state, target, count, size)
    elif count:
        target.check_room(count, size)


def hand_over(state: State, queue: Queue, target: Queue, start: int, stop: int, is_fresh: bool = False) -> int:
    """Append the waiting messages [start, stop) of a queue to another one, and end them in the first. Returns the
    offset of the first one in `target`. `is_fresh`: dead jobs that return to their queue leave behind what they have
    saved."""
    new = target.next
    for span in list(take_waiting(state, queue, start, stop)):
        place = target.next
        for extent, first, end in queue.extents.between(span.first, span.end):
            headers = _headers_for(target, extent.extra_headers, first - extent.first, is_fresh)
            at = append_shared(state, target, queue, extent, first, end, headers)
            priority = (extent.properties or {}).get("priority", 0)
            if priority and not target.options.ordered_by:
                item = PendingRange(at, at + end - first, 0, 0, priority, READY, NEVER)
                target.groups[""].add_pending(item)
            if queue.name.endswith(DEAD_SUFFIX):
                _record_retry(state, extent, first, end, target, at, is_fresh)
        if not queue.name.endswith(DEAD_SUFFIX):
            record_outcome(state, queue, span, JobStatus.CANCELLED, f"it was moved to {target.name}/{place}")
        queue.job_records.drop(span.first, span.end)
        state.finish(queue, queue.groups[""], span.first, span.end, JobStatus.CANCELLED)
    return new


def _headers_for(target: Queue, headers: dict[str, Any] | None, by: int, is_fresh: bool) -> dict[str, Any] | None:
    """The headers that a message takes along."""
    if headers is None:
        return None
    if headers.get(ORIGIN_QUEUE) == target.name:
        return headers_of_retried(headers, by, is_fresh) or None
    return headers_at(headers, by)


def _record_retry(
    state: State, letters: Extent, first: int, end: int, target: Queue, place: int, is_fresh: bool
) -> None:
    """Record of the dead jobs, whose letters are [first, end), that they are retried in `target` from `place` on. In
    their own queue, the new jobs get what the dead ones have saved."""
    headers = letters.extra_headers or {}
    queue = state.queues.get(headers.get(ORIGIN_QUEUE, ""))
    if queue is None or queue.kind != QUEUE:
        return
    job = headers[ORIGIN_OFFSET] + first - letters.first
    for outcome in queue.outcomes.between(job):
        start, stop = max(job, outcome.first), min(job + end - first, outcome.first + outcome.count)
        if start >= stop:
            return
        # The letters may come from a deleted queue of the same name; then they are not of these jobs.
        if outcome.dead_offset >= 0 and outcome.dead_offset - outcome.first == first - job:
            taken: dict[int, SavedValues] | None = {} if target is queue and not is_fresh else None
            queue.job_records.change(start, stop, with_retry(target.name, place - job, taken))
            for offset, saved in (taken or {}).items():
                offset += place - job
                queue.job_records.change(offset, offset + 1, with_saved(saved))
            state.touched_queues.add(queue.id)

"""Moving waiting messages to another queue, where they become new jobs. Their bodies stay in the original log entry.

An `Extent` locates consecutive messages in one log entry. A queue has a single consumer group, `groups[""]`.
"""

from heapq import merge
from typing import Any

from ...common.errors import InvalidArgument
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.access import DEAD_SUFFIX
from ...protocol.headers import ORIGIN_OFFSET, ORIGIN_QUEUE
from ...protocol.job_status import JobStatus
from ...protocol.queue_options import DROP_OLDEST, QUEUE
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

QueuePart = tuple[Queue, int, int]  # A range of messages, as (queue, first offset, end offset).


def move(state: State, entry: Entry, command: cmd.Move) -> Body:
    """Move the oldest ready messages to another queue. Delayed jobs and jobs that wait for parents are not moved."""
    queue = job_queue(state, command.queue)
    target = job_queue(state, command.target)
    if queue is target:
        raise InvalidArgument(
            f"target is {target.name}, the queue that the messages are already in", "name another queue"
        )

    parts = find_oldest_ready(state, queue, command.limit)
    make_room_for(state, target, parts, may_drop=True)
    first = target.next
    count = sum([stop - start for _, start, stop in parts])
    for _, start, stop in parts:
        hand_over(state, queue, target, start, stop)

    if parts:
        state.emit("job.queued", target.name, first, count, moved_from=queue.name)
        state.wake(queue)
        state.drop_unneeded(queue)
    return {"moved": count}


def find_oldest_ready(state: State, queue: Queue, limit: int) -> list[QueuePart]:
    """Return the oldest `limit` messages that can be moved, as ranges in offset order."""
    group = queue.groups[""]
    # Ready messages are either in the pending set, for example after a failure, or fresh, which means never delivered.
    # Messages that only wait for their key (`blocked`) can be moved too.
    pending = group.pending.ready_ranges(state.stamp_ms, blocked=True)
    parts: list[QueuePart] = []
    remaining = limit
    for start, stop in merge(((item.first, item.end) for item in pending), group.fresh(queue.next)):
        stop = min(stop, start + remaining)
        remaining -= stop - start
        parts.append((queue, start, stop))
        if not remaining:
            break
    return parts


def make_room_for(state: State, target: Queue, parts: list[QueuePart], may_drop: bool) -> None:
    """Check that the messages in `parts` fit into `target`, dropping its oldest messages if it is configured to do so.

    Raises QueueFull without changing anything. Pass `may_drop=False` to raise instead of dropping, for example if some
    of the messages to be moved are in `target` themselves.
    """
    count = size = 0
    # If a size is only an estimate and could cause messages to be dropped, it is left out.
    takes_estimates = target.options.overflow != DROP_OLDEST or not state.counts_sizes(target)

    for queue, start, stop in parts:
        for extent, first, end in queue.extents.between(start, stop):
            count += end - first
            if takes_estimates or queue.sizes.is_exact(extent, first, end):
                size += queue.sizes.size(extent, first, end)

    if count and may_drop:
        make_room(state, target, count, size)
    elif count:
        target.check_room(count, size)


def hand_over(state: State, queue: Queue, target: Queue, start: int, stop: int, is_fresh: bool = False) -> int:
    """Append the waiting messages [start, stop) of `queue` to `target`, and finish them in `queue`.

    The messages keep their priority. A moved job counts as cancelled in `queue`, and a moved dead letter counts as a
    retry of its dead job.

    Returns the offset of the first message in `target`. If `is_fresh` is true, dead jobs that return to their original
    queue lose their saved values.
    """
    first_offset = target.next
    for span in list(take_waiting(state, queue, start, stop)):
        span_offset = target.next
        for extent, first, end in queue.extents.between(span.first, span.end):
            headers = _headers_for(target, extent.extra_headers, first - extent.first, is_fresh)
            extent_offset = append_shared(state, target, queue, extent, first, end, headers)
            priority = (extent.properties or {}).get("priority", 0)
            if priority and not target.options.ordered_by:
                # Only pending messages are delivered by priority. The two zeros are the attempt and failure counts.
                item = PendingRange(extent_offset, extent_offset + end - first, 0, 0, priority, READY, NEVER)
                target.groups[""].add_pending(item)
            if queue.name.endswith(DEAD_SUFFIX):
                _record_retry(state, extent, first, end, target, extent_offset, is_fresh)

        if not queue.name.endswith(DEAD_SUFFIX):
            record_outcome(state, queue, span, JobStatus.CANCELLED, f"it was moved to {target.name}/{span_offset}")
        queue.job_records.drop(span.first, span.end)
        state.finish(queue, queue.groups[""], span.first, span.end, JobStatus.CANCELLED)
    return first_offset


def _headers_for(target: Queue, headers: dict[str, Any] | None, shift: int, is_fresh: bool) -> dict[str, Any] | None:
    """Return the headers that a message keeps when it moves to `target`."""
    if headers is None:
        return None
    if headers.get(ORIGIN_QUEUE) == target.name:
        return headers_of_retried(headers, shift, is_fresh) or None
    return headers_at(headers, shift)


def _record_retry(
    state: State, letter_extent: Extent, first: int, end: int, target: Queue, new_offset: int, is_fresh: bool
) -> None:
    """Record that the dead letters [first, end) are retried as new jobs in `target`, starting at offset `new_offset`.

    The retry is stored in the records of the original dead jobs. If `target` is their original queue and `is_fresh` is
    false, the new jobs inherit the dead jobs' saved values. `letter_extent` holds the dead letters.

    The offsets belong to three queues. `first` and `end` are in the dead-letter queue, the offsets that start with
    `origin_` are in the original queue, and `new_offset` is in `target`.
    """
    headers = letter_extent.extra_headers or {}
    origin_queue = state.queues.get(headers.get(ORIGIN_QUEUE, ""))
    if origin_queue is None or origin_queue.kind != QUEUE:
        return

    # The offset of the first dead job in its original queue. Adding `new_offset - origin_first` to the offset of a
    # dead job gives the offset of its new job.
    origin_first = headers[ORIGIN_OFFSET] + first - letter_extent.first
    for outcome in origin_queue.outcomes.between(origin_first):
        origin_start = max(origin_first, outcome.first)
        origin_stop = min(origin_first + end - first, outcome.first + outcome.count)
        if origin_start >= origin_stop:
            return
        # The dead letters may come from a deleted queue with the same name, in which case they belong to other jobs.
        # `dead_offset` is the offset of the outcome's first dead letter, or -1 if its jobs have none. The letters
        # belong to these jobs only if the distance from a job to its letter is the same on both sides of the `==`.
        if outcome.dead_offset >= 0 and outcome.dead_offset - outcome.first == first - origin_first:
            # This argument of `with_retry` is both a switch and an output. None leaves the saved values with the dead
            # jobs. A dictionary receives them during `change`, keyed by the dead job's offset, for the loop below.
            moved_values: dict[int, SavedValues] | None = {} if target is origin_queue and not is_fresh else None
            origin_queue.job_records.change(
                origin_start, origin_stop, with_retry(target.name, new_offset - origin_first, moved_values)
            )
            if target is origin_queue:
                # The new jobs join the job arrays of the dead jobs. `add_retries` calls its last argument on the
                # ranges of new jobs, to raise each array's count of unfinished jobs.
                origin_queue.arrays.add_retries(
                    origin_start,
                    origin_stop,
                    new_offset - origin_first,
                    state.stamp_ms,
                    origin_queue.groups[""].count_unfinished_between,
                )
            for offset, saved in (moved_values or {}).items():
                offset += new_offset - origin_first  # This turns the dead job's offset into its new job's offset.
                origin_queue.job_records.change(offset, offset + 1, with_saved(saved))
            state.touched_queues.add(origin_queue.id)

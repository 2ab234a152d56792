"""Cancellation of waiting and running jobs.

Purge, move and redrive also use this module to find and take waiting messages.

A queue has a single consumer group, `groups[""]`, which tracks the state of its messages. `queue.next` is the offset
that the next message will get. A `Span` is a range of messages with the same attempt and failure counts.
"""

from collections.abc import Iterator

from ...common.errors import InvalidArgument, NotFound
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.job_status import JobStatus
from ...protocol.refusal_texts import CANCELLED
from ..queues.message_ranges import Span
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..state.job_status import Jobs, job_queue
from ..state.sessions import Body
from ..state.state import State
from .endings import NOBODY, Holder, holder_of, record_cancelled, record_outcome

# For a range of fewer messages than this, `waiting_ranges` checks each message instead of scanning all leases.
SHORT_RANGE_MAX = 100


def cancel(state: State, entry: Entry, command: cmd.Cancel) -> Body:
    """Cancel the unfinished jobs in a range, and reply with their number.

    A running job is removed from its lease. Its consumer finds out when it next extends the lease. If the range is a
    single job that has already finished, raise InvalidArgument.
    """
    queue = job_queue(state, command.queue)
    group = queue.groups[""]
    first = command.offset
    end = command.offset + command.count
    if not 0 <= first < end <= queue.next:
        first_missing = first if not 0 <= first < queue.next else queue.next
        raise NotFound(f"there is no job {queue.name}/{first_missing}", "look at the list of jobs for its number")
    if command.count == 1 and group.has_ended(first):
        status = Jobs(state, queue, entry.stamp_ms).describe(first)["status"]
        raise InvalidArgument(
            f"job {queue.name}/{first} has ended already ({status})", "only a job that has not ended can be cancelled"
        )

    count = cancel_range(state, queue, first, end, CANCELLED, keeps_messages=True)
    return {"status": JobStatus.CANCELLED, "cancelled": count}


def cancel_range(state: State, queue: Queue, first: int, end: int, reason: str, keeps_messages: bool = False) -> int:
    """Cancel the unfinished jobs in [first, end), and return how many were cancelled.

    If `keeps_messages` is true, small messages are kept with the outcome, so that the jobs can be run again.
    """
    cancelled = 0
    # Pair each range of jobs with the client that has leased it, if any.
    jobs = [(span, NOBODY) for span in take_waiting(state, queue, first, end)]
    # Leased jobs must be taken after the waiting jobs, because a job that was taken from its lease looks like a waiting
    # job.
    jobs += _take_leased(state, queue, first, end)

    for span, holder in sorted(jobs):
        if keeps_messages:
            record_cancelled(state, queue, span, reason, holder)
        else:
            record_outcome(state, queue, span, JobStatus.CANCELLED, reason, holder=holder)
        state.emit("job.cancelled", queue.name, span.first, span.end - span.first)
        state.finish(queue, queue.groups[""], span.first, span.end, JobStatus.CANCELLED)
        cancelled += span.end - span.first

    if cancelled:
        state.wake_group(queue.name, "")
        state.drop_unneeded(queue)
    return cancelled


def _take_leased(state: State, queue: Queue, first: int, end: int) -> Iterator[tuple[Span, Holder]]:
    """Remove the jobs in [first, end) from their leases, and yield each removed range with the client that held it."""
    for lease in state.leases_of(queue):
        # The parts of the lease that overlap [first, end), each as (first offset, count).
        ranges = tuple(
            (max(first, span.first), min(end, span.end) - max(first, span.first))
            for span in lease.spans
            if span.first < end and first < span.end
        )
        if not ranges:
            continue

        spans = lease.take(ranges)
        assert spans is not None, ranges
        holder = holder_of(state, lease)
        session = state.sessions.get(lease.session)
        # Any session may extend a shared lease, so there is no single session to notify.
        if lease.shared_by is not None:
            session = None

        state.count_returned(lease, spans)
        if session is not None:
            session.add_cancelled(lease.id, list(ranges))
            state.touched_sessions.add(session.id)
        if not lease.spans:
            state.remove_lease(lease)
        yield from ((span, holder) for span in spans)


def waiting_ranges(state: State, queue: Queue, first: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the ranges of messages in [first, end) that are neither leased nor finished, in ascending order."""
    group = queue.groups[""]
    # All messages below `group.floor` have finished, and `group.ended` holds the finished messages above it.
    first = max(first, group.floor)
    end = min(end, queue.next)

    # For a short range, checking each message is faster than scanning every lease.
    if end - first < max(SHORT_RANGE_MAX, len(state.leases)):
        unfinished = (offset for start, stop in group.ended.gaps(first, end) for offset in range(start, stop))
        yield from RangeSet((offset, offset + 1) for offset in unfinished if group.waits(offset))
        return

    leased = RangeSet(
        (span.first, span.end)
        for lease in state.leases_of(queue)
        for span in lease.spans
        if span.first < end and first < span.end
    )
    # Subtract the leased ranges from the unfinished ranges.
    for start, stop in group.ended.gaps(first, end):
        yield from leased.gaps(start, stop)


def take_waiting(state: State, queue: Queue, first: int, end: int) -> Iterator[Span]:
    """Take the messages in [first, end) that are neither leased nor finished, so that the caller can finish them.

    Adjacent messages with the same attempt and failure counts are yielded together as one `Span`.
    """
    group = queue.groups[""]
    merged: Span | None = None
    for start, stop in list(waiting_ranges(state, queue, first, end)):
        for offset in range(start, stop):
            span = group.take_waiting(offset)
            assert span is not None, (queue.name, offset)
            # `[2:]` selects the attempt and failure counts.
            if merged is not None and merged.end == offset and merged[2:] == span[2:]:
                merged = merged._replace(end=span.end)
                continue
            if merged is not None:
                yield merged
            merged = span
    if merged is not None:
        yield merged

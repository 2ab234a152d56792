"""The `Reclaim` command, with which a pool continues after its lease has expired, and delivers late results.

The lease comes back under its old id, because the running jobs name that id when they save a value. A job's record
shows who has held the job since, so a consumer can never take a job that another consumer has had.
"""

from collections.abc import Iterator

from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.limits import OWNER_MAX
from ..queues.job_records import EXPIRED
from ..queues.leases import Lease
from ..queues.message_ranges import JobRecord, Span
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..state.job_status import job_queue
from ..state.sessions import Body, Session
from ..state.state import State, Timer
from .delivery import RANGE_WORK


def reclaim(state: State, entry: Entry, command: cmd.Reclaim) -> Body:
    """Restore a lease unless it still exists, and return the ranges of jobs that the session holds under it."""
    queue = job_queue(state, command.queue)
    lease = state.leases.get(command.lease)
    if command.lease < entry.index and state.lease_end_ms(command.lease) is None:
        lease = _restore(state, entry, queue, command)
    spans = lease.spans if lease is not None and (lease.session, lease.queue_id) == (entry.session, queue.id) else []
    ranges = [(first, end - first) for first, end in RangeSet(span[:2] for span in spans)]
    return {"ranges": ranges, "cancelled": state.sessions[entry.session].take_cancelled((command.lease,))}


def _restore(state: State, entry: Entry, queue: Queue, command: cmd.Reclaim) -> Lease | None:
    """Recreate an ended lease with only the jobs that no other consumer has had since it ended.

    Returns the lease, or None if no job can be reclaimed.
    """
    group = queue.groups[""]  # A queue has only this consumer group.
    session = state.sessions[entry.session]
    reclaimed = []
    # A pull that was under way when the lease ended may have brought the consumer its own jobs again. Map the offset of
    # each redelivered job in the session's newer leases to its lease and range.
    newer_leases = {
        offset: (lease, span)
        for lease in state.leases_of(queue)
        if lease.session == session.id and lease.id > command.lease
        for span in lease.spans
        if span.attempt > 1
        for offset in range(span.first, span.end)
    }
    # Charge the cost of this scan: one unit of work per redelivered job, and one per 16 leases.
    state.work += len(newer_leases) + (len(state.leases) >> 4)

    # Take back the jobs whose attempts since the original delivery have all expired with this consumer.
    for first, count, attempt, failures in command.jobs:
        for start, stop, record in [*queue.job_records.along(first, first + count)]:
            last_attempt = _find_last_expired_attempt(record, session, attempt)
            if last_attempt:
                spans = _take_back_jobs(state, queue, range(start, stop), last_attempt, command.lease, newer_leases)
                # The consumer has survived, so the end of its lease was no failure of the job.
                reclaimed += [span._replace(failures=min(span.failures, failures)) for span in spans]
    if not reclaimed:
        return None

    # Count the jobs as leased again. They are no longer suspected of having crashed their consumer.
    reclaimed.sort()
    for span in reclaimed:
        group.leased += span.end - span.first
        if group.suspects is not None:
            group.suspects.forget(span.first, span.end)
        state.emit("job.leased", queue.name, span.first, span.end - span.first, attempt=span.attempt)
    group.suspects = group.suspects or None  # Drop the set if it is now empty.
    group.pending.shares = None  # Discard the index for fair delivery, so that it is rebuilt.

    ends_ms = entry.stamp_ms + command.lease_ms
    lease = Lease(command.lease, queue.id, group, session.id, entry.sequence, reclaimed, ends_ms, entry.stamp_ms)
    state.add_lease(lease)
    state.timers.append(Timer(ends_ms, lease.id, queue.name, group.name))
    state.touched_queues.add(queue.id)
    return lease


def _find_last_expired_attempt(record: JobRecord | None, session: Session, attempt: int) -> int:
    """Return the last recorded attempt if every attempt from `attempt` on expired with this consumer, and else 0."""
    failures = [failure for failure in record.failures if failure.attempt >= attempt] if record else []
    attempts = {failure.attempt for failure in failures}
    is_same_consumer = all(
        (failure.how, failure.owner) == (EXPIRED, session.client[:OWNER_MAX]) for failure in failures
    )
    # The length shows whether an attempt is missing from the record.
    return max(attempts) if failures and is_same_consumer and len(attempts) == max(attempts) - attempt + 1 else 0


def _take_back_jobs(
    state: State, queue: Queue, offsets: range, attempt: int, lease_id: int, newer_leases: dict[int, tuple[Lease, Span]]
) -> Iterator[Span]:
    """Remove the jobs in `offsets` from the pending set or from the consumer's newer leases, and yield them.

    A waiting job is taken only if `attempt` was its last delivery. A job in `newer_leases` is taken only if it has been
    delivered exactly once more. `lease_id` is the id of the lease that is being restored.
    """
    pending = queue.groups[""].pending
    offset = offsets.start
    while offset < offsets.stop:
        state.work += RANGE_WORK
        # The job is in the range `waiting` of the pending set, or in the range `leased` of `lease`, or in neither.
        waiting = pending.at(offset)
        (lease, leased) = newer_leases.get(offset, (None, None))
        # Handle the rest of the waiting or leased range at once. If the job is in neither, skip just this offset.
        end = min(offsets.stop, waiting.end if waiting else leased.end if leased else offset + 1)
        # A lease's id is a log index. A job that was logged after the lease belongs to a new queue with the same name.
        if (waiting or leased) and queue.extents.at(offset).entry_index < lease_id:
            if waiting and waiting.attempt == attempt:
                pending.cut(waiting, offset, end)
                yield Span(offset, end, waiting.attempt, waiting.failures)
            elif (
                lease and leased and leased.attempt == attempt + 1 and (spans := lease.take(((offset, end - offset),)))
            ):
                state.count_returned(lease, spans, None)
                if not lease.spans:
                    state.remove_lease(lease)
                yield from spans
        offset = end

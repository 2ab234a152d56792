"""Commands for leases. `Pull` grants a lease, and the other commands extend it or ack, fail or release its messages.

Commands give messages as `ranges` of (first offset, count). A `Span` is (first, end, attempt, failures), and an
`Extent` locates consecutive messages in one log entry. A `Piece` is a pair of an extent and a span within it. `runs`
are the consumer's measurements of its jobs, such as their run times. A hold is a lease without messages.
"""

from itertools import islice
from typing import Any

from ...common.errors import LeaseLost
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.queue_options import QUEUE
from ...protocol.refusal_texts import FAILED_TOO_OFTEN
from ...protocol.version import TASKS_PROTOCOL
from ...protocol.wire import unpack_payload
from ..queues import job_records
from ..queues.consumer_group import Group, Piece
from ..queues.fair_shares import FairShares
from ..queues.leases import Lease
from ..queues.message_ranges import Span
from ..queues.queue import Queue
from ..state.sessions import Body
from ..state.state import State, Timer
from .admin import end_hold
from .dead_letters import move_to_dead_letters
from .endings import FailureReason, holder_of, record_failure, record_runs
from .retries import fail, interrupt, requeue

ACKED = "message.acked"  # The name of the event for an acknowledged message.
NO_FIELDS: dict[str, Any] = {}  # Used for events that have no extra fields.
# The most ranges of missing messages that a LeaseLost error lists. Errors must be small, because sessions store their
# replies.
MISSING_MAX = 100
RANGE_WORK = 16  # The estimated cost of leasing or acknowledging one range of messages, in the units of `State.work`.


def pull(state: State, entry: Entry, command: cmd.Pull) -> Body:
    """Lease messages to a consumer.

    The result's `pieces` list the leased offset ranges and the log entries that hold them. The node builds its reply to
    the consumer from this list. `lease` is None if the queue is paused or no message is ready.
    """
    queue = state.queue(command.queue)
    group = state.group(queue, command.group)
    if queue.paused:
        return {"lease": None}

    # Take the ready messages, and add the time for which they have waited to the queue's statistics.
    state.touched_queues.add(queue.id)
    limits = command.messages, command.size_max, command.ranges_max
    statistics = state.job_figures.get_for_update(queue, entry.index)
    count_wait = None if statistics is None else statistics.wait.add
    # From this protocol version on, adjacent messages that wait for the same key are stored as one range.
    joins_blocked = state.protocol >= TASKS_PROTOCOL
    pieces = group.grant(
        queue.extents, queue.next, entry.stamp_ms, *limits, command.kinds, count_wait, command.only, joins_blocked
    )
    if group.pending.total:
        state.set_group_timer(queue, group, entry.stamp_ms)
    if not pieces:
        return {"lease": None}

    # Charge the messages to the rate limit, and create the lease.
    if queue.options.rate is not None:
        queue.rate_limiter.take(queue.options.rate, entry.stamp_ms, sum([span.end - span.first for _, span in pieces]))
    ends_ms = entry.stamp_ms + command.lease_ms
    state.work += RANGE_WORK * len(pieces)
    spans = _merge_spans([span for _, span in pieces])
    shared_by = state.submitter_of(entry.session) if command.shared else None
    lease = Lease(entry.index, queue.id, group, entry.session, command.pull, spans, ends_ms, entry.stamp_ms, shared_by)
    state.add_lease(lease)

    # Update the index of a fair queue. If that is not possible, discard the index so that it is rebuilt.
    shares = group.pending.shares
    if isinstance(shares, FairShares):
        if shares.can_follow(lease):
            shares.on_leased(lease)
        else:
            group.pending.shares = None
    state.timers.append(Timer(ends_ms, lease.id, queue.name, group.name))

    if queue.kind == QUEUE:
        for span in spans:
            event_fields = {"attempt": span.attempt} if span.attempt > 1 else NO_FIELDS
            state.emit("job.leased", queue.name, span.first, span.end - span.first, **event_fields)
    return {"lease": lease.id, "ends_ms": ends_ms, "pieces": pieces}


def _merge_spans(spans: list[Span]) -> list[Span]:
    """Sort ranges of messages by offset, and merge adjacent ranges that have the same attempt and failure counts."""
    if len(spans) == 1:
        return spans
    merged: list[Span] = []
    for span in sorted(spans):
        # `[2:]` selects the attempt and failure counts.
        if merged and merged[-1].end == span.first and merged[-1][2:] == span[2:]:
            merged[-1] = merged[-1]._replace(end=span.end)
        else:
            merged.append(span)
    return merged


def pieces_of(state: State, lease: Lease) -> list[Piece]:
    """Return the messages of a lease for redelivery, highest priority first."""
    queue = state.queues.of(lease)
    pieces = [
        (extent, span._replace(first=start, end=end))
        for span in lease.spans
        for extent, start, end in queue.extents.between(span.first, span.end)
    ]
    if queue.has_properties:
        # `piece[0]` is the extent, which has the properties that the producer gave the messages.
        pieces.sort(key=lambda piece: -(piece[0].properties or {}).get("priority", 0))
    return pieces


# -- acknowledging, failing and releasing messages ---------------------------------------------------------------------


def require_lease(state: State, entry: Entry, lease_id: int) -> Lease:
    """Return the lease if the session that sent the command holds or shares it. Otherwise raise LeaseLost."""
    lease = state.leases.get(lease_id)
    if lease is None or not state.is_held_by(lease, entry.session):
        raise make_lease_lost_error(lease_id)
    return lease


def make_lease_lost_error(lease_id: int) -> LeaseLost:
    """Build the error for a lease that has ended or belongs to another session."""
    return LeaseLost(
        f"lease {lease_id} has ended or is not yours",
        "its messages were released and may have gone to another consumer; renew leases in time, or use longer ones",
    )


def take_from_lease(
    state: State, entry: Entry, lease_id: int, ranges: cmd.Ranges, is_settled: bool = True, runs: cmd.Runs = ()
) -> tuple[Queue, Group, list[Span]]:
    """Remove messages from a lease of the session that sent the command.

    Returns the lease's queue, its group, and the messages in the order of `ranges`. An empty lease is removed.

    `is_settled` means that the consumer worked on the messages, so their run time is recorded. Raises LeaseLost without
    changing anything.
    """
    lease = require_lease(state, entry, lease_id)
    spans = lease.take(ranges)
    state.work += RANGE_WORK * len(ranges)
    if spans is None:
        raise make_not_held_error(lease, ranges)

    queue = state.queues.of(lease)
    count = sum([span.end - span.first for span in spans])
    # A last argument of None means that the consumer has not worked on the messages.
    state.count_returned(lease, spans, runs if is_settled or runs else None)
    # Add the run time to the statistics of each kind of job. A kind is a task with its resource needs.
    if is_settled and (statistics := state.job_figures.get_for_update(queue, entry.index)) is not None:
        kind_names = lease.group.kinds.names
        run_ms = entry.stamp_ms - lease.since_ms
        if len(kind_names) == 1:
            statistics.count_run(kind_names[0], run_ms, count)
        else:
            # `span[:2]` is (first, end).
            for kind_index, kind_count in lease.group.kinds.count([span[:2] for span in spans]).items():
                statistics.count_run(kind_names[kind_index], run_ms, kind_count)

    if not lease.spans:
        state.remove_lease(lease)
    return queue, lease.group, spans


def make_not_held_error(lease: Lease, ranges: cmd.Ranges) -> LeaseLost:
    """Build the error for a lease that does not hold all of the messages in `ranges`."""
    return LeaseLost(
        f"lease {lease.id} does not hold all of {[list(offset_range) for offset_range in ranges[:5]]}",
        "a message is settled once; it may have been cancelled, or settled before",
        list(islice(lease.missing(ranges), MISSING_MAX)),
    )


def ack(state: State, entry: Entry, command: cmd.Ack) -> Body:
    queue, group, spans = take_from_lease(state, entry, command.lease, command.ranges)
    if queue.job_records.rows:
        for span in spans:
            queue.job_records.drop(span.first, span.end)
    finish(state, queue, group, spans, ACKED)
    return {}


def finish(state: State, queue: Queue, group: Group, spans: list[Span], event: str) -> None:
    """Mark messages as done after they were removed from their lease, and emit `event` for each range of them."""
    event_fields = NO_FIELDS if queue.kind == QUEUE else {"group": group.name}
    # Attempt counts no longer matter, so messages that were delivered separately can finish as one range.
    if len(spans) > 1:
        spans = _merge_spans([span._replace(attempt=0, failures=0) for span in spans])

    for first, end, _, _ in spans:
        group.done += end - first
        state.emit(event, queue.name, first, end - first, **event_fields)
        state.finish(queue, group, first, end)
        if queue.kind == QUEUE and event == ACKED:
            queue.outcomes.record_acked(first, end)

    # The group may have fewer than `max_leased` leased messages again, so waiting pulls may proceed.
    state.wake_group(queue.name, group.name)
    state.drop_unneeded(queue)


def nack(state: State, entry: Entry, command: cmd.Nack) -> Body:
    holder = holder_of(state, state.leases.get(command.lease))
    queue, group, spans = take_from_lease(state, entry, command.lease, command.ranges, runs=command.runs)
    record_runs(queue, spans, command.runs, holder)
    error = _read_error(entry, command.has_error)
    reason = FailureReason(FAILED_TOO_OFTEN, job_records.NACKED, holder, command.reason, error).shorten_for(spans)
    return {"dead": fail(state, queue, group, spans, command.delay_ms, reason)}


def reject(state: State, entry: Entry, command: cmd.Reject) -> Body:
    """Count a failure for leased messages and make them dead letters without a retry. The reply has their number."""
    holder = holder_of(state, state.leases.get(command.lease))
    queue, group, spans = take_from_lease(state, entry, command.lease, command.ranges, runs=command.runs)
    record_runs(queue, spans, command.runs, holder)

    failed_spans = [span._replace(failures=span.failures + 1) for span in spans]
    error = _read_error(entry, command.has_error)
    text = command.error_text or command.reason
    reason = FailureReason(command.reason or "it was rejected", job_records.REJECTED, holder, text, error)
    # The reason is stored once per message, so its size is limited.
    reason = reason.shorten_for(spans)

    for span in failed_spans:
        record_failure(state, queue, span, reason)
    move_to_dead_letters(state, queue, group, failed_spans, reason)
    return {"dead": sum(span.end - span.first for span in failed_spans)}


def _read_error(entry: Entry, has_error: bool) -> bytes | None:
    return unpack_payload(entry.payload)[0][0] if has_error else None


def release(state: State, entry: Entry, command: cmd.Release) -> Body:
    """Return leased messages to their queue without counting a failure, or end a hold.

    `command.interrupted` gives a reason if the consumer had to abort its work. Jobs that were interrupted too often
    become dead letters.
    """
    is_own_hold = (command.lease,) in state.holds.values and state.lease_holder(command.lease) == entry.session
    if is_own_hold:
        end_hold(state, command.lease)
        return {}

    lease = state.leases.get(command.lease)
    ranges = command.ranges
    if ranges is None:  # Release every message that the lease still holds.
        ranges = tuple((span.first, span.end - span.first) for span in lease.spans) if lease is not None else ()

    holder = holder_of(state, lease)
    # False means that the messages are not settled, so their run time does not count in the statistics.
    queue, group, spans = take_from_lease(state, entry, command.lease, ranges, False, command.runs)
    record_runs(queue, spans, command.runs, holder)
    if command.interrupted and queue.kind == QUEUE:
        spans = interrupt(state, queue, group, spans, command.interrupted, holder)
    requeue(state, queue, group, spans, command.delay_ms)
    return {}


# -- extending leases ------------------------------------------------------------------------------------------------


def extend(state: State, entry: Entry, command: cmd.Extend) -> Body:
    """Extend leases and holds.

    The reply lists the leases that have already ended and the messages that were cancelled. If `command.ranges` is
    given, there is only one lease, and LeaseLost is raised unless it holds all these messages.
    """
    lost_ids: list[int] = []
    ends_ms = entry.stamp_ms + command.lease_ms
    if command.ranges is not None:
        state.work += RANGE_WORK * len(command.ranges)
        only_lease = require_lease(state, entry, command.leases[0])
        if only_lease.split(command.ranges) is None:
            raise make_not_held_error(only_lease, command.ranges)

    for lease_id in command.leases:
        lease = state.leases.get(lease_id)
        # An id that belongs to no lease with messages may belong to one of the session's holds.
        if lease is None and (hold := state.holds.values.get((lease_id,))) and hold.session == entry.session:
            state.changes += 1
            state.holds.put((lease_id,), hold._replace(ends_ms=ends_ms))
        elif lease is None or not state.is_held_by(lease, entry.session):
            lost_ids.append(lease_id)
            continue
        else:
            lease.ends_ms = ends_ms
            state.touched_queues.add(lease.queue_id)
        # Remind the primary to check the lease at its new end. This timer needs no queue or group name.
        state.timers.append(Timer(ends_ms, lease_id, "", ""))

    cancelled = state.sessions[entry.session].take_cancelled(command.leases)
    return {"lost": lost_ids, "cancelled": cancelled}

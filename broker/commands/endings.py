"""Expiry and overflow of messages, and the recording of job outcomes and failures.

Every message of a queue is a job. When a job finishes, for whatever reason, its outcome is recorded, so that clients
can query it after the message is gone. When an attempt fails, the failure is added to the job's record. Topics have
neither outcomes nor job records.

A `Span` is a range of messages with the same attempt and failure counts. An `Extent` locates consecutive messages in
one log entry. A queue has a single consumer group, `groups[""]`. `state.applied` is the index of the current log entry.
"""

from bisect import bisect_left
from functools import partial
from typing import Any, NamedTuple

from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.job_status import JobStatus
from ...protocol.limits import OWNER_MAX, REASON_KEPT_MAX, REASON_LISTED_MAX
from ...protocol.queue_options import DROP_OLDEST, QUEUE
from ...protocol.runs import slice_runs
from ...protocol.version import KEEPING_PROTOCOL, LONG_LIFE_PROTOCOL, RESULTS_PROTOCOL, TASKS_PROTOCOL
from ..queues import job_records
from ..queues.consumer_group import Group
from ..queues.leases import Lease
from ..queues.message_ranges import Failure, Outcome, Span, StoredRun, select_lasting_properties
from ..queues.queue import Queue
from ..queues.submitters import name_of
from ..state.sessions import Body
from ..state.state import State

TTL_OVER = "its time to live was over"
# The most bytes that the copies of one reason or error may take in total, when many messages fail together.
SHARED_BYTES = 4 << 20
HEADERS_BYTES = 512  # The allowance for a message's headers, whose size is known only together with its body.
EXPIRE_MAX = 300  # The most ranges that one command expires. This takes about 20 ms.


class Holder(NamedTuple):
    """The name of the client that has leased a message, and the time at which the lease started."""

    owner: str
    since_ms: int


NOBODY = Holder("", 0)


class FailureReason(NamedTuple):
    """The reason why an attempt failed.

    `dead` is the reason to record if the message becomes a dead letter. `how` and `text` go into the job's record.
    `error` is the serialized error that the consumer sent.
    """

    dead: str
    how: str
    holder: Holder
    text: str = ""
    error: bytes | None = None

    def shorten_for(self, spans: list[Span]) -> FailureReason:
        """Return a copy of this reason, shortened so that it can be stored once for each message in `spans`.

        The full error remains in its log entry, where the outcomes of the jobs can find it.
        """
        bytes_per_message = SHARED_BYTES // sum(span.end - span.first for span in spans)
        error = self.error if self.error is None or len(self.error) <= bytes_per_message else b""
        return self._replace(dead=self.dead[: max(bytes_per_message, REASON_LISTED_MAX)], error=error)


def holder_of(state: State, lease: Lease | None) -> Holder:
    """Return the client that holds the lease, or NOBODY if the lease or its session is gone."""
    if lease is not None and lease.shared_by is not None:
        return Holder(name_of(lease.shared_by)[:OWNER_MAX], lease.since_ms)
    session = None if lease is None else state.sessions.get(lease.session)
    if lease is None or session is None:
        return NOBODY
    return Holder(session.client[:OWNER_MAX], lease.since_ms)


def record_failure(state: State, queue: Queue, failed: Span, reason: FailureReason) -> None:
    """Add a failed attempt to the records of the jobs in `failed`.

    `failed.failures` must already include this failure.
    """
    if queue.kind != QUEUE:
        return
    holder = reason.holder
    text = reason.text[:REASON_KEPT_MAX]
    failure = Failure(state.stamp_ms, holder.since_ms, failed.attempt, reason.how, holder.owner, text)
    queue.job_records.change(failed.first, failed.end, job_records.with_failure(failure, reason.error or b""))
    state.touched_queues.add(queue.id)


def record_runs(queue: Queue, spans: list[Span], runs: cmd.Runs, holder: Holder, open_ms: int = 0) -> None:
    """Add the runs of the jobs in `spans` to their records. See `StoredRun` for `open_ms`."""
    if runs and queue.kind == QUEUE:
        for span in spans:
            for run in slice_runs(runs, span.first, span.end):
                change = job_records.with_run(StoredRun(span.attempt, holder.owner, run, open_ms))
                queue.job_records.change(run[0], run[0] + run[1], change)


def record_outcome(
    state: State,
    queue: Queue,
    span: Span,
    status: str,
    reason: str = "",
    *,
    holder: Holder = NOBODY,
    start: int = -1,
    is_per_job: bool = False,
    dead_offset: int = -1,
    message: tuple[int, int, dict[str, Any] | None] | None = None,
    runs: cmd.Runs = (),
    message_bytes: int = 0,
) -> None:
    """Record the outcome of jobs that the current command has finished.

    `start` is the index of their first result or error in the log entry's payload, and `is_per_job` says whether every
    job has its own. `dead_offset` is their offset in the dead-letter queue. For both numbers, -1 means none.

    `message` locates the kept messages of cancelled jobs, as (entry index, index in the payload, properties). `runs`
    has the consumer's measurements of the jobs, and `message_bytes` is the size of the kept messages.
    """
    size = measure_outcome(state, queue, span.first, span.end, message_bytes)
    outcome = Outcome(
        span.first, span.end - span.first, state.applied, start, is_per_job, status, reason, span.attempt,
        span.failures, state.stamp_ms, dead_offset, queue.extents.at(span.first).stamp_ms, holder.since_ms,
        holder.owner, message, runs, size,
    )  # fmt: skip
    if queue.outcomes.add(outcome):
        # Keep the current log entry for as long as the outcomes are stored.
        state.references.add(state.applied, state.applied)


def measure_outcome(state: State, queue: Queue, first: int, end: int, message_bytes: int = 0) -> int:
    """Return the `size` of the outcome that the current command gives to the jobs [first, end)."""
    if state.protocol < KEEPING_PROTOCOL:
        return 0
    size = state.uncounted_bytes + message_bytes
    state.uncounted_bytes = 0
    return size + queue.job_records.measure(first, end) if queue.job_records.rows else size


def record_cancelled(
    state: State, queue: Queue, span: Span, reason: str, holder: Holder = NOBODY, is_stalled: bool = False
) -> None:
    """Record that jobs were cancelled, and keep their messages if they are small, so that the jobs can run again.

    `is_stalled` means that a parent has failed. Messages of any size are then kept, together with their parents.
    """
    is_stalled = is_stalled and state.protocol >= RESULTS_PROTOCOL
    if state.protocol < TASKS_PROTOCOL:
        record_outcome(state, queue, span, JobStatus.CANCELLED, reason, holder=holder)
        return

    for extent, first, end in queue.extents.between(span.first, span.end):
        message = None
        is_kept = is_stalled or extent.size <= (queue.options.max_kept_arguments + HEADERS_BYTES) * extent.count
        if is_kept:
            # The message is not copied. Store its log entry, its index in the payload and its properties.
            message = (
                extent.entry_index,
                extent.start + first - extent.first,
                select_lasting_properties(extent, is_stalled),
            )
            # Prevent that log entry from being deleted.
            state.references.add(extent.entry_index, state.applied)
        part = span._replace(first=first, end=end)
        size = extent.size * (end - first) // extent.count if is_kept else 0
        record_outcome(
            state, queue, part, JobStatus.CANCELLED, reason, holder=holder, message=message, message_bytes=size
        )


def end_messages(state: State, queue: Queue, group: Group, span: Span, status: str, reason: str) -> None:
    """Finish the messages in `span` with the given status, such as `expired` or `cancelled`.

    The caller must already have removed them from their lease or from `group.pending`, and must call
    `state.drop_unneeded` afterwards.
    """
    if queue.kind == QUEUE:
        record_outcome(state, queue, span, status, reason)
        state.emit(f"job.{status}", queue.name, span.first, span.end - span.first, reason=reason)
    state.finish(queue, group, span.first, span.end, status)


def expire_messages(state: State, entry: Entry, command: cmd.ExpireMessages) -> Body:
    """Expire the waiting messages of a queue whose TTL has passed, at most EXPIRE_MAX ranges of them."""
    queue = state.queues.with_id(command.queue_id)
    if queue is None or queue.deleted:
        return {}
    group = queue.groups[""]
    for _ in range(EXPIRE_MAX):
        item = group.pending.next_expired(state.stamp_ms)
        if item is None:
            break
        group.pending.remove(item)
        end_messages(state, queue, group, item.span, JobStatus.EXPIRED, TTL_OVER)
    state.drop_unneeded(queue)
    return {}


# -- queue limits: a full queue either refuses new messages or drops its oldest messages -----------------------------


def check_room(queue: Queue, count: int, size: int, may_exceed: bool = False) -> None:
    """Raise QueueFull if `count` messages of `size` bytes cannot be added, even by dropping old messages.

    If `may_exceed` is true, a queue that drops old messages accepts a batch that is larger than `max_messages`. The
    function changes nothing.
    """
    options = queue.options
    if options.overflow == DROP_OLDEST:
        # Old messages can be dropped, so it is enough if the batch fits into an empty queue.
        has_room = options.max_messages is None or count <= options.max_messages or may_exceed
        if has_room and (options.max_bytes is None or size <= options.max_bytes):
            return
    queue.check_room(count, size)


def make_room(state: State, queue: Queue, count: int, size: int, may_exceed: bool = False) -> None:
    """Check that new messages fit into the queue, dropping the oldest messages if the queue is configured to do so.

    If `may_exceed` is true, the batch may be larger than the queue's limit, and the caller drops the excess. Raises
    QueueFull without changing anything.
    """
    check_room(queue, count, size, may_exceed)
    if queue.options.overflow == DROP_OLDEST:
        drop_oldest(state, queue, count, size)


def drop_oldest(state: State, queue: Queue, count: int, size: int | None) -> None:
    """Drop the oldest waiting messages until `count` more messages, of `size` bytes in total, fit into the queue.

    Leased messages do not count towards `max_messages`. If `size` is None, `max_bytes` is ignored.
    """
    group = queue.groups[""]
    options = queue.options
    while True:
        # Compute by how many messages and bytes the limits would be exceeded.
        excess_messages = 0
        if options.max_messages is not None:
            excess_messages = group.count_unfinished(queue.next) - group.leased + count - options.max_messages
        # Batches that have yet to be measured do not count, because most of their messages may have finished.
        stored_bytes = queue.sizes.bytes if state.protocol >= LONG_LIFE_PROTOCOL else queue.bytes
        excess_bytes = 0 if size is None or options.max_bytes is None else stored_bytes + size - options.max_bytes
        if excess_messages <= 0 and excess_bytes <= 0:
            return

        # Choose the messages [first, end) to drop. They all belong to the oldest waiting batch.
        first = group.lowest_waiting(queue.next)
        if first is None:
            return
        extent = queue.extents.at(first)
        end = min(extent.end, first + excess_messages) if excess_messages > 0 else extent.end
        if excess_messages <= 0 and queue.sizes.is_measured(first):
            # Only `max_bytes` is exceeded, so find the shortest range that frees `excess_bytes`.
            # This is a binary search over the possible ends from `first + 1` on, by the size of [first, end).
            end = bisect_left(range(end), excess_bytes, first + 1, key=partial(queue.sizes.size, extent, first))

        # The oldest message is either in the pending set, or it is fresh, which means that it was never delivered.
        pending_range = group.pending.at(first)
        if pending_range is not None:
            span = Span(first, min(end, pending_range.end), pending_range.attempt, pending_range.failures)
            group.pending.cut(pending_range, first, span.end)
        else:
            _, fresh_end = next(group.fresh(queue.next, first))
            span = Span(first, min(end, fresh_end), 0, 0)

        end_messages(state, queue, group, span, JobStatus.EXPIRED, "it was dropped: the queue was full")
        state.drop_unneeded(queue)

"""Dead letters, which are messages that failed too often or were rejected. They are kept in the queue `NAME.dead`.

A dead letter is not copied. The dead-letter queue stores a reference to the log entry that already holds the message,
plus headers that say where the message came from and why it failed.

An `Extent` locates consecutive messages that are stored in one log entry. A `Span` is a range of messages with the same
attempt and failure counts. A queue has a single consumer group, `groups[""]`.
"""

from typing import Any

from ...protocol.access import DEAD_SUFFIX
from ...protocol.headers import ATTEMPT, ERROR, FAILURES, FIRST_JOB, ORIGIN_GROUP, ORIGIN_OFFSET, ORIGIN_QUEUE, REASON
from ...protocol.job_status import JobStatus
from ...protocol.limits import REASON_KEPT_MAX
from ...protocol.queue_options import QUEUE, Options
from ...protocol.version import RESULTS_PROTOCOL
from ..queues.consumer_group import Group
from ..queues.kind_index import UNKNOWN
from ..queues.message_ranges import Extent, Span, select_lasting_properties
from ..queues.queue import Queue
from ..state.headers import lasting_headers, name_first_incarnation
from ..state.queue_info import dead_letter_name
from ..state.state import State
from .endings import FailureReason, record_outcome


def move_to_dead_letters(state: State, queue: Queue, group: Group, spans: list[Span], reason: FailureReason) -> None:
    """Finish messages that the caller has removed from their lease, and append them to the dead-letter queue."""
    if not spans:
        return

    dead_queue = _ensure_dead_letter_queue(state, queue)
    for span in spans:
        # Append the dead letters, with headers that say where they came from and why they failed.
        dead_offset = dead_queue.next
        for extent, start, stop in queue.extents.between(span.first, span.end):
            headers = lasting_headers(extent.extra_headers, start - extent.first) | {
                ORIGIN_QUEUE: queue.name, ORIGIN_OFFSET: start, FAILURES: span.failures, REASON: reason.dead,
            }  # fmt: skip
            if reason.text and reason.text != reason.dead:
                headers[ERROR] = reason.text[:REASON_KEPT_MAX]
            if queue.kind != QUEUE:  # A topic's message is dead only for one group. Other groups still receive it.
                headers |= {ORIGIN_GROUP: group.name, ATTEMPT: span.attempt}
            elif FIRST_JOB not in headers:  # The letter may outlive its queue, and its retry must keep the job's key.
                name_first_incarnation(headers, queue.incarnation, state.protocol)
            append_shared(state, dead_queue, queue, extent, start, stop, headers)

        # Finish the original messages.
        count = span.end - span.first
        if queue.kind == QUEUE:
            error_index = -1 if reason.error is None else 0  # The error's index in the entry's payload, or -1 for none.
            record_outcome(
                state,
                queue,
                span,
                JobStatus.DEAD,
                reason.dead,
                holder=reason.holder,
                start=error_index,
                dead_offset=dead_offset,
            )
        # Job arrays that have now reached their limit of dead jobs are stopped at the end of this command.
        if queue.arrays.unfinished:
            state.stopping += [(queue, id) for id in queue.arrays.count_dead(span.first, span.end)]

        group.dead += count
        state.emit_of_group("job.dead", queue, group, span, failures=span.failures, reason=reason.text or reason.dead)
        state.finish(queue, group, span.first, span.end, JobStatus.DEAD)

    state.wake_group(queue.name, group.name)
    state.drop_unneeded(queue)


def _ensure_dead_letter_queue(state: State, queue: Queue) -> Queue:
    """Return the dead-letter queue of a queue or topic, creating it if necessary."""
    name = dead_letter_name(state, queue)
    return state.queues.get(name) or state.new_queue(name, QUEUE, Options(max_failures=None), queue.user)


def dead_letter_queues(state: State, queue: Queue) -> list[Queue]:
    """Return all queues that may contain dead letters from a queue or topic.

    These are the queues `NAME.dead`, `NAME.dead.dead` and so on. A dead-letter queue also holds its own dead letters.
    """
    holds_own_letters = queue.name.endswith(DEAD_SUFFIX) and queue.kind == QUEUE
    dead_queues = []
    state.work += len(state.queues) >> 3  # Charge the cost of the scan: one unit of work per eight queues.
    for name, candidate in state.queues.named.items():
        if candidate.kind != QUEUE or not name.startswith(queue.name):
            continue
        suffix = name[len(queue.name) :]
        has_only_dead_suffixes = suffix == DEAD_SUFFIX * (len(suffix) // len(DEAD_SUFFIX))
        if has_only_dead_suffixes and (suffix or holds_own_letters):
            dead_queues.append(state.queues[name])
    return dead_queues


def append_shared(
    state: State, queue: Queue, source: Queue, extent: Extent, start: int, stop: int, headers: dict[str, Any] | None
) -> int:
    """Append the unfinished messages [start, stop) of the queue `source` to `queue`, without copying their bodies.

    `extent` says which log entry holds the messages, and `headers` are added to their own headers. Returns the offset
    of the first message in `queue`.
    """
    first = queue.next
    index_in_extent = start - extent.first
    count = stop - start
    size = source.sizes.size(extent, start, stop)
    keys = (
        extent.keys[index_in_extent : index_in_extent + count]
        if queue.options.ordered_by and extent.keys is not None
        else None
    )

    state.append(
        queue,
        Extent(
            first, count, extent.entry_index, extent.start + index_in_extent, extent.total, size, state.stamp_ms,
            extent.plain, headers, select_lasting_properties(extent, state.protocol >= RESULTS_PROTOCOL), keys,
        ),
        # These messages were published in one log entry, so they all have the same submitter.
        source.submitters.run_at(start)[0].submitter,
        # The kind of each job, which is its task and the resources that it needs.
        source.groups[""].kinds.between(start, stop) if source.kind == QUEUE else UNKNOWN,
    )  # fmt: skip

    # Copy the sizes of the single messages if they are known. Otherwise the primary measures them if necessary.
    if source.sizes.is_measured(start):
        queue.measure(queue.extents.at(first), source.sizes.list_sizes(extent, start, stop))
    state.request_measurement(queue)
    return first

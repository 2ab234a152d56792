"""Handling of messages that a consumer fails or releases.

These messages are redelivered, possibly after a delay, or become dead letters.

A `Span` is a range of messages with the same attempt and failure counts. `properties` are the options that the producer
gave a batch of messages, such as a priority or a retry delay.
"""

import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from ...common.units import duration_text
from ...protocol.job_status import JobStatus
from ...protocol.limits import INTERRUPTIONS_MAX
from ...protocol.queue_options import Options
from ..queues.consumer_group import Group, Piece
from ..queues.job_records import INTERRUPTED, with_interruption
from ..queues.message_ranges import NEVER, READY, JobRecord, PendingRange, Span
from ..queues.queue import Queue
from ..queues.suspects import DEATHS_MAX
from ..state.state import State
from .dead_letters import move_to_dead_letters
from .endings import TTL_OVER, FailureReason, Holder, end_messages, record_failure
from .task_options import retry_options_of

FIRST_DELAY_MS = 1_000  # The first delay of an exponential backoff if `retry_delay_ms` is not set.
PUT_BACK_WORK = 16  # The estimated cost of requeuing one message with its own delay, in the units of `State.work`.
# A message is delivered on its own only after at least this many consumers have crashed while holding it; see
# `is_isolated`.
ISOLATED_MIN = 2
NO_PROPERTIES: dict[str, Any] = {}


class RetryPolicy(NamedTuple):
    """The settings that decide how often a failed message is retried, and after what delay."""

    max_failures: int | None
    retry_delay_ms: int
    retry_backoff: str
    retry_delay_max_ms: int
    retry_jitter: int  # The most by which the retry delay is randomly shortened, in percent.

    def delay_ms(self, failures: int, chance: int) -> int:
        """Return the retry delay after `failures` failures. `chance` is a random 32-bit number for the jitter."""
        delay_ms = self.retry_delay_ms
        if self.retry_backoff == "exponential":
            delay_ms = (delay_ms or FIRST_DELAY_MS) << min(failures - 1, 40)
        delay_ms = min(delay_ms, self.retry_delay_max_ms) if failures > 1 else delay_ms
        return delay_ms - ((delay_ms * self.retry_jitter * chance) >> 32) // 100


def retry_policy(options: Options, properties: dict[str, Any]) -> RetryPolicy:
    """Return a message's retry policy, using the queue's options for anything that the message does not set."""
    return RetryPolicy(*[properties.get(name, getattr(options, name)) for name in RetryPolicy._fields])


def is_isolated(queue: Queue, group: Group, piece: Piece) -> bool:
    """Return whether these messages must be delivered alone, to a consumer that holds no other message of the group.

    A message is isolated once the number of consumer crashes that involved it is close to `max_failures`. A single
    crash never isolates a message, because most crashes have some other cause.
    """
    extent, span = piece
    # `deaths` is the number of consumers that have crashed while they held these messages.
    deaths = 0 if group.suspects is None else group.suspects.deaths(span.first, span.end)
    if deaths < ISOLATED_MIN:
        return False
    # Add the retry options of the first job's task to the properties.
    _, properties = next(_split_by_task(queue, span, extent.properties or NO_PROPERTIES))
    max_failures = retry_policy(queue.options, properties).max_failures
    # The count of crashes stops at DEATHS_MAX, so that count isolates a message whatever `max_failures` is.
    return deaths == DEATHS_MAX or (max_failures is not None and deaths >= max_failures - 1)


def find_last_attempts(queue: Queue, span: Span) -> Iterator[Span]:
    """Yield the parts of a range of messages that become dead letters at their next failure."""
    for span_and_properties in _split_by_properties(queue, [span]):
        for part, properties in _split_by_task(queue, *span_and_properties):
            max_failures = retry_policy(queue.options, properties).max_failures
            if max_failures is not None and part.failures + 1 >= max_failures:
                yield part


def fail(
    state: State, queue: Queue, group: Group, spans: list[Span], requested_delay_ms: int | None, reason: FailureReason
) -> int:
    """Count a failure for messages that were removed from their lease, and schedule their retries.

    Messages that reach `max_failures` become dead letters, and their number is returned. `requested_delay_ms` is the
    retry delay that the consumer requested, if any.
    """
    dead: list[Span] = []
    queue_policy = retry_policy(queue.options, NO_PROPERTIES)
    # Split the messages into parts that each have a single retry policy.
    parts = (
        part
        for span_and_properties in _split_by_properties(queue, spans)
        for part in _split_by_task(queue, *span_and_properties)
    )
    for span, properties in parts:
        policy = queue_policy if properties is NO_PROPERTIES else retry_policy(queue.options, properties)
        failed = span._replace(failures=span.failures + 1)
        record_failure(state, queue, failed, reason)
        if policy.max_failures is not None and failed.failures >= policy.max_failures:
            dead.append(failed)
            continue

        state.emit_of_group("job.failed", queue, group, failed, failures=failed.failures, reason=reason.text)
        has_jitter = bool(policy.retry_jitter) and requested_delay_ms is None
        if has_jitter:
            state.work += PUT_BACK_WORK * (failed.end - failed.first)
        # With jitter, each message gets its own delay.
        for part in _split_into_messages(failed) if has_jitter else (failed,):
            delay_ms = requested_delay_ms
            if delay_ms is None:
                # All nodes must compute the same delay, so the jitter comes from a checksum.
                chance = zlib.crc32(f"{queue.id}/{part.first}/{part.failures}".encode())
                delay_ms = policy.delay_ms(part.failures, chance)
            _put_back(state, queue, group, part, properties, delay_ms)

    state.set_group_timer(queue, group, state.stamp_ms)
    state.wake_group(queue.name, group.name)
    move_to_dead_letters(state, queue, group, dead, reason)
    state.drop_unneeded(queue)
    return sum(span.end - span.first for span in dead)


def interrupt(state: State, queue: Queue, group: Group, spans: list[Span], reason: str, holder: Holder) -> list[Span]:
    """Record that these jobs were interrupted, which does not count as a failure. Return the jobs that may run again.

    A job that needs more time than any consumer has would restart forever. So a job becomes a dead letter after
    INTERRUPTIONS_MAX interruptions without saving a value in between.
    """
    to_requeue: list[Span] = []
    dead: list[Span] = []
    for span in spans:
        record_failure(state, queue, span, FailureReason("", INTERRUPTED, holder, reason))
        # Increase the jobs' interruption counts. `with_interruption` collects the updated records in this list.
        records: list[JobRecord] = []
        queue.job_records.change(span.first, span.end, with_interruption(records))
        for record in records:
            part = span._replace(first=record.first, end=record.end)
            (dead if record.interruptions >= INTERRUPTIONS_MAX else to_requeue).append(part)

    duration = duration_text((state.stamp_ms - holder.since_ms) // 1000 * 1000)  # Rounded down to whole seconds.
    text = (
        f"interrupted {INTERRUPTIONS_MAX} times, at last after {duration}, and it saved nothing in between: let it run "
        "where it has more time, or have it save its state"
    )
    move_to_dead_letters(state, queue, group, dead, FailureReason(text, INTERRUPTED, holder))
    return to_requeue


def requeue(state: State, queue: Queue, group: Group, spans: list[Span], delay_ms: int = 0) -> None:
    """Make messages that were removed from their lease available again, without counting a failure."""
    for span, properties in _split_by_properties(queue, spans):
        _put_back(state, queue, group, span, properties, delay_ms)
    state.set_group_timer(queue, group, state.stamp_ms)
    state.wake_group(queue.name, group.name)
    state.drop_unneeded(queue)


def _split_by_properties(queue: Queue, spans: list[Span]) -> Iterator[tuple[Span, dict[str, Any]]]:
    """Split ranges of messages wherever the message properties change, and yield each part with its properties."""
    for span in spans:
        if not queue.has_properties:
            yield span, NO_PROPERTIES
            continue
        for extent, first, stop in queue.extents.between(span.first, span.end):
            yield span._replace(first=first, end=stop), extent.properties or NO_PROPERTIES


def _split_by_task(queue: Queue, span: Span, properties: dict[str, Any]) -> Iterator[tuple[Span, dict[str, Any]]]:
    """Split a range of jobs by task, and yield each part with `properties` plus its task's retry options."""
    if not queue.task_options:
        yield span, properties
        return
    first = span.first
    while first < span.end:
        # All jobs from `first` up to `stop` have the same task. `stop` is None if that holds up to the end of the
        # queue.
        origin, stop = queue.submitters.run_at(first)
        end = min(stop or span.end, span.end)
        yield span._replace(first=first, end=end), retry_options_of(queue, origin.task) | properties
        first = end


def _split_into_messages(span: Span) -> Iterator[Span]:
    for offset in range(span.first, span.end):
        yield span._replace(first=offset, end=offset + 1)


def _put_back(state: State, queue: Queue, group: Group, span: Span, properties: dict[str, Any], delay_ms: int) -> None:
    expires_ms = properties.get("expires_ms", NEVER)
    if expires_ms and expires_ms <= state.stamp_ms:
        end_messages(state, queue, group, span, JobStatus.EXPIRED, TTL_OVER)
        return
    due_ms = state.stamp_ms + delay_ms if delay_ms else READY
    group.pending.put(PendingRange(*span, properties.get("priority", 0), due_ms, expires_ms))

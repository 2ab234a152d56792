"""Commands that import data from another broker.

Jobs keep their ids, results and failures, and topics keep their offsets.

`penstock import` sends the data in parts, and each part continues its queue or topic at the next offset. A job may
arrive before its parents: a parent that has not been imported yet counts as unfinished.

Imported times are wall-clock times, which are converted to log time, the broker's steady clock. An `Extent` locates
consecutive messages in one log entry. A queue has a single consumer group, `groups[""]`.
"""

from collections.abc import Iterable, Mapping
from itertools import accumulate
from typing import Any, NamedTuple

from ...common.errors import AlreadyExists, InvalidArgument
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.access import OF_ADMIN, OF_SCOPE
from ...protocol.headers import ORIGIN_GROUP, ORIGIN_OFFSET, ORIGIN_QUEUE
from ...protocol.job_needs import JobKind
from ...protocol.job_status import JobStatus
from ...protocol.queue_options import QUEUE
from ...protocol.runs import slice_runs
from ...protocol.version import LONG_LIFE_PROTOCOL
from ...protocol.wire import unpack_payload
from ..queues.consumer_group import Group
from ..queues.message_ids import KnownId
from ..queues.message_ranges import (
    NEVER,
    READY,
    Extent,
    Failure,
    JobRecord,
    Outcome,
    PendingRange,
    SavedValues,
    Span,
    StoredRun,
)
from ..queues.queue import Queue
from ..queues.submitters import Submitter, submitter_of
from ..queues.wall_clock import MOMENT
from ..state.job_status import job_queue
from ..state.once import restore_answer
from ..state.pool_history import Period
from ..state.sessions import Body
from ..state.state import State
from . import publish
from .endings import measure_outcome

DONE = -1  # A special `due_ms` value that marks messages which a group has finished.
type Part = cmd.StoredMessages | cmd.EndedJobs


class _Translator:
    """Translates the timestamps and user names of imported data into this broker's log times and user ids."""

    def __init__(self, state: State) -> None:
        self._clock = state.clock
        self._now_ms = state.stamp_ms
        self.users: Mapping[str | None, int] = {user.name: id for id, user in state.access.users.items()}
        state.work += len(self.users) >> 3

    def stamp_ms(self, moment_ms: int) -> int:
        """Convert a wall-clock time in the past to log time. 0 means "unknown" and is returned unchanged."""
        return min(self._now_ms, max(1, moment_ms - self._clock.offset_ms)) if moment_ms else 0

    def expires_ms(self, moment_ms: int) -> int:
        """Convert a wall-clock expiry time to log time. NEVER is returned unchanged."""
        return max(1, moment_ms - self._clock.offset_ms) if moment_ms else NEVER


class _Details(NamedTuple):
    """The unpacked field `details` of a `Restore` command."""

    runs: cmd.Runs  # The measurements of finished jobs.
    attempts: dict[int, list[Any]]  # The earlier attempts of each job record, by its first offset.
    stored_properties: dict[int, dict[str, Any]]  # The properties that are only stored, by their part's first offset.
    acked: Iterable[tuple[int, int]]  # The acknowledged jobs, as (first offset, count).
    incarnation: str  # A string that tells the queue from an earlier queue with the same name.
    admins: dict[int, bool]  # Whether the submitter had an admin's rights, by the part's first offset, if stated.


def restore(state: State, entry: Entry, command: cmd.Restore) -> Body:
    """Import one part of a queue or topic. The reply contains the offset at which the next part must start."""
    queue = state.queue(command.queue)
    translator = _Translator(state)
    messages = [cmd.StoredMessages(*fields) for fields in command.messages]
    ended_jobs = [cmd.EndedJobs(*fields) for fields in command.ended]
    groups = [cmd.StoredGroup(*fields) for fields in command.groups]
    placed, values_start = _place_parts(messages, ended_jobs)

    _check_parts(queue, command, [part for part, _ in placed])
    for message_part in messages:
        _check_messages(state, queue, message_part)
    _check_groups(queue, command, groups)

    details = _unpack_details(command)
    # The first part of an import brings the exported queue's incarnation, to which imported jobs and replies refer.
    if not command.first:
        queue.incarnation = details.incarnation

    _add_parts(state, queue, entry, command, placed, details, translator)
    _add_job_history(queue, command, details, translator)
    _add_saved_values(state, queue, entry, command, values_start)
    _add_message_ids(queue, command, translator)
    for group in groups:
        _add_group(queue, group, translator)

    state.request_measurement(queue)
    state.wake(queue)
    state.drop_unneeded(queue)
    return {"next": queue.next}


def restore_pool(state: State, entry: Entry, command: cmd.RestorePool) -> Body:
    state.pools.begin(entry.index, Period(*command.period))
    return {}


def restore_answers(state: State, entry: Entry, command: cmd.RestoreAnswers) -> Body:
    """Import the replies that the exporting broker stored for requests with an idempotency key (`once`).

    Replies for unknown users, and for keys that are already in use, are skipped.
    """
    translator = _Translator(state)
    count = 0
    for (user, idempotency_key, until_ms), value in zip(command.answers, unpack_payload(entry.payload)[0], strict=True):
        # A reply without a user is stored under the user id 0.
        user_id = translator.users.get(user) if user is not None else 0
        if user_id is not None:
            count += restore_answer(state, f"{user_id}/{idempotency_key}", value, translator.expires_ms(until_ms))
    return {"restored": count}


# -- unpacking ---------------------------------------------------------------------------------------------------------


def _place_parts(
    messages: list[cmd.StoredMessages], ended_jobs: list[cmd.EndedJobs]
) -> tuple[list[tuple[Part, int]], int]:
    """Return each part with the index of its first body, sorted by offset, and the index of the first saved value.

    The payload holds the bodies of the messages, then the bodies of the finished jobs, and then the saved values.
    """
    parts: list[Part] = [*messages, *ended_jobs]
    body_counts = [part.count for part in messages] + [part.bodies for part in ended_jobs]
    *starts, values_start = accumulate(body_counts, initial=0)
    placed = sorted(zip(parts, starts, strict=True), key=lambda placed: placed[0].first)
    return placed, values_start


def _unpack_details(command: cmd.Restore) -> _Details:
    """Name and index the details of a command. Older protocol versions send no details, or no incarnation."""
    runs, attempts, stored_properties, acked, *optional = command.details or ((),) * 4
    return _Details(
        runs=runs,
        attempts={first: attempt_details for first, *attempt_details in attempts},
        stored_properties=dict(stored_properties),
        acked=acked,
        incarnation=optional[0] if optional else "",
        admins=dict(optional[1]) if optional[1:] else {},
    )


# -- checks ------------------------------------------------------------------------------------------------------------


def _check_parts(queue: Queue, command: cmd.Restore, parts: list[Part]) -> None:
    """Check that the imported parts continue the queue.

    Raises AlreadyExists if the queue's next offset is not the expected one. Raises InvalidArgument if the parts
    overlap, leave a gap in a topic, or do not suit the type of the queue.
    """
    if command.first != queue.next:
        raise AlreadyExists(
            f"the next message of {queue.name} gets offset {queue.next}, and not {command.first}",
            "messages were published to it in the meantime: delete it, and restart the import",
        )

    # Only topics have groups, and only queues have data about jobs. All details but the fifth are about jobs.
    job_data = command.ended, command.records, command.saved, command.ids, *command.details[:4]
    if queue.kind == QUEUE and command.groups:
        raise InvalidArgument(f"{queue.name} is a queue and has no groups", "leave groups out")
    if queue.kind != QUEUE and any(job_data):
        raise InvalidArgument(f"{queue.name} is a topic and has no jobs", "give messages and groups only")

    # The parts must not overlap. A topic may start at any offset, but must have no gaps after that.
    next_offset = command.first
    for part in parts:
        if part.first < next_offset:
            raise InvalidArgument(
                f"the data at offset {part.first} was given twice", f"continue with offset {next_offset}"
            )
        if queue.kind != QUEUE and part.first > next_offset and next_offset > 0:
            raise InvalidArgument(f"{queue.name} is a topic and lacks offset {next_offset}", "a topic has no gaps")
        next_offset = part.first + part.count
    # `end` must not lie before the end of the last part. In a topic that has messages, it must not lie after it either.
    if next_offset > command.end or (queue.kind != QUEUE and command.end > next_offset and next_offset > 0):
        raise InvalidArgument(
            f"end is {command.end}, and the messages end at {next_offset}", "end must match the last message"
        )

    # Job records and deduplication ids must not refer to later offsets.
    ends = [first + count for first, count, *_ in command.records] + [offset + 1 for _, offset, *_ in command.ids]
    if max(ends, default=0) > command.end:
        raise InvalidArgument(f"a record or id refers to offset {max(ends) - 1}", f"the jobs end at {command.end}")


def _check_messages(state: State, queue: Queue, part: cmd.StoredMessages) -> None:
    """Check imported messages in the same way as published messages, but skip their deduplication ids and parent jobs.

    The ids are already taken by the imported messages themselves, and the parents may be imported later.
    """
    properties = part.properties or {}
    to_check = {name: value for name, value in properties.items() if name not in ("ids", "after")}
    publish.check(state, queue, to_check | ({"ttl_ms": part.expires_ms} if part.expires_ms else {}))
    for parent, _, _ in properties.get("after", ()):
        # This raises an error unless the parent's queue exists and is not a topic.
        job_queue(state, parent)


def _check_groups(queue: Queue, command: cmd.Restore, groups: list[cmd.StoredGroup]) -> None:
    """Raise AlreadyExists if an imported group already exists, or InvalidArgument if its offsets are inconsistent."""
    if groups and command.end > command.first:
        raise InvalidArgument("messages and groups are given", "send the groups after all messages have been imported")
    if len({group.name for group in groups}) < len(groups):
        raise InvalidArgument("a group is listed twice", "list each group once")

    for group in groups:
        if group.name in queue.groups:
            raise AlreadyExists(f"group {group.name} of topic {queue.name} exists already", "delete it")
        # The finished and attempted ranges must not overlap, and must lie between the group's position and the topic's
        # end.
        position = group.next
        for first, end in sorted([(first, first + count) for first, count, *_ in (*group.done, *group.tried)]):
            if first < position:
                raise InvalidArgument(f"group {group.name} has offset {first} twice", f"its position is {group.next}")
            position = end
        if not queue.trimmed <= group.next <= position <= queue.next:
            raise InvalidArgument(
                f"group {group.name} has messages from {group.next} to {position}",
                f"{queue.name} has messages from {queue.trimmed} to {queue.next}",
            )


# -- changes -----------------------------------------------------------------------------------------------------------


def _add_parts(
    state: State, queue: Queue, entry: Entry, command: cmd.Restore, placed: list[tuple[Part, int]], details: _Details,
    translator: _Translator,
) -> None:  # fmt: skip
    """Add the messages and finished jobs. The offsets between them count as finished."""
    stored_properties = details.stored_properties
    for part, start in placed:
        _skip_to(state, queue, part.first)
        submitter = _translate_submitter(part, translator, details.admins.get(part.first))
        properties = stored_properties.get(part.first)
        if isinstance(part, cmd.StoredMessages):
            bodies = publish.Bodies(entry.index, start, command.total)
            _add_messages(state, queue, part, submitter, bodies, command.plain, translator, properties or {})
        else:
            _add_outcome(state, queue, part, submitter, start, translator, details.runs, properties)
    _skip_to(state, queue, command.end)


def _translate_submitter(part: Part, translator: _Translator, is_admin: bool | None) -> Submitter:
    """Return the submitter of a part. `is_admin` is None if the request says nothing about the submitter's rights."""
    user_id = translator.users.get(part.user, 0)  # An unknown user becomes the user id 0.
    rights = "" if is_admin is None else OF_ADMIN if is_admin else OF_SCOPE
    return submitter_of(part.submitter, user_id, rights)


def _add_job_history(queue: Queue, command: cmd.Restore, details: _Details, translator: _Translator) -> None:
    """Add the job records with their earlier attempts, and record which jobs were acknowledged."""
    for fields in command.records:
        first = fields[0]
        saved_ms, runs, holders = details.attempts.get(first, (0, (), ()))
        _add_record(queue, fields, translator, saved_ms, runs, holders)

    for first, count in details.acked:
        queue.outcomes.record_acked(first, first + count)


def _add_saved_values(state: State, queue: Queue, entry: Entry, command: cmd.Restore, start: int) -> None:
    """Store the values that jobs have saved, which are the bodies of the entry's payload from the index `start` on."""
    values = unpack_payload(entry.payload)[0][start:] if command.saved else []
    for (offset, name), value in zip(command.saved, values, strict=True):
        state.save_value(queue, SavedValues(offset, (name,)), name, value)


def _add_message_ids(queue: Queue, command: cmd.Restore, translator: _Translator) -> None:
    """Store the deduplication ids, converting their expiry times to log time."""
    for id, offset, until_ms, *tenant in command.ids:
        expires_ms = translator.expires_ms(until_ms)
        queue.message_ids.put(id, KnownId(offset, expires_ms, expires_ms, *tenant))


def _skip_to(state: State, queue: Queue, end: int, status: str = JobStatus.DONE) -> None:
    """Advance the queue to offset `end`, treating the skipped offsets as finished messages without bodies."""
    first = queue.next
    if first == end:
        return
    state.changes += 1
    queue.next = end

    if queue.kind != QUEUE:
        # A topic has no gaps, so it simply starts at `end`.
        queue.trimmed = queue.dropped = end
        for topic_group in queue.groups.values():
            topic_group.raise_floor(end)
        return

    queue.holes.add(first, end)  # A hole is a range of offsets without stored messages.
    group = queue.groups[""]
    # Discard the cached counts of unfinished jobs, which never included the skipped offsets.
    group.kinds.unfinished = group.pending.shares = None
    group.finish(first, end)
    # Notify the job arrays, waiting requests and dependent jobs that these jobs have finished.
    if queue.arrays.unfinished:
        queue.arrays.finish(first, end, state.stamp_ms)
    state.queues_with_ended_jobs[queue.name] = None
    if queue.dependents:
        state.parent_ends += queue.dependents.record_ended(first, end, status)


def _add_messages(
    state: State, queue: Queue, part: cmd.StoredMessages, submitter: Submitter, bodies: publish.Bodies,
    is_headerless: bool, translator: _Translator, extra_properties: dict[str, Any],
) -> None:  # fmt: skip
    """Append imported messages to a queue or topic, with their delivery counts and expiry times.

    `extra_properties` are only stored and have no effect, such as parents that the messages no longer wait for.
    """
    first = part.first
    end = part.first + part.count
    properties = part.properties or {}
    expires_ms = translator.expires_ms(part.expires_ms)  # NEVER means that the messages have no TTL.

    # Choose the properties to store. The extra ones win, because a waiting job may also have parents in a deleted
    # queue. In older protocol versions they lose.
    stored_properties = extra_properties | publish.select_stored_properties(properties, state)
    if state.protocol >= LONG_LIFE_PROTOCOL:
        stored_properties |= extra_properties
    if expires_ms != NEVER:
        stored_properties["expires_ms"] = expires_ms

    # Locate the bodies in the log. A dead letter of a topic must point to the same place as its original message.
    stamp_ms = translator.stamp_ms(part.at_ms)
    headers = part.headers or None
    extent = Extent(
        first, part.count, *bodies, part.size, stamp_ms, is_headerless, headers, stored_properties or None, part.keys
    )
    is_dead_letter_of_topic = ORIGIN_GROUP in part.headers
    if is_dead_letter_of_topic and (location := _locate_in_topic(state, part)) is not None:
        extent = extent._replace(**location)

    # Append the messages.
    state.append(queue, extent, submitter, part.kinds)
    if queue.kind != QUEUE:
        return

    # Continue their delivery where it was at the export.
    publish.add_to_pending(state, queue, Span(first, end, part.attempt, part.failures), properties, expires_ms)
    if part.attempt:
        _claim_keys(queue, queue.groups[""], first, end)


def _locate_in_topic(state: State, part: cmd.StoredMessages) -> dict[str, Any] | None:
    """Return where in the log the original topic message of an imported dead letter is stored.

    The result has fields of `Extent`, or is None if the topic no longer has the message. `retry_group` uses this
    location to match the dead letter to the message.
    """
    topic = state.queues.get(part.headers[ORIGIN_QUEUE])
    offset = part.headers[ORIGIN_OFFSET]
    if topic is None or topic.kind == QUEUE or part.count > 1 or not topic.trimmed <= offset < topic.next:
        return None
    extent = topic.extents.at(offset)
    return {
        "entry_index": extent.entry_index, "start": extent.start + offset - extent.first, "total": extent.total,
        "plain": extent.plain,
    }  # fmt: skip


def _claim_keys(queue: Queue, group: Group, first: int, end: int) -> None:
    """Mark the ordering keys of previously delivered messages as in use, so that later messages wait for them."""
    if group.keys is not None:
        for offset in range(first, end):
            group.keys.claim(queue.extents.at(offset).key_of(offset), offset)


def _add_outcome(
    state: State,
    queue: Queue,
    part: cmd.EndedJobs,
    submitter: Submitter,
    start: int,
    translator: _Translator,
    runs: cmd.Runs,
    message_properties: dict[str, Any] | None,
) -> None:
    """Add imported jobs that have finished, with their submitter and outcome, and advance the queue past them.

    `start` is the index of their first body in the entry's payload. That body is normally a result or an error. If
    `message_properties` is given, it is the message of a cancelled job instead.
    """
    kind = JobKind(part.task).text
    # Submitters are stored once for each series of jobs with the same submitter and kind, so start a series if they
    # change.
    if (submitter, kind) != queue.submitters.latest:
        queue.submitters.begin_run(part.first, submitter, kind)

    # A status of None means that only the submitter is known. In an outcome, a `start` of -1 means no result or error.
    if part.status is not None:
        outcome = Outcome(
            # The fifth field says whether every job has its own body, which is true for results.
            part.first, part.count, state.applied, start if part.bodies else -1, part.status == JobStatus.DONE,
            part.status, part.reason, part.attempt, part.failures, translator.stamp_ms(part.ended_ms), part.dead_offset,
            translator.stamp_ms(part.submitted_ms), translator.stamp_ms(part.leased_ms), part.owner,
            runs=slice_runs(runs, part.first, part.first + part.count),
            size=measure_outcome(state, queue, part.first, part.first + part.count),
        )  # fmt: skip
        if message_properties is not None:
            outcome = outcome._replace(start=-1, message=(state.applied, start, message_properties or None))
            # Each reference prevents the current log entry from being deleted while the outcome needs it.
            state.references.add(state.applied, state.applied)
        if queue.outcomes.add(outcome):
            state.references.add(state.applied, state.applied)
    _skip_to(state, queue, part.first + part.count, part.status or JobStatus.DONE)


def _add_record(
    queue: Queue, fields: Iterable[Any], translator: _Translator, saved_ms: int, runs: cmd.Runs, holders: Iterable[Any]
) -> None:
    """Store an imported job record, converting its times to log time.

    `fields` are the fields of a `JobRecord`, but with a count instead of an end. `saved_ms` is when the job last saved
    a value. `runs` has the measurements of earlier attempts, and `holders` has the attempt and the consumer of each
    run.
    """
    first, count, failures, error, progress, lines, dropped, again, started, saved, interruptions = fields
    end = first + count
    to_log_time = translator.stamp_ms

    # Convert the times in each field that has any.
    failures = [
        Failure(to_log_time(at_ms), to_log_time(leased_ms), *details) for at_ms, leased_ms, *details in failures
    ]
    if progress is not None:
        fraction, text, reported_ms = progress
        progress = (fraction, text, to_log_time(reported_ms))
    if started is not None:
        started_attempt, started_ms = started
        started = (started_attempt, to_log_time(started_ms))
    if saved is not None:
        saved_offset, names = saved
        saved = SavedValues(saved_offset, names, to_log_time(saved_ms))
    stored_runs = [
        StoredRun(attempt, owner, run, to_log_time(open_ms), saved_us)
        for run, (attempt, owner, open_ms, saved_us) in zip(runs, holders, strict=True)
    ]

    # Replace whatever records these jobs have.
    record = JobRecord(
        first, end, tuple(failures), error, progress, lines, dropped, again, started, saved, interruptions,
        tuple(stored_runs),
    )  # fmt: skip
    queue.job_records.change(first, end, lambda part: record._replace(first=part.first, end=part.end))


def _add_group(topic: Queue, stored: cmd.StoredGroup, translator: _Translator) -> None:
    """Create an imported consumer group, with the messages that it has finished or attempted beyond its position."""
    group = topic.new_group(stored.name, stored.next)
    group.user = translator.users.get(stored.user, 0)
    position = stored.next
    # Give the finished ranges the same form as the attempted ranges, so that both can be handled in offset order.
    # That form is (first, count, attempt, failures, due time).
    done = [(first, count, 0, 0, DONE) for first, count in stored.done]
    for first, count, attempt, failures, due_ms in sorted([*done, *stored.tried]):
        # The group's cursor is about to move past these undelivered messages, so make them pending or they would be
        # skipped.
        if position < first:
            group.add_pending(PendingRange(position, first, 0, 0, 0, READY, NEVER))
        position = first + count
        if due_ms == DONE:
            group.finish(first, position)
            continue
        # Adding the constant MOMENT marks a due time as a wall-clock time.
        due_ms = MOMENT + due_ms if due_ms else READY
        group.add_pending(PendingRange(first, position, attempt, failures, 0, due_ms, NEVER))
        if attempt:
            _claim_keys(topic, group, first, position)
    group.move_cursor(position)

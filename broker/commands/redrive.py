"""Redrive, which sends dead letters back to where they came from.

Dead letters from a queue become new jobs in that queue. Dead letters from a topic return to the group in which they
failed: the message is still in the topic, so the group only has to deliver it again.

An `Extent` locates consecutive messages in one log entry, from index `start` of its payload on. A queue has a single
consumer group, `groups[""]`. Messages below `queue.dropped` or `topic.trimmed` have been deleted.
"""

from collections.abc import Iterator
from typing import NamedTuple

from ...common.errors import InvalidArgument, NotFound, PenstockError
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.headers import ORIGIN_GROUP, ORIGIN_OFFSET, ORIGIN_QUEUE
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.queue_options import QUEUE
from ..earlier_rows import read_attempt
from ..queues.message_ranges import NEVER, READY, Extent, PendingRange, Span
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..state.job_status import Jobs, job_queue
from ..state.sessions import Body
from ..state.state import State
from .cancel import take_waiting, waiting_ranges
from .dead_letters import dead_letter_queues
from .move import hand_over, make_room_for
from .publish import with_incarnation
from .topics import topic_of


class DeadLetters(NamedTuple):
    """The messages [first, end) of a dead-letter queue.

    `origin` is the first message's offset in its original queue.
    """

    queue: Queue
    first: int
    end: int
    origin: int


# -- dead letters of queues ------------------------------------------------------------------------------------------


def retry(state: State, entry: Entry, command: cmd.Retry) -> Body:
    """Resubmit the dead jobs in a range. If the range is a single job, that job must be dead."""
    queue = job_queue(state, command.queue)
    return _submit_again(state, queue, letters_of(state, queue, command), command.fresh)


def letters_of(state: State, queue: Queue, command: cmd.Retry | cmd.RetryDead) -> list[DeadLetters]:
    """Return the dead letters that a command resubmits. Raises NotFound or InvalidArgument.

    `RetryDead` selects the oldest dead letters. `Retry` selects the dead jobs in a range, and a single job must be
    dead.
    """
    if isinstance(command, cmd.RetryDead):
        return _collect_oldest_letters(state, queue, command.limit)
    first = command.offset
    end = command.offset + command.count
    if command.count == 1:
        return [letter_of(state, queue, first)]
    if not 0 <= first < end <= queue.next:
        raise NotFound(f"there are no jobs {queue.name}/{first} to {end - 1}", f"the last one is {queue.next - 1}")
    return list(_letters_between(state, queue, first, end))


def letter_of(state: State, queue: Queue, offset: int) -> DeadLetters:
    """Return the dead letter of one job. Raises NotFound or InvalidArgument."""
    info = Jobs(state, queue, state.stamp_ms).describe(offset)
    if info["status"] == JobStatus.UNKNOWN:
        raise NotFound(f"there is no job {queue.name}/{offset}", "look at the list of jobs for its number")
    if "retried_as" in info:
        raise NotFound(f"job {queue.name}/{offset} was retried already", f"it is {info['retried_as']} now")
    if info["status"] != JobStatus.DEAD:
        hint = "only a dead job can be retried" if info["status"] in UNFINISHED else "submit it again"
        if info["status"] in (JobStatus.DONE, JobStatus.CANCELLED):
            hint = f"submit it again, or run `penstock job retry {queue.name}/{offset} --status {info['status']}`"
        raise InvalidArgument(f"job {queue.name}/{offset} is not dead but {info['status']}", hint)
    return _find_letter(queue, dead_letter_queues(state, queue), info["dead_offset"], offset)


def _letters_between(state: State, queue: Queue, first: int, end: int) -> Iterator[DeadLetters]:
    """Yield the dead letters of the jobs in [first, end), skipping dead letters that are leased or gone."""
    dead_queues = dead_letter_queues(state, queue)
    for outcome in queue.outcomes.between(first, end):
        if outcome.status != JobStatus.DEAD:
            continue
        for offset in range(outcome.first, outcome.first + outcome.count):
            try:
                yield _find_letter(queue, dead_queues, outcome.dead_offset + offset - outcome.first, offset)
            except PenstockError:
                continue


def _find_letter(queue: Queue, dead_queues: list[Queue], dead_offset: int, offset: int) -> DeadLetters:
    """Return the dead letter of the job at `offset`, which is at `dead_offset` in one of `dead_queues`.

    Raises NotFound if the dead letter is gone, and InvalidArgument if it is leased.
    """
    for dead_queue in dead_queues:
        group = dead_queue.groups[""]
        if not dead_queue.dropped <= dead_offset < dead_queue.next or group.has_ended(dead_offset):
            continue

        # Check that this dead letter belongs to the job, and not to another job or queue.
        extent = dead_queue.extents.at(dead_offset)
        headers = extent.extra_headers or {}
        if headers.get(ORIGIN_QUEUE) != queue.name or _origin_offset(extent, dead_offset) != offset:
            continue
        if not group.waits(dead_offset):
            raise InvalidArgument(
                f"the dead letter of job {queue.name}/{offset} is leased by a consumer", "try again when it is released"
            )
        return DeadLetters(dead_queue, dead_offset, dead_offset + 1, offset)
    raise NotFound(
        f"the message of dead job {queue.name}/{offset} is no longer in the dead-letter queue",
        "it was retried, taken or purged; submit the job again",
    )


def _origin_offset(extent: Extent, dead_offset: int) -> int:
    """Return the offset that a dead letter had in its original queue or topic."""
    headers = extent.extra_headers or {}
    origin: int = headers[ORIGIN_OFFSET]
    return origin + dead_offset - extent.first


def retry_dead(state: State, entry: Entry, command: cmd.RetryDead) -> Body:
    """Resubmit the oldest dead jobs of a queue."""
    queue = state.queue(command.queue)
    if queue.kind != QUEUE:
        raise InvalidArgument(
            f"{command.queue} is a topic and has no jobs",
            "a topic's dead letters belong to its groups: retry a group instead",
        )
    return _submit_again(state, queue, letters_of(state, queue, command), command.fresh)


def _collect_oldest_letters(state: State, queue: Queue, limit: int) -> list[DeadLetters]:
    letters: list[DeadLetters] = []
    for dead_queue, extent, first, end in _scan_waiting_letters(state, queue):
        end = min(end, first + limit)
        letters.append(DeadLetters(dead_queue, first, end, _origin_offset(extent, first)))
        limit -= end - first
        if not limit:
            break
    return letters


def _scan_waiting_letters(state: State, source: Queue) -> Iterator[tuple[Queue, Extent, int, int]]:
    """Yield the dead letters that came from `source` and are not leased, oldest first.

    Each yielded tuple is (dead-letter queue, `Extent` that locates the messages in the log, first offset, end offset).
    """
    for dead_queue in dead_letter_queues(state, source):
        for start, stop in waiting_ranges(state, dead_queue, 0, dead_queue.next):
            for extent, first, end in dead_queue.extents.between(start, stop):
                state.work += 2  # The scan may have to pass many dead letters of other groups first.
                if (extent.extra_headers or {}).get(ORIGIN_QUEUE) == source.name:
                    yield dead_queue, extent, first, end


def _submit_again(state: State, queue: Queue, letters: list[DeadLetters], is_fresh: bool) -> Body:
    """Turn dead letters into new jobs in their original queue.

    If `is_fresh` is true, the new jobs start without the saved values. The reply has the offset of the first new job,
    the number of jobs, and the retried ranges. Raises QueueFull without changing anything.
    """
    # Dead letters that are already in the target queue need no additional space, and must not be dropped to make room.
    incoming = [(letter.queue, letter.first, letter.end) for letter in letters if letter.queue is not queue]
    make_room_for(state, queue, incoming, may_drop=len(incoming) == len(letters))

    # The retried ranges of jobs, each as [offset of the first dead job, count, offset of the first new job].
    retried: list[list[int]] = []
    for dead_queue, first, end, origin in letters:
        new_offset = hand_over(state, dead_queue, queue, first, end, is_fresh)
        # Extend the previous range if both the dead jobs and the new jobs directly follow it.
        last_range = retried[-1] if retried else [0, 0, 0]
        # `last_range[1]` is the count, which is 0 only if there is no previous range.
        if last_range[1] and (last_range[0] + last_range[1], last_range[2] + last_range[1]) == (origin, new_offset):
            last_range[1] += end - first
        else:
            retried.append([origin, end - first, new_offset])

    _drop_unneeded_letters(state, letters)
    for old_offset, job_count, new_offset in retried:
        state.emit("job.queued", queue.name, new_offset, job_count, retry_of=old_offset)
    count = sum(job_count for _, job_count, _ in retried)
    first_new_offset = retried[0][2] if retried else None
    return with_incarnation({"offset": first_new_offset, "count": count, "retried": retried}, queue)


def _drop_unneeded_letters(state: State, letters: list[DeadLetters]) -> None:
    """Drop the storage that the dead-letter queues no longer need after `letters` were removed."""
    for dead_queue in {letter.queue.id: letter.queue for letter in letters}.values():
        state.drop_unneeded(dead_queue)


# -- dead letters of groups ------------------------------------------------------------------------------------------


def retry_group(state: State, entry: Entry, command: cmd.RetryGroup) -> Body:
    """Redeliver a group's oldest dead letters to that group, with their failure counts reset to zero."""
    topic = topic_of(state, command.topic)
    group = state.group(topic, command.group)
    group_letters = list(_letters_of_group(state, topic, command))
    for letters, attempt in group_letters:
        # If the group was rewound, it may be about to deliver the message anyway. Then only the dead letter is removed.
        for start, stop in group.reopen(letters.origin, letters.origin + letters.end - letters.first):
            # The messages keep their attempt count. The two zeros are the failure count and the priority.
            group.pending.put(PendingRange(start, stop, attempt, 0, 0, READY, NEVER))
            state.emit_of_group("job.queued", topic, group, Span(start, stop, attempt, 0))
        remove_letters(state, letters)
    _drop_unneeded_letters(state, [letters for letters, _ in group_letters])

    state.touched_queues.add(topic.id)
    state.wake_group(topic.name, group.name)
    return {"count": sum(letters.end - letters.first for letters, _ in group_letters)}


def _letters_of_group(state: State, topic: Queue, command: cmd.RetryGroup) -> Iterator[tuple[DeadLetters, int]]:
    """Yield the dead letters that a command selects, as far as their messages are still in the topic.

    Each range of dead letters is yielded with the number of its last attempt.
    """
    selected = RangeSet()
    for first, count in command.offsets or ((0, topic.next),):
        selected.include(first, min(first + count, topic.next))

    limit = command.limit
    for dead_queue, extent, first, end in _scan_waiting_letters(state, topic):
        headers = extent.extra_headers or {}
        if headers.get(ORIGIN_GROUP) != command.group:
            continue

        # `start` and `stop` are offsets in the topic. Messages below `topic.trimmed` have been deleted.
        origin = _origin_offset(extent, first)
        for start, stop in selected.within(max(origin, topic.trimmed), origin + end - first):
            count = min(stop - start, limit)
            dead_offset = first + start - origin
            if count <= 0 or not is_same_message(topic, start, extent, dead_offset):
                continue

            yield DeadLetters(dead_queue, dead_offset, dead_offset + count, start), read_attempt(headers)
            limit -= count
            if not limit:
                return


def is_same_message(topic: Queue, offset: int, letters: Extent, dead_offset: int) -> bool:
    """Return whether the topic's message at `offset` is the one that this dead letter refers to.

    It is a different message if the topic was deleted and created again.
    """
    if offset >= topic.next:
        return False
    extent = topic.extents.at(offset)
    # A message is identified by its log entry and its index in that entry's payload.
    return (extent.entry_index, extent.start + offset - extent.first) == (
        letters.entry_index,
        letters.start + dead_offset - letters.first,
    )


def remove_letters(state: State, letters: DeadLetters) -> None:
    """Delete dead letters that are not leased. The caller must call `state.drop_unneeded` afterwards."""
    dead_queue = letters.queue
    for span in list(take_waiting(state, dead_queue, letters.first, letters.end)):
        dead_queue.job_records.drop(span.first, span.end)
        state.finish(dead_queue, dead_queue.groups[""], span.first, span.end, JobStatus.CANCELLED)

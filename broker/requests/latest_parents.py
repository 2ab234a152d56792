"""Finds the jobs that a retry waits for: the latest retries of its parents.

A retry is a new job with a higher offset. The *distance* is the retry's offset minus the offset of the job that it
repeats. A *run* of a job is the original job or one of its retries. A `Range` is (queue, first offset, count).
"""

from collections.abc import Iterable, Iterator

from ...common.errors import InvalidArgument
from ...protocol.job_status import JobStatus
from ...protocol.limits import PARENTS_MAX
from ...protocol.refusal_texts import CANCELLED
from ..queues.message_ranges import JobRecord
from ..queues.queue import Queue
from ..state.state import State
from .message_properties import Range


def list_latest_parents(state: State, parents: Iterable[Range]) -> tuple[Range, ...]:
    """Replace each parent that was retried in its own queue by its latest retry, keeping the order.

    If that retry was cancelled by hand, the parent's last successful run counts instead. Raises InvalidArgument if the
    result has too many ranges.
    """
    ranges: list[Range] = []
    for name, first, count in parents:
        for start, stop in _follow_retries(state, state.queue(name), first, first + count):
            # Extend the previous range if it is in the same queue and ends at `start`.
            if ranges and (ranges[-1][0], ranges[-1][1] + ranges[-1][2]) == (name, start):
                ranges[-1] = name, ranges[-1][1], ranges[-1][2] + stop - start
            elif len(ranges) < PARENTS_MAX:
                ranges.append((name, start, stop - start))
            else:
                raise InvalidArgument(
                    f"the job would wait for more than {PARENTS_MAX} ranges of jobs", "submit it again"
                )
    return tuple(ranges)


def find_retried(state: State, parents: Iterable[Range]) -> str | None:
    """Return the id of the first of these jobs that was retried in its own queue, or None."""
    for name, first, count in parents:
        queue = state.queue(name)
        for start, _, record in queue.job_records.along(first, first + count):
            state.work += 1
            if _distance_to_retry(queue, record):
                return f"{name}/{start}"
    return None


def _distance_to_retry(queue: Queue, record: JobRecord | None) -> int:
    """Return the distance to a job's retry, or 0 if the job with this record was not retried in the same queue."""
    retry = None if record is None else record.again
    return retry[1] if retry is not None and retry[0] in (None, queue.name) else 0


def _follow_retries(state: State, queue: Queue, first: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the jobs [first, end) as (first, end) ranges in their order, with the latest retry for each retried job."""
    stack = [(first, end, 0)]  # The last number is the distance from the original jobs.
    while stack:
        first, end, total_distance = stack.pop()
        # Take the first part of the range whose jobs share a record, and put the rest back.
        start, stop, record = next(queue.job_records.along(first, end))
        if stop < end:
            stack.append((stop, end, total_distance))
        state.work += 1

        # Follow a retry, which may itself have been retried. Otherwise these jobs are the latest retries, or originals.
        if distance := _distance_to_retry(queue, record):
            stack.append((start + distance, stop + distance, total_distance + distance))
        elif total_distance:
            yield from _replace_cancelled_retries(state, queue, start, stop, total_distance)
        elif start < stop:
            yield start, stop


def _replace_cancelled_retries(
    state: State, queue: Queue, start: int, stop: int, distance: int
) -> Iterator[tuple[int, int]]:
    """Yield the retries [start, stop) as ranges, with the last successful run for each that was cancelled by hand.

    The original jobs are `distance` offsets before them.
    """
    for outcome in queue.outcomes.between(start, stop):
        # Jobs that were cancelled by hand have the plain reason CANCELLED, unlike those that a failed parent has
        # cancelled.
        if outcome.status != JobStatus.CANCELLED or outcome.reason != CANCELLED:
            continue
        # Yield the retries before the cancelled ones as they are, and then a replacement for each cancelled one.
        if start < outcome.first:
            yield start, outcome.first

        start = outcome.first + outcome.count
        for offset in range(outcome.first, start):
            state.work += 1
            success = _find_last_success(queue, offset - distance, offset)
            yield success, success + 1

    if start < stop:
        yield start, stop


def _find_last_success(queue: Queue, offset: int, last: int) -> int:
    """Return the last run of a job that is done, or else `last`, which is its latest retry."""
    success = last
    while offset < last:
        if (outcome := queue.outcomes.at(offset)) is not None and outcome.status == JobStatus.DONE:
            success = offset
        offset += _distance_to_retry(queue, queue.job_records.at(offset)) or last
    return success

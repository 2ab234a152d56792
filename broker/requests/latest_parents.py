"""Finds the jobs that a retry waits for: the latest retries of its parents."""

from __future__ import annotations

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

    If that retry was cancelled by hand, the parent's last successful run counts instead.
    """
    ranges: list[Range] = []
    for name, first, count in parents:
        for start, stop in _follow_retries(state, state.queue(name), first, first + count):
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
    retry = None if record is None else record.again
    return retry[1] if retry is not None and retry[0] in (None, queue.name) else 0


def _follow_retries(state: State, queue: Queue, first: int, end: int) -> Iterator[tuple[int, int]]:
    stack = [(first, end, 0)]  # The last number is the distance from the original jobs.
    while stack:
        first, end, total_distance = stack.pop()
        start, stop, record = next(queue.job_records.along(first, end))
        stack += [(stop, end, total_distance)] if stop < end else []
        state.work += 1

        if distance := _distance_to_retry(queue, record):
            stack.append((start + distance, stop + distance, total_distance + distance))
            continue
        if total_distance:
            for outcome in queue.outcomes.between(start, stop):
                if outcome.status == JobStatus.CANCELLED and outcome.reason == CANCELLED:
                    yield from [(start, outcome.first)] if start < outcome.first else ()
                    start = outcome.first + outcome.count
                    for offset in range(outcome.first, start):
                        state.work += 1
                        yield (chosen := _find_last_success(queue, offset - total_distance, offset)), chosen + 1
        yield from [(start, stop)] if start < stop else ()


def _find_last_success(queue: Queue, offset: int, last: int) -> int:
    """Return the last run of a job that is done, or else `last`, which is its latest retry."""
    success = last
    while offset < last:
        if (outcome := queue.outcomes.at(offset)) is not None and outcome.status == JobStatus.DONE:
            success = offset
        offset += _distance_to_retry(queue, queue.job_records.at(offset)) or last
    return success

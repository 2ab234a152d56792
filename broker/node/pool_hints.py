"""Describes what a pool has to know about its leased jobs to deal with failures. Nothing here is stored."""

from collections.abc import Iterator, Sequence
from typing import Any

from ...protocol.refusal_texts import SHARED_CALL
from ..commands.retries import find_last_attempts
from ..queues.consumer_group import Piece
from ..queues.message_ranges import Span
from ..queues.queue import Queue


def describe_for_pool(queue: Queue, pieces: Sequence[Piece]) -> dict[str, Any]:
    """Return the additional keys of a delivery to a pool. `pieces` are the leased ranges, each with its batch.

    `once` lists the jobs that have only a single attempt, and `last` the retries that are on their last attempt. `fair`
    is set for a fair queue. Otherwise `priorities` has the priority of each piece, if any piece has one.
    """
    # This key is sent even if it is empty, because pools expect it.
    hints: dict[str, Any] = {"once": [*_find_only_attempts(queue, pieces)]}
    if last_retries := [retry for _, span in pieces if span.failures for retry in _find_last_retries(queue, span)]:
        hints["last"] = last_retries
    if queue.options.fair_by is not None:
        hints["fair"] = True
    elif queue.has_properties:
        priorities = [(extent.properties or {}).get("priority", 0) for extent, _ in pieces]
        if any(priorities):
            hints["priorities"] = priorities
    return hints


def _find_only_attempts(queue: Queue, pieces: Sequence[Piece]) -> Iterator[tuple[int, int]]:
    """Yield (first offset, count) for the jobs that have not failed yet and whose `max_failures` is 1."""
    # A job without its own `max_failures` uses the value of its queue or task.
    may_default_to_one = 1 in (
        queue.options.max_failures,
        *(options.get("max_failures") for options in queue.task_options.values()),
    )
    for extent, span in pieces:
        max_failures = (extent.properties or {}).get("max_failures")
        if max_failures == 1 and not span.failures:
            yield span.first, span.end - span.first
        elif max_failures is None and may_default_to_one and not span.failures:
            yield from ((part.first, part.end - part.first) for part in find_last_attempts(queue, span))


def _find_last_retries(queue: Queue, span: Span) -> Iterator[tuple[int, int, bool]]:
    """Yield (first offset, count, whether these jobs have ever failed together with their whole list)."""
    for part in find_last_attempts(queue, span):
        for first, end, record in queue.job_records.along(part.first, part.end):
            failures = () if record is None else record.failures
            yield first, end - first, any(failure.reason.endswith(SHARED_CALL) for failure in failures)

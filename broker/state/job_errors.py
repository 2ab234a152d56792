"""Summarizes why the jobs of a queue died, using the headers of their dead letters."""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from ...protocol.headers import ERROR, ORIGIN_QUEUE, REASON
from ...protocol.job_status import kind_of_error
from ..queues.queue import Queue
from .queue_info import dead_letter_name
from .state import State


def count_errors(
    state: State, queue: Queue, after: int, user: int | None, work_max: int
) -> tuple[Counter[str], int | None]:
    """Count a queue's dead jobs by error message, starting at offset `after` in its dead-letter queue.

    Counting stops after `work_max` units of `State.work`. Returns the counts and the offset to continue from, which is
    None at the end. If `user` is given, only that user's jobs are counted.
    """
    counts: Counter[str] = Counter()
    letters = state.queues.get(dead_letter_name(state, queue))

    # `state.work` is a running total of estimated cost, so turn the budget into the total at which to stop.
    work_max += state.work
    # Each range of dead letters has the same headers, and therefore the same error.
    for first, end, headers in () if letters is None else _iter_unfinished_letters(letters, after):
        if state.work >= work_max:
            return counts, first

        count = end - first
        if user is not None and letters is not None:
            count = sum(
                stop - start for start, stop, submitter in letters.submitters.users(first, end) if submitter == user
            )
        if count and headers.get(ORIGIN_QUEUE) == queue.name:
            counts[kind_of_error(str(headers.get(ERROR) or headers.get(REASON, "")))] += count
    return counts, None


def _iter_unfinished_letters(letters: Queue, after: int) -> Iterator[tuple[int, int, Mapping[str, Any]]]:
    """Yield (first, end, headers) for the unfinished dead letters from offset `after` on."""
    group = letters.groups[""]
    for first, end in group.ended.gaps(max(after, group.floor), letters.next):
        for extent, start, stop in letters.extents.between(first, end):
            yield start, stop, extent.extra_headers or {}

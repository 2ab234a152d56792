"""Tells a client which dead jobs it has to retry with `job_rerun`.

A plain retry moves dead letters in bulk, so the jobs keep their old parents. That is wrong if a parent has run again,
or is about to do so in the same retry.
"""

from bisect import bisect_left
from collections.abc import Iterator
from functools import cache, partial
from typing import Any

from ...common.errors import InvalidArgument
from ...peers import commands as cmd
from ...protocol.job_status import JobStatus
from ..commands.redrive import DeadLetters, letters_of
from ..queues.queue import Queue
from ..state.job_status import job_queue
from ..state.state import State
from .latest_parents import find_retried, list_latest_parents
from .message_properties import Range
from .payload_reader import ReadResult
from .proposals import Args


def plan_retry(state: State, args: Args, *_: Any) -> ReadResult:
    """List the dead jobs that a retry would take, in order, as [first, count, whether they need `job_rerun`].

    The list is empty if no job needs that. `forgotten` names a job that would need it, but has lost its outcome.
    """
    queue = job_queue(state, args["queue"])
    runs = list[list[int]]()
    forgotten = None
    command = cmd.Retry(**args) if "offset" in args else cmd.RetryDead(**args)
    # `origin` is a dead job's offset. The job is stale if its parents are out of date, so that it needs `job_rerun`.
    for origin, count, is_stale in _put_parents_first(state, queue, letters_of(state, queue, command)):
        if is_stale and queue.outcomes.at(origin) is None:
            is_stale = False
            forgotten = origin
        # Extend the previous run if it ends at this job and is equally stale.
        if runs and (runs[-1][0] + runs[-1][1], runs[-1][2]) == (origin, is_stale):
            runs[-1][1] += count
        else:
            runs.append([origin, count, is_stale])
    return ReadResult({"runs": runs if any(is_stale for _, _, is_stale in runs) else [], "forgotten": forgotten})


def _put_parents_first(state: State, queue: Queue, letters: list[DeadLetters]) -> Iterator[tuple[int, int, bool]]:
    """Yield (offset, 1, whether it needs `job_rerun`) for each dead job, with dead parents before their children.

    The dead letters may be in another order, because a parent's retry may have died later than the child.
    """
    stale_parents_by_job = _find_stale_parents(state, queue, letters)
    dead_offsets = sorted(stale_parents_by_job)
    yielded = set[int]()
    examined = set[tuple[Range, ...]]()  # Many jobs may have the same parents, which are examined only once.

    for origin, stale_parents in stale_parents_by_job.items():
        if stale_parents is not None and stale_parents not in examined:
            examined.add(stale_parents)
            for parent in _list_dead_parents(state, queue, stale_parents, dead_offsets):
                if parent not in yielded:
                    yielded.add(parent)
                    yield parent, 1, True

        if origin not in yielded:
            yielded.add(origin)
            yield origin, 1, stale_parents is not None


def _find_stale_parents(state: State, queue: Queue, letters: list[DeadLetters]) -> dict[int, tuple[Range, ...] | None]:
    """Map the offset of each dead job, in the order of the letters, to its parents if they are stale, or else to None.

    Parents are stale if one of them was retried or is dead.
    """
    has_changed = cache(partial(_has_changed, state, queue))
    stale_parents_by_job: dict[int, tuple[Range, ...] | None] = {}
    for letter_range in letters:
        for extent, first, end in letter_range.queue.extents.between(letter_range.first, letter_range.end):
            state.work += 1
            properties = extent.properties or {}
            origin = letter_range.origin + first - letter_range.first  # The offset that the letter had as a job.
            parents = tuple(map(tuple, properties.get("after", ())))
            is_stale = not state.queues.find_deleted_parents(properties) and any(
                has_changed(*parent_range) for parent_range in parents
            )
            stale_parents_by_job |= dict.fromkeys(range(origin, origin + end - first), parents if is_stale else None)
    return stale_parents_by_job


def _list_dead_parents(state: State, queue: Queue, parents: tuple[Range, ...], dead_offsets: list[int]) -> list[int]:
    """Return the offsets in the sorted `dead_offsets` that are the latest retries of `parents`."""
    dead_parents: list[int] = []
    for name, first, count in _list_new_parents(state, parents):
        if name == queue.name:
            dead_parents += dead_offsets[bisect_left(dead_offsets, first) : bisect_left(dead_offsets, first + count)]
    return dead_parents


def _list_new_parents(state: State, parents: tuple[Range, ...]) -> tuple[Range, ...]:
    try:
        return list_latest_parents(state, parents)
    except InvalidArgument:  # The job stays in the plan, and `job_rerun` reports this error.
        return ()


def _has_changed(state: State, queue: Queue, name: str, first: int, count: int) -> bool:
    if find_retried(state, [(name, first, count)]) is not None:
        return True
    outcomes = queue.outcomes.between(first, first + count) if name == queue.name else ()
    return any(outcome.status == JobStatus.DEAD for outcome in outcomes)

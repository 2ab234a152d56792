"""Reads the jobs of a study with their runs, following each retried job to its latest retry.

A study is a set of jobs in one queue. It is given as spans, which are pairs of a first offset and a number of jobs.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ...common.errors import NotFound
from ...protocol.job_status import RETRIED, JobStatus
from ...protocol.runs import Run
from ..connection.operations import ask
from ..connection.steps import Steps
from ..types.job_ids import Span, merge_spans

SKEW_MS: Final = 600_000  # The most by which the clocks of a pool and the broker are expected to differ.


class Attempt(NamedTuple):
    """A run with the number of its attempt, the client name of its pool, and how it ended (see `JobRun.status`)."""

    attempt: int
    owner: str
    status: str
    run: Run
    saved_us: int = 0  # How long the attempt had run when it last saved its work.


class Part(NamedTuple):
    """Consecutive jobs that have the same status. Times are 0 if they are unknown.

    If the jobs were retried, `again` is the queue and offset of the first retry, and `status` is "retried".
    `generation` is 0 for the study's own jobs, 1 for their retries, and so on. `stored_status` is the status
    regardless of retries.
    """

    first: int
    count: int  # type: ignore[assignment]
    status: str
    submitted_ms: int
    ended_ms: int
    reason: str
    again: tuple[str, int] | None
    progress: float | None
    attempts: list[Attempt]
    generation: int = 0
    stored_status: str = ""


class Period(NamedTuple):
    """A time during which a pool had a constant number of ranks.

    `how` is "stopped", "lost" or "resized", or "" if the period has not ended.
    """

    owner: str
    name: str
    host: str
    queues: Sequence[str]
    ranks: int
    began_ms: int
    ended_ms: int
    how: str


def read_jobs(queue: str, spans: Sequence[Span], on_part: Callable[[Part], None]) -> Steps[int]:
    """Pass all these jobs and all their retries to `on_part`, and return the broker's time in milliseconds.

    Raises NotFound if a job never existed.
    """
    now_ms = 0
    study_spans = merge_spans(spans)
    remaining = study_spans
    generation = 0
    # Each pass reads one generation: first the study's own jobs, then their retries, and so on.
    while remaining:
        retries: list[Span] = []
        for first, count in remaining:
            end = first + count
            while first < end:
                body = yield from ask("job_runs", queue=queue, offset=first, count=end - first)
                # `saved` tells how long each attempt had run when it last saved its work.
                saved = {(offset, attempt): time_us for offset, attempt, time_us in body["saved"]}
                for part in [_part_of(row, generation, saved) for row in body["jobs"]]:
                    if part.status == JobStatus.UNKNOWN:
                        raise NotFound(f"job {queue}/{part.first} does not exist", f"see `penstock job list {queue}`")
                    on_part(part)
                    # `again` is (queue, offset) of the first retry. Read later retries in the same queue in the next
                    # pass, unless they belong to the study themselves.
                    if part.again is not None and part.again[0] == queue and part.again[1] > part.first:
                        retries += _subtract_spans(study_spans, part.again[1], part.again[1] + part.count)
                first = body["next"]
                now_ms = body["now_ms"]
        remaining = merge_spans(retries)
        generation = generation + 1
    return now_ms


def read_periods(since_ms: int, queue: str | None = None) -> Steps[list[Period]]:
    """Return the periods of pools that lasted until `since_ms` or longer, oldest first.

    The periods are read page by page. With `queue`, only the pools of that queue are included.
    """
    periods: list[Period] = []
    args = {"since_ms": max(0, since_ms), "after": 0, **({} if queue is None else {"queue": queue})}
    while True:
        body = yield from ask("pool_history", **args)
        periods += [Period._make(item[name] for name in Period._fields) for item in body["items"]]
        if not body["more"]:
            return periods
        args = args | {"after": body["items"][-1]["index"]}


def _part_of(row: Sequence[Any], generation: int, saved: Mapping[tuple[int, int], int]) -> Part:
    first, count, status, submitted_ms, ended_ms, reason, again, progress, attempts = row
    runs = [
        Attempt(attempt, owner, attempt_status, Run._make(run), saved.get((first, attempt), 0))
        for attempt, owner, attempt_status, run in attempts
    ]
    shown_status = RETRIED if again else status
    return Part(first, count, shown_status, submitted_ms, ended_ms, reason, again, progress, runs, generation, status)


def _subtract_spans(spans: Sequence[Span], first: int, end: int) -> list[Span]:
    """Return the parts of [first, end) that are not in the sorted `spans`, as (first offset, count) pairs."""
    gaps = []
    # Start at the last span that begins before `first`, because it may reach into the range.
    for start, count in spans[max(0, bisect_right(spans, (first, 0)) - 1) :]:
        if start >= end:
            break
        if first < start:
            gaps.append((first, start - first))
        first = max(first, start + count)
    return [*gaps, (first, end - first)] if first < end else gaps

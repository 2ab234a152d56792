"""Summarizes ranges of jobs by status and run time.

Tools that display a large job array request this repeatedly. So adjacent jobs with the same status are merged into
runs, and the jobs of a block are not read individually if they all finished with the same status. A *run time* is how
long a job has executed.
"""

from collections import Counter
from collections.abc import Iterator
from heapq import merge
from operator import itemgetter
from typing import Final, NamedTuple

from ...protocol.job_status import IN_HAND, RETRIED, JobStatus
from ..queues.message_ranges import JobRecord, Outcome
from ..queues.outcomes import BLOCK
from .job_runs import attempts_of, estimate_run
from .job_status import Jobs

# The estimated cost of handling one range of jobs, apart from reading its rows, in the units of `State.work`.
RUN_WORK: Final = 2


class StatusRun(NamedTuple):
    """The jobs [first, end), which all have the same status.

    `status` uses the same values as a job search. `ms` is the approximate run time of each job, or None if unknown.
    """

    first: int
    end: int
    status: str
    ms: int | None = None


def status_runs(jobs: Jobs, first: int, end: int, has_times: bool) -> Iterator[StatusRun]:
    """Yield the statuses of the jobs [first, end) as ranges in offset order.

    Adjacent ranges may have the same status. If `has_times` is true, the ranges include run times. Offsets beyond the
    end of the queue have the status UNKNOWN.
    """
    existing_end = min(end, jobs.queue.next)
    # Go through the jobs one block of BLOCK offsets at a time. If the counts show that a whole block has a single
    # status, its jobs need not be read.
    while first < existing_end:
        stop = min(existing_end, (first // BLOCK + 1) * BLOCK)
        can_use_counts = stop - first == BLOCK and not has_times
        counts = counts_of_block(jobs, first // BLOCK) if can_use_counts else Counter[str]()
        if len(counts) == 1:
            yield StatusRun(first, stop, next(iter(counts)))
        else:
            yield from _read_status_runs(jobs, first, stop, has_times)
        first = stop
    if first < end:
        yield StatusRun(first, end, JobStatus.UNKNOWN)


def _read_status_runs(jobs: Jobs, first: int, end: int, has_times: bool) -> Iterator[StatusRun]:
    for start, stop, status, outcome in stretches(jobs, first, end):
        yield from _split_run(jobs, StatusRun(start, stop, status), outcome, has_times)


def stretches(jobs: Jobs, first: int, end: int) -> Iterator[tuple[int, int, str, Outcome | None]]:
    """Yield (first, end, status, outcome) for all the jobs [first, end), which must have been submitted.

    The ranges are in offset order. The outcome is None for unfinished jobs, and for finished jobs without a stored
    outcome.
    """
    ended = (
        (outcome.first, outcome.first + outcome.count, outcome.status, outcome)
        for outcome in jobs.queue.outcomes.between(first, end)
    )
    for start, stop, status, outcome in merge(ended, jobs.live(first, end), key=itemgetter(0)):
        # Ranges of unfinished jobs may extend beyond the requested range.
        start = max(start, first)
        stop = min(stop, end)
        if start < stop:
            # A gap between the ranges consists of finished jobs without a stored outcome.
            if first < start:
                yield from ((*run[:3], None) for run in without_outcome(jobs, first, start))
            yield start, stop, status, outcome
            first = stop
    yield from ((*run[:3], None) for run in without_outcome(jobs, first, end))


def without_outcome(jobs: Jobs, first: int, end: int) -> Iterator[StatusRun]:
    """Yield the statuses of finished jobs without a stored outcome: acked jobs are done, and the rest expired."""
    for start, stop in jobs.queue.outcomes.acked.within(first, end):
        if first < start:
            yield StatusRun(first, start, JobStatus.EXPIRED)
        yield StatusRun(start, stop, JobStatus.DONE)
        first = stop
    if first < end:
        yield StatusRun(first, end, JobStatus.EXPIRED)


def _split_run(jobs: Jobs, status_run: StatusRun, outcome: Outcome | None, has_times: bool) -> Iterator[StatusRun]:
    """Split a range of jobs with the same status wherever their run times differ or some were retried."""
    first, end, status, _ = status_run
    jobs.state.work += RUN_WORK
    # Only finished jobs with an outcome and jobs that a consumer holds have a run time.
    has_times = has_times and (outcome is not None or status in IN_HAND)
    # There is nothing to split if no times are needed and none of the jobs can be a dead job that was retried.
    if not has_times and (status != JobStatus.DEAD or not jobs.queue.job_records.retried):
        yield status_run
        return

    for start, stop, record in jobs.queue.job_records.along(first, end):
        # `again` is set once a job has been retried as a new job.
        is_retried = status == JobStatus.DEAD and record is not None and record.again is not None
        reported_status = RETRIED if is_retried else status
        if has_times:
            yield from (
                StatusRun(*part[:2], reported_status, part[2])
                for part in _durations(jobs, start, stop, outcome, record)
            )
        else:
            yield StatusRun(start, stop, reported_status)


def _durations(
    jobs: Jobs, first: int, end: int, outcome: Outcome | None, record: JobRecord | None
) -> Iterator[tuple[int, int, int | None]]:
    """Yield (first, end, ms) with the time that the latest attempt of jobs took, or has taken so far.

    The ranges cover all the jobs [first, end). Jobs without a reported run get an estimate from their lease, or None if
    there is no estimate.
    """
    latest_attempt = jobs.describe(first)["attempt"] if outcome is None else outcome.attempt
    estimate = estimate_run(jobs, first, end, outcome, record)
    estimate_ms = None if estimate is None else _round_duration(estimate.took_us // 1000)

    # Here a run is a pool's record of executing some of the jobs. Fill the gaps between the runs with the estimate.
    latest_runs = [
        attempt.run for attempt in attempts_of(jobs, first, end, outcome, record) if attempt.attempt == latest_attempt
    ]
    for run in latest_runs:
        jobs.state.work += RUN_WORK
        if first < run.first:
            yield first, run.first, estimate_ms
        first = run.first + run.count
        yield run.first, first, _round_duration(round(run.per_job_us / 1000))
    if first < end:
        yield first, end, estimate_ms


def _round_duration(ms: int) -> int:
    """Round a run time to two significant digits, so that adjacent jobs with similar times form one range."""
    unit: int = 10 ** max(0, len(str(ms)) - 2)
    return (ms + unit // 2) // unit * unit


def counts_of_block(jobs: Jobs, block: int) -> Counter[str]:
    """Count by status the BLOCK consecutive jobs that start at offset `block * BLOCK`.

    They must all have been submitted.
    """
    queue = jobs.queue
    first = block * BLOCK
    end = (block + 1) * BLOCK
    jobs.state.work += RUN_WORK

    # Start with the stored counts of finished jobs, and move the dead jobs that were retried to RETRIED.
    counts = Counter({status: blocks.get(block, 0) for status, blocks in queue.outcomes.counts.blocks.items()})
    if counts[JobStatus.DEAD] and queue.job_records.retried:
        for start, stop, record in queue.job_records.along(first, end):
            # `again` is set for a retried job. Its first field, the new queue, is None unless the job was dead.
            if record is not None and record.again is not None and record.again[0] is not None:
                counts[RETRIED] += stop - start
        counts[JobStatus.DEAD] -= counts[RETRIED]

    # Add the unfinished jobs. Their ranges may extend beyond the block.
    for start, stop, status, _ in jobs.live(first, end):
        jobs.state.work += 1
        counts[status] += max(0, min(stop, end) - max(start, first))

    # The remaining jobs have finished without a stored outcome. They are done if they were acked, and else expired.
    counts[JobStatus.DONE] += queue.outcomes.acked.count_between(first, end)
    counts[JobStatus.EXPIRED] += BLOCK - counts.total()
    return +counts  # Unary plus removes the statuses whose count is not positive.

"""Read requests for the statistics of studies: the runs of many jobs, the history of pools, and recent job arrays.

A *run* is the record of one attempt to execute a job. A *period* is a time during which a pool ran with a constant
number of ranks.
"""

from collections.abc import Iterator
from typing import Any, Final

from ...protocol.access import SEE
from ...protocol.job_status import JobStatus
from ...protocol.limits import REASON_LISTED_MAX
from ..queues.message_ranges import JobRecord, Outcome
from ..queues.outcomes import BLOCK
from ..queues.submitters import user_of
from ..state.access import Caller
from ..state.job_runs import Attempt, attempts_of, estimate_run
from ..state.job_status import Jobs, job_queue
from ..state.state import State
from ..state.status_runs import stretches
from .payload_reader import PayloadReader, ReadResult
from .permissions import only_visible_user
from .proposals import Args

WORK_MAX: Final = 8_000  # The most work that one request may do, in the units of `State.work`. This is about 16 ms.
PART_WORK: Final = 4  # The estimated cost of describing one range of jobs, or one run.
ARRAY_MIN: Final = 5  # Fewer consecutive jobs of one submitter are not listed as an array.


def job_runs(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Describe consecutive jobs with their runs. `next` in the reply is the offset to continue from.

    `saved` lists the attempts that have saved their work, as (offset, attempt, microseconds until the last save).
    """
    jobs = Jobs(state, job_queue(state, args["queue"]), now_ms)
    end = args["offset"]  # The loop moves this to the end of the last row.
    work_max = state.work + WORK_MAX
    rows = []
    saved = list[tuple[int, int, int]]()
    for first, end, status, outcome, record in _split_by_record(jobs, end, end + args["count"]):  # noqa: B020  # `end` is the end
        rows.append(_build_runs_row(jobs, first, end, status, outcome, record))
        saved += [(first, run.attempt, run.saved_us) for run in (record.runs if record else ()) if run.saved_us]
        state.work += PART_WORK * (1 + len(rows[-1][-1]))  # A row's last field lists its attempts.
        if state.work >= work_max:
            break
    return ReadResult({"jobs": rows, "saved": saved, "next": end, "now_ms": state.clock.at(now_ms)})


def _split_by_record(
    jobs: Jobs, first: int, end: int
) -> Iterator[tuple[int, int, str, Outcome | None, JobRecord | None]]:
    """Split the jobs [first, end) into ranges with the same status, outcome and job record.

    Yields (first, end, status, outcome, record). Offsets beyond the queue's last job have the status UNKNOWN.
    """
    existing_end = min(end, jobs.queue.next)
    while first < existing_end:
        stop = min(existing_end, first + BLOCK)
        for start, stretch_end, status, outcome in stretches(jobs, first, stop):
            for low, high, record in jobs.queue.job_records.along(start, stretch_end):
                yield low, high, status, outcome, record
        first = stop
    if first < end:
        yield first, end, JobStatus.UNKNOWN, None, None


def _build_runs_row(
    jobs: Jobs, first: int, end: int, status: str, outcome: Outcome | None, record: JobRecord | None
) -> list[Any]:
    """Return the row of a `job_runs` reply for jobs that have the same status, outcome and record."""
    queue = jobs.queue
    attempts = attempts_of(jobs, first, end, outcome, record)
    submitted_ms = ended_ms = 0
    reason = ""
    retry = None
    progress = None

    if outcome is not None:
        submitted_ms = outcome.submitted_ms
        ended_ms = outcome.stamp_ms
        reason = outcome.reason
        # If no pool has reported a run for the last attempt, estimate one.
        is_unmeasured = status != JobStatus.CANCELLED and not (attempts and attempts[-1].attempt == outcome.attempt)
        if is_unmeasured and (run := estimate_run(jobs, first, end, outcome, record)) is not None:
            attempts.append(Attempt(outcome.attempt, outcome.owner, "failed" if status == "dead" else status, run))
    elif first < queue.next and not jobs.group.has_ended(first):
        submitted_ms = queue.extents.at(first).stamp_ms

    if record is not None:
        if record.failures and status in (JobStatus.DEAD, JobStatus.FAILED):
            reason = record.failures[-1].reason or reason
        if record.again is not None:  # This is (the retry's queue or None for this queue, the distance to the retry).
            retry = record.again[0] or queue.name, first + record.again[1]
        # Progress that an earlier attempt reported says nothing about this attempt. `progress` is (fraction, message,
        # time), and `start` is (attempt, time).
        if record.progress is not None and record.start is not None and record.progress[2] >= record.start[1]:
            progress = record.progress[0]

    # Convert the times to wall-clock time. An unknown time stays 0.
    times = [stamp_ms and jobs.clock.at(stamp_ms) for stamp_ms in (submitted_ms, ended_ms)]
    return [first, end - first, status, *times, reason[:REASON_LISTED_MAX], retry, progress, attempts]


def pool_history(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """List a page of the periods of pools that had not ended by `since_ms`, oldest first.

    Only periods with a queue that the caller may see are listed, and with `queue`, only those that served that queue.
    """
    items: list[dict[str, Any]] = []
    state.work += len(state.pools.periods.values) >> 2  # Scanning four periods costs one unit of work.
    for (index,), period in state.pools.periods.values.items():
        # `index` is the log index at which the period began, and `how` is empty until it has ended.
        if index <= args["after"] or (period.how and period.ended_ms < args["since_ms"]):
            continue
        queues = [name for name in period.queues if caller is None or SEE in caller.on(name)]
        # Skip the period if none of its queues is visible, or if a queue was requested and is not among them.
        if not queues or args.get("queue", queues[0]) not in queues:
            continue

        if len(items) == args["limit"]:
            return ReadResult({"items": items, "more": True})
        state.work += 1 + len(period.queues)
        items.append({**period._asdict(), "index": index, "queues": queues})
        del items[-1]["defaults"]  # They may name the tasks of queues that the caller may not see.
    return ReadResult({"items": items, "more": False})


def job_arrays(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """List the newest arrays among the jobs that are still known, newest first.

    An array is a range of at least ARRAY_MIN consecutive jobs that one client has submitted.
    """
    jobs = Jobs(state, job_queue(state, args["queue"]), now_ms)
    user = only_visible_user(caller, args["queue"])
    queue = jobs.queue
    # Finding the ranges may use a quarter of the request's work. Leaving out their retries may use another half.
    work_max = state.work + WORK_MAX // 4
    lowest = queue.first_known()
    end = queue.next

    arrays: list[dict[str, Any]] = []
    while end > lowest and len(arrays) < args["limit"] and state.work < work_max:
        submitter = queue.submitters.run_at(end - 1)[0].submitter
        # Walk backwards to the first of the consecutive jobs that have this submitter.
        first = end
        while first > lowest and state.work < work_max and queue.submitters.run_at(first - 1)[0].submitter == submitter:
            first = max(lowest, queue.submitters.start_of_run(first - 1))
            state.work += 1

        # Retries have the same submitter as their jobs, but do not extend the array.
        end = _without_retries(jobs, first, end, work_max + WORK_MAX // 2)

        # List the range if it is long enough and the caller may see it. `user` is None if it may see all jobs.
        is_listed = end - first >= ARRAY_MIN and user in (None, user_of(submitter))
        if is_listed and (array := _describe_array(jobs, first, end)) is not None:
            arrays.append(array)
        end = first
    return ReadResult({"arrays": arrays})


def _describe_array(jobs: Jobs, first: int, end: int) -> dict[str, Any] | None:
    """Describe the array of the jobs [first, end), or return None if its last job has been forgotten."""
    queue = jobs.queue
    last = end - 1
    outcome = queue.outcomes.at(last)
    if outcome is None and jobs.group.has_ended(last):
        return None

    stamp_ms = queue.extents.at(last).stamp_ms if outcome is None else outcome.submitted_ms
    return {
        "first": first,
        "count": end - first,
        "submitter": jobs.submitter(first),
        "task": queue.submitters.run_at(first)[0].task,
        "submitted_ms": jobs.state.clock.at(stamp_ms),
        "unfinished": jobs.group.count_unfinished_between(first, end),
    }


def _without_retries(jobs: Jobs, first: int, end: int, work_max: int) -> int:
    """Return the end of the jobs [first, end) without the retries of these jobs that come last.

    Retries that are followed by new jobs stay in the range. Once `State.work` reaches `work_max`, the search stops,
    and the range ends at the first known retry.
    """
    records = jobs.queue.job_records
    if not (records.retried or records.has_reruns):
        return end

    retries: list[tuple[int, int]] = []
    for start, stop, record in records.along(first, end):
        if jobs.state.work >= work_max:
            return min([end, *(retry_start for retry_start, _ in retries)])
        # `again` is (the retry's queue or None for this queue, the distance to the retry).
        if record is not None and record.again is not None and record.again[0] in (None, jobs.queue.name):
            distance = max(1, record.again[1])
            retries.append((start + distance, stop + distance))

    for start, stop in sorted(retries, reverse=True):
        if start < end <= stop:
            end = start
    return end

"""Read requests for jobs: their statuses, individually or as ranges, and their saved values."""

from collections.abc import Iterator
from typing import Any, Final

from ...common.errors import NotFound
from ...protocol.job_status import JobStatus
from ...protocol.limits import RANGES_MAX, REASON_LISTED_MAX
from ...protocol.reuse import Stored
from ..commands.publish import holder_of
from ..queues.outcomes import BLOCK
from ..state.access import Caller
from ..state.job_status import Jobs, job_queue
from ..state.state import State
from ..state.status_runs import without_outcome
from .job_details import dependents_of, describe_job, read_whole_message
from .job_outcomes import pack_single_body
from .older_claims import Claims
from .payload_reader import PayloadReader, ReadResult
from .permissions import is_submitted_by, only_visible_user
from .proposals import Args
from .reusable import find_reusable

# The most work that one `job_ranges` request may do, in the units of `State.work`. This is about 16 ms.
RANGES_WORK: Final = 8_000

# Consecutive jobs with the same status, as (first offset, end offset, status, whether their outcome is stored).
Stretch = tuple[int, int, str, bool]


def job_status(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Describe each job in `offsets`, in the order of the request.

    With `term_ms`, the start time of a Raft term, `is_later` says whether a job was submitted since then, if that is
    known.
    """
    queue = job_queue(state, args["queue"])
    jobs = Jobs(state, queue, now_ms)
    offsets = args["offsets"]
    state.work += 2 * len(offsets)  # Charge two units per job to the main loop's work budget.
    # Read the jobs in the order of the log entries that finished them, so that each entry's outcomes are read only
    # once.
    # The request may contain -1, which is never the offset of a job. It is left out of the sorting, and described last.
    unique_offsets = sorted({*offsets} - {-1}, key=queue.outcomes.step_of)
    infos = {offset: _truncate_reason(jobs.describe(offset)) for offset in [*unique_offsets, -1]}

    if "term_ms" in args:
        for offset in unique_offsets:
            if (is_later := jobs.is_later(offset, args["term_ms"])) is not None:
                infos[offset]["is_later"] = is_later
    reruns = {"has_reruns": True} if queue.job_records.has_reruns else {}
    return ReadResult({"jobs": [infos[offset] for offset in offsets], **reruns})


def job_ranges(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Return the statuses of consecutive jobs as ranges. `next` in the reply is the offset to continue from.

    Each range is [first, count, status, whether the outcomes are stored].
    """
    jobs = Jobs(state, job_queue(state, args["queue"]), now_ms)
    end = args["offset"] + args["count"]
    work_max = state.work + RANGES_WORK
    next_offset = args["offset"]
    ranges: list[list[Any]] = []

    for first, stop, status, is_kept in _status_ranges(jobs, next_offset, end):
        state.work += 1
        next_offset = stop
        if ranges and ranges[-1][2:] == [status, is_kept]:  # Extend the previous range.
            ranges[-1][1] += stop - first
        else:
            ranges.append([first, stop - first, status, is_kept])
        if len(ranges) >= RANGES_MAX or state.work >= work_max:
            break
    return ReadResult({"ranges": ranges, "next": next_offset})


def _status_ranges(jobs: Jobs, first: int, end: int) -> Iterator[Stretch]:
    """Yield the statuses of the jobs [first, end) as ranges in offset order.

    Adjacent ranges may have the same status.
    """
    existing_end = min(end, jobs.queue.next)
    if first < existing_end:
        # `live` yields the ranges of unfinished jobs. The jobs between these ranges have finished.
        for start, stop, status, _ in jobs.live(first, existing_end):
            start = max(first, start)
            stop = min(stop, existing_end)
            if start < stop:
                yield from _finished_ranges(jobs, first, start)
                yield start, stop, status, False
                first = stop
    yield from _finished_ranges(jobs, first, existing_end)
    # Offsets beyond the queue's last job are unknown.
    first = max(first, existing_end)
    if first < end:
        yield first, end, JobStatus.UNKNOWN, False


def _finished_ranges(jobs: Jobs, first: int, end: int) -> Iterator[Stretch]:
    """Yield the statuses of the finished jobs [first, end) as ranges.

    If the counts show that all jobs in a block of BLOCK offsets have the same status, their outcomes are not read.
    """
    queue = jobs.queue
    group = jobs.group
    while first < end:
        block = first // BLOCK
        start = block * BLOCK
        stop = (block + 1) * BLOCK
        existing_end = min(stop, queue.next)
        # The second argument is the number of finished jobs in the block.
        status = queue.outcomes.common_status(
            block, existing_end - start - group.count_unfinished_between(start, existing_end)
        )
        stop = min(stop, end)
        if status is not None:
            yield first, stop, status, True
        else:
            # Read the outcomes. The jobs between them have finished without a stored outcome.
            for outcome in queue.outcomes.between(first, stop):
                yield from _ranges_without_outcome(jobs, first, outcome.first)
                first = outcome.first + outcome.count
                yield outcome.first, first, outcome.status, True
            yield from _ranges_without_outcome(jobs, first, stop)
        first = stop


def _ranges_without_outcome(jobs: Jobs, first: int, end: int) -> Iterator[Stretch]:
    return ((*run[:3], False) for run in without_outcome(jobs, first, end))


def _truncate_reason(info: dict[str, Any]) -> dict[str, Any]:
    """Truncate a long `reason` in a job's description, because thousands of jobs in one reply may repeat it."""
    if len(info.get("reason", "")) > REASON_LISTED_MAX:
        info["reason"] = info["reason"][:REASON_LISTED_MAX]
    return info


def find_jobs(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Return the offset of the job that holds each deduplication id, or None if the caller can see no such job.

    With `reuse_ms`, report instead which jobs have results that are recent enough to reuse. With `tenant`, the jobs of
    other tenants are left out.
    """
    queue = job_queue(state, args["queue"])
    offsets = [holder_of(state, queue, id) for id in args["ids"]]
    foreign_indexes = []
    if (tenant := args.get("tenant")) is not None:
        claims = Claims(payload)
        for index, id in enumerate(args["ids"]):
            if offsets[index] is not None and claims.is_foreign(queue, id, tenant):
                offsets[index] = None
                foreign_indexes.append(index)

    if (age_ms := args.get("reuse_ms")) is not None:
        reply = find_reusable(state, queue, offsets, age_ms, now_ms, payload, caller)
        for index in foreign_indexes:
            reply["stored"][index] = Stored.OTHER_TENANT
        return ReadResult(reply)

    user = only_visible_user(caller, queue.name)
    if user is not None:  # The caller may see only its own jobs.
        # Sort the offsets, because adjacent jobs are read from disk together.
        existing = sorted({offset for offset in offsets if offset is not None})
        user_offsets = {offset for offset in existing if is_submitted_by(queue, user, offset)}
        offsets = [offset if offset in user_offsets else None for offset in offsets]
    return ReadResult({"offsets": offsets})


def job_info(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    queue = job_queue(state, args["queue"])
    info = describe_job(state, queue, args["offset"], now_ms, payload)
    info["dependents"] = dependents_of(state, queue, args["offset"], caller)
    needs_message = args.get("message") and info["status"] != JobStatus.UNKNOWN
    return ReadResult(info, read_whole_message(state, queue, info, payload) if needs_message else None)


def read_saved_value(
    state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None
) -> ReadResult:
    """Return the value that a job has saved under `name`, as the payload. `found` says whether it exists.

    Raises NotFound if the job does not exist.
    """
    queue = job_queue(state, args["queue"])
    offset = args["offset"]
    if offset >= queue.next:
        raise NotFound(f"job {queue.name}/{offset} does not exist", "look at the list of jobs for its id")
    row = state.get_saved_row(queue, offset, args["name"])
    # A row's version is the index of the log entry that wrote it.
    return ReadResult(
        {"found": row is not None}, None if row is None else pack_single_body(payload, row.version, row.value, args)
    )

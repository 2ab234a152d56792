"""Read requests for the result of one job, and for the stream of outcomes.

Results are stored in the log entries that finished the jobs, and a pool finishes adjacent jobs in any order. So the
stream follows the order in which jobs finished, and reads each log entry once for all the requested jobs in it. The
results are copied out of the entry without being unpacked. The outcomes of one log entry are called a *step*, and
`groups[""]` is a queue's only consumer group.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from ...common.errors import TooLarge
from ...protocol.large_values import MARK, inline_size
from ...protocol.limits import ANSWER_BYTES, OFFSET_MAX, REASON_LISTED_MAX
from ...protocol.wire import mentions, pack_payload, unpack_views
from ..queues.message_ranges import Outcome
from ..queues.queue import Queue
from ..queues.ranges import RangeSet
from ..state.access import Caller
from ..state.job_status import Jobs, job_queue
from ..state.state import State
from .job_codes import group_by_code
from .payload import Part, bounds_of, join_payload
from .payload_reader import PayloadReader, ReadResult
from .permissions import only_visible_user
from .proposals import Args

# The most log entries without a matching outcome that one request scans, so that looking for rare jobs cannot stall the
# broker.
SCAN_MAX: Final = 2_000
# The most work that one reply with outcomes may take, in the units of `State.work`. The results may be spread over many
# log entries.
READ_WORK: Final = 24_000
# The estimated cost of reading one outcome, in the units of `State.work`. It is low, because one row holds all outcomes
# of a log entry.
OUTCOME_WORK: Final = 4
# The most bytes of errors that are returned for the jobs that one log entry finished. An error that several jobs share
# counts once for each job.
SHARED_MAX: Final = 4 << 20
# If one log entry finished jobs with more outcomes than this, their long reasons are truncated in the reply.
WHOLE_REASONS_MAX: Final = 100
ROW_BYTES: Final = 100  # The estimated size of an outcome and its reason in a reply, without its result.


@dataclass(slots=True)
class _Scan:
    """What a scan of the outcomes has collected for one reply."""

    cursor: int  # The index of the last log entry that was scanned.
    rows: list[list[Any]]  # The outcomes in the reply.
    parts: list[Part]  # Their results or errors, if the client has asked for bodies.
    sent: list[Outcome]  # The outcomes that `parts` belong to.
    has_reached_limit: bool


def job_result(
    state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None
) -> ReadResult | None:
    """Return a job's status and result, or None if the job has not finished."""
    queue = job_queue(state, args["queue"])
    offset = args["offset"]
    if 0 <= offset < queue.next and not queue.groups[""].has_ended(offset):
        # The job has not finished, as is usual here. Returning early avoids building `Jobs`, which scans all leases.
        return None

    info = Jobs(state, queue, now_ms).describe(offset)
    outcome = queue.outcomes.at(offset)
    raw = None

    # Read the result or error, if one is stored. Each job has its own body, or all jobs of the outcome share one.
    if outcome is not None and outcome.start >= 0:
        body_index = outcome.start + (offset - outcome.first if outcome.is_per_job else 0)
        # `messages` returns (bodies, headers), so [0][0] is the one body.
        raw = pack_single_body(
            payload, outcome.entry_index, payload.messages(outcome.entry_index, body_index, 1)[0][0], args
        )

    acked = {"acked": True} if "acked" in info else {}
    codes = {} if outcome is None else group_by_code(queue, [(outcome.owner, offset, offset + 1)])
    return ReadResult({"status": info["status"], "reason": info.get("reason", ""), **acked, **codes}, raw)


def pack_single_body(payloads: PayloadReader, entry_index: int, body: bytes, args: Args) -> bytes:
    """Return a payload with one result or saved value. Raises TooLarge if it must be inline and does not fit.

    A body may refer to large values that are stored separately. *Inline* means with those values filled in.
    """
    # A client that sends no `inline_max` needs the whole value within one message.
    inline_max = args.get("inline_max")
    if inline_max is None and (size := inline_size(body)) > max(payloads.max_message, len(body)):
        raise TooLarge(
            f"the value has {size} bytes, and a message may have {payloads.max_message}",
            "give inline_max, and read the parts of the value with value_read",
        )
    return payloads.inline_values(pack_payload([body]), [entry_index], inline_max)


def call(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult | None:
    """Like `job_result`, for the job that a `call` request created. The reply also has the job's offset."""
    result = job_result(state, args, now_ms, payload, caller)
    return None if result is None else ReadResult({"offset": args["offset"], **result.body}, result.payload)


def outcomes(
    state: State, args: dict[str, Any], now_ms: int, payload: PayloadReader, caller: Caller | None
) -> ReadResult | None:
    """Return the outcomes since the cursor `args["after"]`, which is a log index, or None if there are none yet.

    With `args["jobs"]`, only these jobs count. With `args["bodies"]`, the payload has their results or errors. If the
    scan reaches its limit without a match, the reply is empty and has `more`. `args` is updated in place, so that a
    waiting request does not repeat its work.
    """
    queue = job_queue(state, args["queue"])
    scan = _scan_outcomes(state, queue, args, payload, caller)

    # Advance the cursor, so that a request that has to wait does not scan the same outcomes again.
    args["after"] = scan.cursor
    if not scan.rows:
        return ReadResult({"next": scan.cursor, "outcomes": [], "more": True}) if scan.has_reached_limit else None

    # Build the reply, with the versions of the code that ran the jobs, and the jobs that have logs or saved values.
    body = {"next": scan.cursor, "outcomes": scan.rows}
    owners = ((outcome.owner, outcome.first, outcome.first + outcome.count) for outcome in scan.sent)
    body |= group_by_code(queue, owners)
    if queue.job_records.rows and "jobs" not in args:
        body |= _list_jobs_with_records(queue, scan.rows)

    if not scan.parts:
        return ReadResult(body, None)
    entries = [outcome.entry_index for outcome in scan.sent]
    return ReadResult(body, payload.inline_values(join_payload(scan.parts), entries, args.get("inline_max")))


def _scan_outcomes(
    state: State, queue: Queue, args: dict[str, Any], payload: PayloadReader, caller: Caller | None
) -> _Scan:
    """Collect the requested outcomes one log entry at a time, until a limit on count, size or work is reached."""
    after = args["after"]
    limit = args["limit"]
    size_max = min(args["bytes"], ANSWER_BYTES)
    if "jobs" in args:
        requested = args["jobs"] = _to_range_set(args["jobs"])
        # Without a cursor, skip the log entries that precede the outcomes of the requested jobs.
        after = after or queue.outcomes.before(requested.start)
        # Stop once all requested jobs have been found, instead of scanning all later outcomes.
        limit = min(limit, max(1, requested.total))

    user = only_visible_user(caller, queue.name)
    work_max = state.work + READ_WORK
    skipped_steps = 0
    rows: list[list[Any]] = []
    parts: list[Part] = []
    sent: list[Outcome] = []

    for entry_index, step in queue.outcomes.after(after):
        after = entry_index
        state.work += OUTCOME_WORK * len(step)
        if "jobs" in args:
            step = list(_select_requested(step, args["jobs"]))
        if user is not None:
            step = _select_by_user(step, queue, user)
        skipped_steps += not step  # Count the log entries without a matching outcome.

        # Add the results or errors, and subtract their size from the bytes that the reply may still have.
        if step and args["bodies"]:
            sent += step
            added = list(_body_parts(step, payload))
            parts += added
            size_max -= sum([part.bounds.size(part.start, part.end) for part in added if part.bounds is not None])
            # The bytes MARK show that a body may refer to large values, which are stored separately but count as well.
            if state.values.count and added and mentions(added[0].payload, MARK):
                size_max -= sum(map(inline_size, unpack_views(join_payload(added))[0]))

        # Add one row for each outcome. If there are many, truncate their reasons.
        reason_max = None if len(step) <= WHOLE_REASONS_MAX else REASON_LISTED_MAX
        rows += [[outcome.first, outcome.count, outcome.status, outcome.reason[:reason_max]] for outcome in step]
        limit -= sum([outcome.count for outcome in step])
        size_max -= ROW_BYTES * len(step)

        if limit <= 0 or size_max <= 0 or skipped_steps >= SCAN_MAX or state.work >= work_max:
            return _Scan(after, rows, parts, sent, has_reached_limit=True)
    return _Scan(after, rows, parts, sent, has_reached_limit=limit <= 0)


def _list_jobs_with_records(queue: Queue, rows: Iterable[list[Any]]) -> dict[str, list[int]]:
    """Return the offsets of the jobs in `rows` that have log lines, and of those that have saved values."""
    offsets: dict[str, list[int]] = {}
    for first, count, *_ in rows:
        for start, stop, record in queue.job_records.along(first, first + count):
            if record is not None and record.lines:
                offsets.setdefault("logged", []).extend(range(start, stop))
            if record is not None and record.saved is not None:
                offsets.setdefault("saved", []).extend(range(start, stop))
    return offsets


def _to_range_set(jobs: RangeSet | Iterable[tuple[int, int]]) -> RangeSet:
    """Convert (first, count) pairs, which may overlap, to a `RangeSet`."""
    if isinstance(jobs, RangeSet):
        return jobs
    ranges = RangeSet()
    for first, count in jobs:
        ranges.include(first, min(first + count, 2 * OFFSET_MAX - 1))  # The end must fit into 64 bits.
    return ranges


def _select_requested(step: list[Outcome], requested: RangeSet) -> Iterator[Outcome]:
    for outcome in step:
        end = outcome.first + outcome.count
        if (requested.end_at(outcome.first) or 0) >= end:
            yield outcome
        elif outcome.count > 1:
            yield from (outcome.part(first, stop) for first, stop in requested.within(outcome.first, end))


def _select_by_user(step: list[Outcome], queue: Queue, user: int) -> list[Outcome]:
    """Return the outcomes in `step`, reduced to the jobs that this user submitted."""
    selected: list[Outcome] = []
    for outcome in step:
        for first, end, submitter in queue.submitters.users(outcome.first, outcome.first + outcome.count):
            if submitter == user:
                selected.append(outcome.part(first, end))
    return selected


def _body_parts(step: list[Outcome], payload: PayloadReader) -> Iterator[Part]:
    """Yield the payload parts that hold the result or error of each job in `step`, the outcomes of one log entry."""
    index = step[0].entry_index
    raw = payload(index) if any(outcome.start >= 0 for outcome in step) else b""
    # Leave out the results' headers. They hold the jobs' arguments, which only the `jobs` request returns.
    bounds = payload.bounds(index, raw)._replace(headers=None) if raw else None

    remaining_bytes = SHARED_MAX
    for outcome in step:
        if outcome.start >= 0 and outcome.is_per_job:  # Each job has its own result, so pass on a slice.
            yield Part(raw, outcome.start, outcome.start + outcome.count, False, bounds)
            continue
        # The jobs share one body, or have none if `start` is negative. Repeat it for each job.
        error = payload.messages(index, outcome.start, 1)[0][0] if outcome.start >= 0 else b""  # The one body.
        remaining_bytes -= len(error) * outcome.count
        # Errors beyond SHARED_MAX are sent empty. The client can still get them with `job_result`.
        shared = pack_payload([error if remaining_bytes >= 0 else b""] * outcome.count)
        yield Part(shared, 0, outcome.count, True, bounds_of(shared))

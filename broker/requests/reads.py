"""Read-only requests, which are answered from the state and the log.

`protocol/operations.py` has already checked `args`, and `permissions.py` has checked the operation's rule. `caller` is
None if there are no users. Replies that cover several queues, or the jobs of several users, omit whatever the caller
may not see.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from ...protocol.access import SEE
from ...protocol.limits import ANSWER_BYTES, ITEMS_MAX, RANGES_MAX
from ...protocol.operations import OFFSET
from ...protocol.queue_options import QUEUE, TABLE
from ..commands.delivery import RANGE_WORK
from ..commands.schedules import schedule_of
from ..commands.topics import start_offset, topic_of
from ..queues.consumer_group import Piece
from ..queues.message_ranges import Span
from ..queues.outcomes import BLOCK
from ..state.access import NODE_USER, Caller
from ..state.job_errors import count_errors
from ..state.job_status import Jobs, job_queue
from ..state.queue_info import queue_info, table_info
from ..state.state import EVERY_ROW, State
from ..state.status_runs import counts_of_block, status_runs
from ..state.tenants import tenants_info
from . import access_reads, job_outcomes, job_reads, job_search, study_reads, table_reads, value_reads
from .dead_letters import add_letter_counts, list_letters
from .demand import demand
from .job_codes import job_codes, pool_code
from .payload_reader import PayloadReader, ReadResult, build_delivery, list_omitted
from .permissions import only_visible_user
from .proposals import Args, start_of
from .schedule_runs import ScheduleRuns
from .scheduled_jobs import find_former_queue, may_have_acked_jobs


def list_queues(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """List a page of the queues and topics, or of the tables, that the caller may see, by name after `after`."""
    kind = args.get("kind")
    if kind == TABLE:
        return _list_tables(state, args, caller)

    state.work += 2 * len(state.queues)  # Charge the scan of all names to the main loop's work budget.
    names = sorted(
        name
        for name, queue in state.queues.named.items()
        if name > args["after"] and kind in (None, queue.kind) and (caller is None or SEE in caller.on(name))
    )

    items: list[dict[str, Any]] = []
    group_count = 0
    work_max = state.work + job_search.SEARCH_WORK
    for name in names[: args["limit"]]:
        # Also limit the total number of consumer groups in the reply, because statistics are computed for each one.
        if items and group_count + len(state.queues[name].groups) > ITEMS_MAX:
            break
        group_count += len(state.queues[name].groups)
        items.append(queue_info(state, state.queues[name], now_ms))
        add_letter_counts(state, state.queues[name], items[-1], work_max)
    return ReadResult({"items": items, "more": len(items) < len(names)})


def _list_tables(state: State, args: Args, caller: Caller | None) -> ReadResult:
    state.work += len(state.tables)
    names = sorted(name for name in state.tables if name > args["after"] and (caller is None or SEE in caller.on(name)))
    items = [table_info(state.tables[name], state.clock) for name in names[: args["limit"]]]
    return ReadResult({"items": items, "more": len(items) < len(names)})


def describe(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Describe a queue, topic or table. With `group`, describe only that consumer group.

    A caller who may see all jobs also gets the tenants of a fair queue, and the ordering key that blocks a group.
    """
    if args["name"] in state.tables:
        return ReadResult(table_info(state.tables[args["name"]], state.clock))

    queue = state.queue(args["name"])
    group = state.group(queue, args["group"]).name if "group" in args else None
    info = queue_info(state, queue, now_ms, group) | {"id": queue.id}
    add_letter_counts(state, queue, info, state.work + job_search.SEARCH_WORK)
    if only_visible_user(caller, queue.name) is None:  # Keys and tenants belong to other users' jobs.
        if queue.options.fair_by is not None:
            info |= tenants_info(state, queue, now_ms)
        if queue.options.ordered_by:
            for queue_group in queue.groups.values():
                if queue_group.keys is not None and queue_group.is_jammed(joins_blocked=True):
                    info["blocking_key"] = queue_group.keys.busiest()
    # A queue also gets the statistics on its jobs, which a topic does not have.
    return ReadResult(info | state.job_figures.of(queue.id).info() if queue.kind == QUEUE else info)


def list_schedules(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    state.work += len(state.schedules.by_name)
    names = sorted(
        name
        for name, schedule in state.schedules.by_name.items()
        if name > args["after"] and (caller is None or SEE in caller.on(schedule.queue))
    )
    runs = ScheduleRuns(state, now_ms, caller)
    schedules = [state.schedules.by_name[name] for name in names[: args["limit"]]]
    items = [
        schedule.info(state.clock, state.access) | {"last_status": runs.find_last_status(schedule)}
        for schedule in schedules
    ]
    return ReadResult({"items": items, "more": len(items) < len(names)})


def describe_schedule(
    state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None
) -> ReadResult:
    """Describe a schedule. The reply's payload is the job that the schedule creates."""
    schedule = schedule_of(state, args["name"])
    # Read the job from the log entry that added the schedule, and fill in the large values that it refers to.
    job = payload.inline_values(payload(schedule.entry_index), [schedule.entry_index])

    # Add the fields that a client needs to find the due times for which the schedule has no job.
    is_owner = schedule.user == (NODE_USER if caller is None else caller.user)
    gap_fields: dict[str, Any] = {"now_ms": state.clock.at(now_ms), "is_owner": is_owner}
    if schedule.finished is not None:
        gap_fields["finished"] = schedule.finished.pack()
    if may_have_acked_jobs(state, schedule):
        gap_fields["acked"] = True
    former_queue = find_former_queue(state, schedule)
    if former_queue is not None and (caller is None or SEE in caller.on(former_queue)):
        gap_fields["former_queue"] = former_queue

    runs = ScheduleRuns(state, now_ms, caller)
    run_fields = {"last_status": runs.find_last_status(schedule), "runs": runs.describe_recent(schedule)}
    return ReadResult(schedule.info(state.clock, state.access) | gap_fields | run_fields, job)


def peek(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Return the next `limit` messages that a group would deliver after the first `skip`, without leasing them.

    `more` in the reply is true if some of these messages did not fit into it.
    """
    queue = state.queue(args["name"])
    group = state.group(queue, args["group"])
    skip = args["skip"]
    limit = args["limit"]
    peeked = group.peek(queue.extents, queue.next, now_ms, skip + limit)
    state.work += RANGE_WORK * len(peeked)
    pieces = _without_first(peeked, skip)
    ranges, raw = build_delivery(pieces, payload)
    return ReadResult({"lease": None, "ranges": ranges, "more": bool(pieces and list_omitted(pieces, ranges))}, raw)


def _without_first(pieces: list[Piece], count: int) -> list[Piece]:
    """Return the message ranges in `pieces` without the first `count` messages."""
    remaining: list[Piece] = []
    for extent, span in pieces:
        first = min(span.end, span.first + count)
        count -= first - span.first
        if first < span.end:
            remaining.append((extent, span._replace(first=first)))
    return remaining


def with_first_offset(state: State, args: Args) -> dict[str, Any]:
    """Return the arguments of a `read` request with the start position resolved to an offset.

    So a waiting read from "latest" starts where the topic ended when the request arrived, not when it is answered.
    """
    start, at = (OFFSET, args["offset"]) if "offset" in args else start_of(args)
    return {**args, "offset": start_offset(topic_of(state, args["topic"]), start, at)}


def read(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult | None:
    """Read a topic's messages without a group, or return None if there are none yet.

    `args` must come from `with_first_offset`.
    """
    topic = topic_of(state, args["topic"])
    limit = args["messages"]
    size_max = min(args["bytes"], ANSWER_BYTES)

    first = offset = start_offset(topic, OFFSET, args["offset"])
    pieces: list[Piece] = []
    # Take messages one extent (stored batch) at a time, estimating their sizes from the extent's average.
    while offset < topic.next and limit > 0 and size_max > 0 and len(pieces) < RANGES_MAX:
        extent = topic.extents.at(offset)
        average_size = max(1, extent.size // extent.count)
        # Take as many as fit, but at least one message if the reply is still empty.
        end = offset + min(extent.end - offset, limit, max(size_max // average_size, 0 if pieces else 1))
        if end == offset:
            break
        # Reading without a group counts no attempts and no failures.
        pieces.append((extent, Span(offset, end, 0, 0)))
        limit -= end - offset
        size_max -= (end - offset) * average_size
        offset = end

    if not pieces:
        return None
    ranges, raw = build_delivery(pieces, payload)
    # Find the offset after the last message returned. It is less than `offset` if the messages were larger than
    # estimated. Each range starts with its first offset and its count.
    end = ranges[-1][0] + ranges[-1][1]
    return ReadResult({"lease": None, "ranges": ranges, "first": first, "next": end, "end": topic.next}, raw)


def job_status_runs(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Return the statuses of a range of jobs as runs, which are adjacent jobs with the same status and duration.

    Each run is [first, count, status, duration]. The duration of the jobs is given only with `times`. The reply has the
    runs as `courses`, and `next` is the offset to continue from.
    """
    jobs = Jobs(state, job_queue(state, args["queue"]), now_ms)
    end = args["offset"]  # The loop moves this to the end of the last run.
    runs: list[list[Any]] = []
    work_max = state.work + job_search.SEARCH_WORK
    for first, end, status, time_ms in status_runs(jobs, end, end + args["count"], args["times"]):  # noqa: B020  # behind the last
        if runs and runs[-1][2:] == [status, time_ms]:  # Extend the previous run.
            runs[-1][1] += end - first
        else:
            runs.append([first, end - first, status, time_ms])
        if state.work >= work_max:
            break
    return ReadResult({"courses": runs, "next": end})


def job_parts(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Count a range of jobs by status, in parts of `blocks` * BLOCK offsets.

    Each part is [first, count, counts by status]. `next` in the reply is the offset to continue from, or None.
    """
    jobs = Jobs(state, job_queue(state, args["queue"]), now_ms)
    offset = args["offset"]
    part_size = args["blocks"] * BLOCK
    end = min(offset + args["count"], jobs.queue.next)
    work_max = state.work + job_search.SEARCH_WORK

    parts: list[tuple[int, int, Counter[str]]] = []
    while offset < end and state.work < work_max:
        # Count up to the next multiple of BLOCK. A whole block has stored counts, and a partial one is counted here.
        stop = min(end, (offset // BLOCK + 1) * BLOCK)
        counts = Counter[str]()
        if stop - offset == BLOCK:
            counts = counts_of_block(jobs, offset // BLOCK)
        else:
            for first, run_end, status, _ in status_runs(jobs, offset, stop, has_times=False):
                counts[status] += run_end - first

        # Add the block to the current part, unless a new part starts here.
        if parts and offset % part_size:
            first, count, earlier_counts = parts.pop()
            parts.append((first, count + stop - offset, earlier_counts + counts))
        else:
            parts.append((offset, stop - offset, counts))
        offset = stop
    return ReadResult(
        {"parts": [[*part[:2], dict(part[2])] for part in parts], "next": offset if offset < end else None}
    )


def job_errors(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    queue = job_queue(state, args["queue"])
    errors, after = count_errors(
        state, queue, args["after"], only_visible_user(caller, queue.name), job_search.SEARCH_WORK
    )
    return ReadResult({"errors": [*errors.items()], "next": after})


# The type of a handler for a read request that may wait. It returns None while it has nothing to report.
WaitingRead = Callable[[State, dict[str, Any], int, PayloadReader, Caller | None], ReadResult | None]
Read = Callable[[State, Args, int, PayloadReader, Caller | None], ReadResult]
READS: Mapping[str, Read] = {
    "list": list_queues, "describe": describe, "peek": peek, "schedules": list_schedules, "schedule": describe_schedule,
    "job_status": job_reads.job_status, "job_ranges": job_reads.job_ranges, "job_find": job_reads.find_jobs,
    "jobs": job_search.search_jobs, "job_counts": job_search.count_jobs, "demand": demand,
    "job_matches": job_search.count_matches, "job_courses": job_status_runs, "job_parts": job_parts,
    "job_errors": job_errors, "job_codes": job_codes, "pool_code": pool_code, "job_runs": study_reads.job_runs,
    "job_arrays": study_reads.job_arrays, "pool_history": study_reads.pool_history,
    "job_info": job_reads.job_info, "job_saved": job_reads.read_saved_value, "whoami": access_reads.whoami,
    "users": access_reads.list_users, "roles": access_reads.list_roles, "keys": access_reads.list_keys,
    "rows_get": table_reads.get_rows, "rows_scan": table_reads.scan_rows, "answered": table_reads.get_stored_answer,
    "audit": access_reads.audit, "value_read": value_reads.read_value, "dead_letters": list_letters,
}  # fmt: skip
WAITING_READS: Mapping[str, WaitingRead] = {
    "job_result": job_outcomes.job_result, "outcomes": job_outcomes.outcomes, "read": read, "call": job_outcomes.call,
    "rows_changes": table_reads.row_changes,
}  # fmt: skip


def wait_keys(op: str, args: Args) -> tuple[tuple[str], ...]:
    """Return the `WaitQueues` keys under which a read request waits for its queue, topic or table rows."""
    if op != "rows_changes":
        return ((args["topic" if op == "read" else "queue"],),)
    name = args["table"]  # Names never contain a slash, so these keys cannot clash with a queue name.
    return ((f"{name}/key/{args['key']}" if "key" in args else f"{name}/any",), (f"{name}/gone",))


def wake_keys(name: str, key: str) -> tuple[tuple[str], ...]:
    """Return the `WaitQueues` keys of the read requests that must be woken when row `key` of table `name` changes."""
    return ((f"{name}/gone",),) if key == EVERY_ROW else ((f"{name}/key/{key}",), (f"{name}/any",))


def empty_answer(op: str, args: Args, state: State, now_ms: int) -> dict[str, Any]:
    """Return the reply for a waiting read that has timed out."""
    if op == "outcomes":
        return {"next": args["after"], "outcomes": []}
    if op == "rows_changes":
        return {"changes": [], "next": args["after"], "more": False, "reset": False}
    if op == "read":
        topic = topic_of(state, args["topic"])
        return {"lease": None, "ranges": [], "first": topic.next, "next": topic.next, "end": topic.next}
    # The request waited for a job's result (`job_result` or `call`), so report the job's current status.
    queue = job_queue(state, args["queue"])
    body = {"status": Jobs(state, queue, now_ms).describe(args["offset"])["status"], "reason": ""}
    return {"offset": args["offset"], **body} if op == "call" else body

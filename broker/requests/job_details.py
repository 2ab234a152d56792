"""The `job_info` request, which returns all details of one job and its history.

A job's *outcome* says how it finished. Its *record* has its failures, progress, log lines and saved values. The
*location* of its message is a pair: the extent (the message's batch in a log entry), and the index of the body in that
entry. `queue.groups[""]` is the queue's only consumer group. `State.work` adds up the cost of the request.

A *log time* is a time on the clock that stamps the log's entries. Unlike the wall clock, that clock is never set.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

from msgpack import unpackb

from ...common.errors import InvalidArgument, NotFound
from ...protocol.headers import (
    AFTER,
    KEY,
    NEEDS,
    ORIGIN_OFFSET,
    ORIGIN_QUEUE,
    RESERVED,
    SCHEDULED,
    TASK,
    TIME_LIMIT,
    client_header,
    pool_option,
)
from ...protocol.incarnations import INCARNATIONS
from ...protocol.job_status import PARENT_FAILED, JobStatus
from ...protocol.large_values import inline_size, is_stub
from ...protocol.limits import ERROR_KEPT_MAX
from ...protocol.message_options import TASK_PROPERTIES
from ...protocol.refusal_texts import describe_cause
from ...protocol.scheduled import SUBMITTER_PREFIX
from ...protocol.wire import pack_payload
from ..commands.endings import holder_of
from ..queues.message_ranges import Extent, JobRecord, Outcome
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.job_runs import attempts_of
from ..state.job_status import Jobs
from ..state.queue_info import dead_letter_name
from ..state.state import State
from ..state.submitter_rights import judge_submitter
from .job_codes import code_of
from .kept_messages import KeptOptions, Message, read_kept_arguments, read_kept_messages, read_messages
from .latest_parents import find_retried, list_latest_parents
from .payload_reader import PayloadReader
from .permissions import may_read_texts
from .scheduled_jobs import ScheduledJobs

TIME_FIELDS = ("submitted_ms", "leased_ms", "started_ms", "ended_ms", "due_ms", "at_ms")
# Message bodies larger than this many bytes are omitted from a job's details. `pull` and `peek` still return them.
BODY_MAX = 64 << 10
DEPENDENTS_MAX = 100
STEPS_MAX = 20  # The log entries of each queue that are searched for the children of a dead job.
COPIED_PROPERTIES = {*TASK_PROPERTIES, "tenant", "on_failure"}  # The properties that a copy of a job gets.


def describe_job(state: State, queue: Queue, offset: int, now_ms: int, payloads: PayloadReader) -> dict[str, Any]:
    """Return everything that is known about a job. Unknown values are None, 0 or empty."""
    info: dict[str, Any] = {
        "offset": offset, "status": JobStatus.UNKNOWN, "attempt": 0, "failures": 0, "reason": "", "retried_as": None,
        "submitted_ms": 0, "submitter": "", "user": None, "leased_ms": 0, "started_ms": 0, "ended_ms": 0, "owner": "",
        "due_ms": None, "progress": None, "text": "", "lines": [], "dropped": 0, "saved": [], "error": None,
        "parents": [], "key": None, "task": None, "time_limit_ms": None, "needs": None, "own_id": None, "priority": 0,
        "headers": {}, "size": None, "body": None, "code": "", "tenant": None, "properties": {},
    }  # fmt: skip
    jobs = Jobs(state, queue, now_ms)
    info |= jobs.describe(offset)
    if info["status"] == JobStatus.UNKNOWN:
        return info | {"history": [], "runs": []}

    # Add who submitted and ran the job, its attempts (`runs`), and its output.
    record = queue.job_records.at(offset)
    outcome = queue.outcomes.at(offset)
    info |= {"user": jobs.user(offset), **describe_run(jobs, info, outcome, record)}
    if state.access.realm:
        info["rights"] = judge_submitter(state.access, queue.submitters.run_at(offset)[0].submitter, queue.name)
    info["runs"] = attempts_of(jobs, offset, offset + 1, outcome, record)
    info |= _describe_output(outcome, record, payloads)

    # Add what was submitted: the code version, the description of an executor's call, the schedule, and the message.
    location = locate_message(payloads, queue, offset, info.get("dead_offset"))
    info["code"] = code_of(outcome, offset, location, payloads)
    # `pool_option` is true for built-in tasks, such as the one that runs the function calls of an executor.
    if pool_option(info["task"]) and (called := KeptOptions(payloads).describe_call(offset, location, outcome)):
        info["called"] = called
    is_scheduled = SUBMITTER_PREFIX in info["submitter"]
    if is_scheduled and (scheduled := ScheduledJobs(queue, payloads).find(offset, location, outcome)):
        info["scheduled"] = scheduled.format_header()
    info |= _describe_submission(offset, location, outcome, payloads)

    # If parents of the job were retried, list the jobs that a retry of this job would wait for.
    if info["status"] in (JobStatus.DEAD, JobStatus.CANCELLED):
        with suppress(InvalidArgument, NotFound):  # A retry would be refused, and would say why.
            if find_retried(state, info["parents"]):
                info["latest_parents"] = list_latest_parents(state, info["parents"])

    info["history"] = _build_history(info, record)
    # The times collected above are on the log's clock, and clients need wall-clock times.
    for times in (info, *info["history"]):
        to_wall_clock(state, times)
    return info


def _describe_output(outcome: Outcome | None, record: JobRecord | None, payloads: PayloadReader) -> dict[str, Any]:
    """Return a job's log lines, the names of its saved values, and its last error."""
    details: dict[str, Any] = {}
    if record is not None:
        details |= {"lines": list(record.lines), "dropped": record.dropped, "error": record.error or None}
        if record.saved is not None:
            details["saved"] = list(record.saved.names)

    # A dead job's error is in the log entry that finished it, at the position `start` (-1 if there is none).
    if outcome is not None and outcome.status == JobStatus.DEAD and outcome.start >= 0:
        error = payloads.messages(outcome.entry_index, outcome.start, 1)[0][0]  # This is the first body.
        details["error"] = error if len(error) <= ERROR_KEPT_MAX else None
    return details


def _describe_submission(
    offset: int, location: tuple[Extent, int] | None, outcome: Outcome | None, payloads: PayloadReader
) -> dict[str, Any]:
    """Return what was submitted, from the job's message, or else from a kept copy, or else from its kept arguments.

    The broker may keep these copies when a job finishes (see `kept_messages.py`). The result is empty if nothing is
    left.
    """
    if location is not None:
        extent, body_index = location
        details = _describe_message(next(read_messages(payloads, extent.entry_index, body_index, 1, extent.properties)))
        ids = (extent.properties or {}).get("ids", ())
        # `own_id` is the deduplication id that the producer gave the message.
        details["own_id"] = ids[body_index - extent.start] if len(ids) == extent.count else None
        return details

    if outcome is not None:
        kept_message = next(read_kept_messages(outcome.part(offset, offset + 1), payloads))
        if kept_message is not None:
            return _describe_message(kept_message)

    body, is_whole = read_kept_arguments(outcome, offset, payloads)
    if body is None or not is_whole:
        return {}
    return {"size": len(body), "body": body if len(body) <= BODY_MAX else None}


def dependents_of(state: State, queue: Queue, offset: int, caller: Caller | None) -> list[tuple[str, int, int]]:
    """Return (queue, first, count) for some batches that wait for an unfinished job and that the caller may read.

    For a dead job, return the batches that were cancelled because of it, and have not been retried.
    """
    dependents = []
    if (outcome := queue.outcomes.at(offset)) is not None and outcome.status == JobStatus.DEAD:
        # A job that is cancelled because of a parent names that parent in its reason, so search for this text.
        cancelled = _find_cancelled(
            state, f"{PARENT_FAILED}: {describe_cause(queue.name, offset, outcome.status)}", outcome
        )
        return [
            *islice(
                (batch for batch in cancelled if caller is None or may_read_texts(state, caller, *batch)),
                DEPENDENTS_MAX,
            )
        ]

    # The children are the batches that wait for this job, as (queue id, first offset). Skip those that have finished.
    children = (
        queue.dependents.waiting_for(offset) if queue.dependents and not queue.groups[""].has_ended(offset) else []
    )
    state.work += len(children)
    for queue_id, first in children:
        child_queue = state.queues.with_id(queue_id)
        batch = None if child_queue is None else child_queue.waiting_batches.values.get((first,))
        if (
            child_queue is None
            or batch is None
            or not child_queue.groups[""].count_unfinished_between(first, batch.end)
        ):
            continue
        if caller is None or may_read_texts(state, caller, child_queue.name, first, 1):
            dependents.append((child_queue.name, first, batch.end - first))
            if len(dependents) == DEPENDENTS_MAX:
                break
    return dependents


def _find_cancelled(state: State, reason: str, parent: Outcome) -> Iterator[tuple[str, int, int]]:
    """Yield (queue, first, count) for the jobs that were cancelled with this reason and have not been retried.

    `parent` is the outcome of the dead parent job. Only the outcomes that closely follow its death are searched.
    """
    queues = state.queues
    # An idle queue exists only on disk. Load it only if it may have jobs with parents.
    ids = (id for id in queues.ids() if id not in queues.idle or queues.idle[id].may_have_children)
    candidates = (
        queue for queue in map(queues.with_id, ids) if queue and queue.outcomes.counts.totals.get(JobStatus.CANCELLED)
    )
    for child_queue in islice(candidates, DEPENDENTS_MAX):
        # A step has the outcomes that one log entry has produced. Start with the entry in which the parent died.
        # `record.again` is set if the job was retried.
        for _, step in islice(child_queue.outcomes.after(parent.entry_index - 1), STEPS_MAX):
            state.work += len(step)
            for outcome in step:
                record = child_queue.job_records.at(outcome.first) if outcome.reason == reason else None
                if outcome.reason == reason and (record is None or record.again is None):
                    yield child_queue.name, outcome.first, outcome.count


def describe_run(jobs: Jobs, info: dict[str, Any], outcome: Outcome | None, record: JobRecord | None) -> dict[str, Any]:
    """Return a job's task, its current or last consumer, its timestamps and its progress.

    `info` is the job's description from `Jobs`. All times are log times.
    """
    queue = jobs.queue
    offset = info["offset"]
    status = info["status"]
    origin = queue.submitters.run_at(offset)[0]  # The job's submitter and task.
    details: dict[str, Any] = {"task": origin.task}
    # A finished job has its times in its outcome. An unfinished job has them in its batch, and in its lease or timer.
    if outcome is not None:
        details |= {
            "submitted_ms": outcome.submitted_ms, "leased_ms": outcome.leased_ms, "ended_ms": outcome.stamp_ms,
            "owner": outcome.owner,
        }  # fmt: skip
    elif status != JobStatus.EXPIRED:
        details["submitted_ms"] = queue.extents.at(offset).stamp_ms
        if (lease := jobs.lease_at(offset)) is not None:
            details["owner"], details["leased_ms"] = holder_of(jobs.state, lease)
        elif (due_ms := jobs.due_ms(offset)) is not None:
            details["due_ms"] = due_ms

    if record is None:
        return details
    # `progress` is (fraction, text, time), and `start` is (attempt, time).
    if record.progress is not None:
        details |= {"progress": record.progress[0], "text": record.progress[1]}
    if record.failures and status == JobStatus.FAILED:
        last_failure = record.failures[-1]
        details |= {"reason": last_failure.reason, "owner": last_failure.owner, "leased_ms": last_failure.leased_ms}
    if record.start is not None and record.start[0] == info["attempt"] and details.get("leased_ms"):
        details["started_ms"] = record.start[1]  # The recorded start counts only if it belongs to the current attempt.
    return details


def to_wall_clock(state: State, times: dict[str, Any]) -> None:
    """Convert the log times in a dictionary to wall-clock times, in place."""
    times.update({name: state.clock.at(times[name]) for name in TIME_FIELDS if times.get(name)})


def locate_message(
    payloads: PayloadReader, queue: Queue, offset: int, dead_offset: int | None
) -> tuple[Extent, int] | None:
    """Return where in the log a job's message, or else its dead letter, is stored, as (extent, index of the body).

    Returns None if both are gone. A finished message stays with the rest of its batch until the batch is *thinned*,
    which removes the bodies that are no longer needed. `dead_offset` is the job's offset in the dead-letter queue, if
    any.
    """
    location = _locate_in_queue(queue, offset)
    # Use the job's own message if the job is unfinished, or if the body has not been thinned out yet.
    if location is not None and (
        not queue.groups[""].has_ended(offset) or payloads.has_body(location[0].entry_index, location[1])
    ):
        return location

    # Otherwise use the dead letter. Its body is certain to exist as long as the dead letter is unfinished.
    location = _locate_dead_letter(payloads.state, queue, offset, dead_offset)
    if location is None or dead_offset is None or has_dead_letter(payloads.state, queue, offset, dead_offset):
        return location
    # The dead letter has finished, so its body may have been thinned out.
    return location if payloads.has_body(location[0].entry_index, location[1]) else None


def _locate_in_queue(queue: Queue, offset: int) -> tuple[Extent, int] | None:
    """Return where in the log a message is stored, as (extent, index of its body), or None if it is gone."""
    if not queue.dropped <= offset < queue.next or queue.holes.end_at(offset) is not None:
        return None
    extent = queue.extents.at(offset)
    return extent, extent.start + offset - extent.first


def has_dead_letter(state: State, queue: Queue, offset: int, dead_offset: int) -> bool:
    """Return whether a job's dead letter still exists, so that the job can be retried."""
    letters = state.queues.get(dead_letter_name(state, queue))
    if letters is None or letters.groups[""].has_ended(dead_offset):
        return False
    return _locate_dead_letter(state, queue, offset, dead_offset) is not None


def _locate_dead_letter(state: State, queue: Queue, offset: int, dead_offset: int | None) -> tuple[Extent, int] | None:
    """Return where in the log a job's dead letter is stored, as (extent, index of its body), or None if it is gone."""
    letters = state.queues.get(dead_letter_name(state, queue))
    location = _locate_in_queue(letters, dead_offset) if letters is not None and dead_offset is not None else None
    if location is None:
        return None

    # Check that the dead letter at this offset comes from this job. ORIGIN_OFFSET is the origin offset of the batch's
    # first letter.
    extent, body_index = location
    headers = extent.extra_headers or {}
    is_from_job = (
        headers.get(ORIGIN_QUEUE) == queue.name and headers[ORIGIN_OFFSET] + body_index - extent.start == offset
    )
    return location if is_from_job else None


def read_whole_message(state: State, queue: Queue, info: dict[str, Any], payloads: PayloadReader) -> bytes | None:
    """Return a payload with the body and all headers of the job that `info` describes, or None if they are gone.

    The job's message is read if it still exists, and otherwise the copy that was kept when the job finished.
    """
    offset = info["offset"]
    message = None
    entry_index = 0
    if (location := locate_message(payloads, queue, offset, info.get("dead_offset"))) is not None:
        entry_index = location[0].entry_index
        message = next(read_messages(payloads, entry_index, location[1], 1, None))
    elif (outcome := queue.outcomes.at(offset)) is not None:
        # A cancelled job's outcome points to the log entry with its message. Otherwise the copy is in the result's
        # entry.
        entry_index = outcome.entry_index if outcome.message is None else outcome.message[0]
        message = next(read_kept_messages(outcome.part(offset, offset + 1), payloads))
    if message is None:
        return None

    headers = unpackb(message.headers, strict_map_key=False)
    if headers:
        headers.pop(SCHEDULED, None)  # Clients make copies of jobs from this payload, and a copy is not scheduled.
    return payloads.inline_values(pack_payload([message.body], [headers]), [entry_index])


def _describe_message(message: Message) -> dict[str, Any]:
    """Return the job details that come from the message's body, headers and properties."""
    body = message.body
    header = unpackb(message.headers, strict_map_key=False) or {}
    properties = message.properties or {}
    header.pop(SCHEDULED, None)  # The reply has this header in its field `scheduled` instead.
    # The body is left out if it is too large, or if it is a stub, which only refers to large values. Incarnations tell
    # the queues of the job's parents from later queues with the same names.
    return {
        "parents": client_header(header, AFTER) or [], "key": client_header(header, KEY),
        "task": client_header(header, TASK), "time_limit_ms": client_header(header, TIME_LIMIT),
        "needs": client_header(header, NEEDS),
        **({INCARNATIONS: properties[INCARNATIONS]} if INCARNATIONS in properties else {}),
        "priority": properties.get("priority", 0), "tenant": properties.get("tenant"),
        "properties": {name: value for name, value in properties.items() if name in COPIED_PROPERTIES},
        "headers": {name: value for name, value in header.items() if not str(name).startswith(RESERVED)},
        "size": inline_size(body), "body": body if len(body) <= BODY_MAX and not is_stub(body) else None,
    }  # fmt: skip


def _build_history(info: dict[str, Any], record: JobRecord | None) -> list[dict[str, Any]]:
    """Return the events of a job's life in order.

    Each event's `what` is "submitted", "leased", "running", "nacked", "rejected", "expired", "interrupted", or the
    job's final status.
    """
    history: list[dict[str, Any]] = []

    def add_attempt(attempt: int, owner: str, leased_ms: int) -> dict[str, Any]:
        """Add the events "leased" and, if known, "running". Return the fields that all events of the attempt share."""
        attempt_fields = {"attempt": attempt, "by": owner}
        history.append({"at_ms": leased_ms, "what": "leased", **attempt_fields})
        # `record.start` is the (attempt, time) at which a consumer last reported starting the job.
        if record is not None and record.start is not None and record.start[0] == attempt:
            history.append({"at_ms": record.start[1], "what": "running", **attempt_fields})
        return attempt_fields

    if info["submitted_ms"]:
        submitter_field = {"by": info["submitter"]} if info["submitter"] else {}
        history.append({"at_ms": info["submitted_ms"], "what": "submitted", **submitter_field})

    if record is not None:
        for failure in record.failures:
            attempt_fields = add_attempt(failure.attempt, failure.owner, failure.leased_ms)
            history.append({"at_ms": failure.at_ms, "what": failure.how, **attempt_fields, "reason": failure.reason})

    # Add the current or last attempt, unless it has failed and so was added above.
    is_attempt_listed = record is not None and record.failures and record.failures[-1].attempt == info["attempt"]
    if info["leased_ms"] and not is_attempt_listed:
        add_attempt(info["attempt"], info["owner"], info["leased_ms"])

    if info["ended_ms"]:
        reason = {"reason": info["reason"]} if info["reason"] else {}
        history.append({"at_ms": info["ended_ms"], "what": info["status"], **reason})
    return history

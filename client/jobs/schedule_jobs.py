"""Finds the jobs of a schedule by their due times, for its table of results and for filling its gaps."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from ...protocol.job_status import JobStatus
from ...protocol.scheduled import SUBMITTER_PREFIX
from ..connection.operations import describe
from ..connection.steps import Steps
from ..session.request import Request
from ..types.info import ScheduleInfo
from .job_pages import iterate_jobs

if TYPE_CHECKING:
    from ..connection.connection import Connection


class ScheduleState(NamedTuple):
    """A schedule, the time on the broker's clock, and whether the schedule belongs to the user who has asked."""

    info: ScheduleInfo
    now_ms: int
    is_owner: bool
    may_have_acked_jobs: bool
    former_queue: str | None  # The queue that still has jobs from before the schedule was moved, if that is known.


class ScheduleJobs(NamedTuple):
    """The jobs of a schedule that the broker still has. Each job is a dictionary from the reply to `jobs`."""

    latest: dict[int, Mapping[str, Any]]  # The latest job of each due time, in the order of these times.
    undated: list[Mapping[str, Any]]  # The jobs whose due times the broker has not kept.
    foreign_count: int  # The number of jobs that name the schedule, but do not belong to its owner.


def read_state(name: str) -> Steps[ScheduleState]:
    """Describe a schedule. Raises NotFound."""
    reply = yield Request("schedule", {"name": name})
    body = reply.body
    info = ScheduleInfo.from_body(body, reply.data)
    return ScheduleState(info, body["now_ms"], body["is_owner"], body.get("acked", False), body.get("former_queue"))


def find_schedule_jobs(connection: Connection, schedule: ScheduleInfo) -> ScheduleJobs:
    """Read the jobs of a schedule from its queue.

    Anybody who may push can submit a job that looks scheduled, so only the jobs of the schedule's owner count.
    """
    latest: dict[int, Mapping[str, Any]] = {}
    undated: list[Mapping[str, Any]] = []
    foreign_count = 0
    for job in iterate_jobs(connection, schedule.queue, True):
        scheduled = job.get("scheduled")
        if scheduled is None or scheduled["name"] != schedule.name:
            continue
        if not scheduled["is_of_owner"]:
            foreign_count += 1
        elif job["status"] == JobStatus.DEAD and "retried_as" in job:
            continue  # The failure must not return as a row when the result of its retry has expired.
        elif scheduled["due_ms"] is not None:
            latest[scheduled["due_ms"]] = job  # A later job for the same due time replaces an earlier one.
        elif "retried_as" not in job:  # Otherwise its retry is counted.
            undated.append(job)
    return ScheduleJobs(dict(sorted(latest.items())), undated, foreign_count)


def count_forgotten_jobs(state: ScheduleState, jobs: ScheduleJobs) -> Steps[int]:
    """Return the number of jobs that the schedule's queue has forgotten, or 0 if none seem to be the schedule's.

    The broker has kept nothing of these jobs, not even their schedule, and other submitters may share the queue.
    """
    queue = state.info.queue
    # In this order, a job that arrives between the two requests is not taken for a forgotten job.
    info = yield from describe(queue)
    if not _may_have_lost_jobs(state, jobs, info.options["result_ttl_ms"]):
        return 0
    reply = yield Request("job_counts", {"queue": queue})
    kept_count: int = sum(reply.body["counts"].values())
    return max(0, info.next - kept_count)


def _may_have_lost_jobs(state: ScheduleState, jobs: ScheduleJobs, result_ttl_ms: int) -> bool:
    """Return whether the broker may have forgotten some of the schedule's jobs.

    That is possible if fewer jobs were found than the schedule has created, or if results may have expired by now.
    """
    schedule = state.info
    # `fired` counts the jobs that the schedule has created since `created_ms`.
    dated_count = sum(due_ms >= schedule.created_ms for due_ms in jobs.latest)
    lacks_fired_jobs = schedule.fired > dated_count + len(jobs.undated) + jobs.foreign_count

    # A replacement resets the counter and the creation time, so an earlier job means that the true age is unknown.
    job_times_ms = [schedule.last_ms, *(job.get("submitted_ms") for job in jobs.latest.values())]
    was_replaced = any(at_ms is not None and at_ms < schedule.created_ms for at_ms in job_times_ms)
    is_old = state.now_ms - schedule.created_ms >= result_ttl_ms
    return lacks_fired_jobs or was_replaced or is_old


def describe_hidden_jobs(state: ScheduleState, jobs: ScheduleJobs) -> list[str]:
    """Return a warning for each kind of job that is missing from the schedule's results, although it has not expired.

    Such a job has no row in the table, and `schedule run --since` treats its due time as a gap to fill.
    """
    schedule = state.info
    warnings = []
    if jobs.foreign_count:
        warnings.append(
            f"there is no row for {jobs.foreign_count:,} of the schedule's jobs, because they do not belong to its "
            f"owner. To see all its jobs: {format_listing(schedule.name, schedule.queue)}. If a replacement has "
            f"changed the owner, an admin can undo that: penstock schedule give {schedule.name} USER"
        )
    if state.former_queue is not None:
        warnings.append(
            f"the schedule has moved, so its earlier jobs in the queue {state.former_queue} have no rows and fill no "
            f"gaps. To see them: {format_listing(schedule.name, state.former_queue)}"
        )
    if state.may_have_acked_jobs:
        warnings.append(
            f"a consumer has acked jobs of the queue {schedule.queue}. An acked job leaves no row, so every --since "
            "submits its time again. To keep the row, call message.complete() instead of message.ack()"
        )
    return warnings


def format_listing(name: str, queue: str) -> str:
    """Return the command that lists the jobs of a schedule in a queue."""
    return f"penstock job list {queue} --submitter '{SUBMITTER_PREFIX}{name}'"

"""Finds the jobs of a schedule by their due times, for its table of results and for filling its gaps."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from ...protocol.finished_times import FinishedTimes
from ...protocol.job_status import JobStatus
from ...protocol.limits import ITEMS_MAX
from ...protocol.operations import OLDEST
from ...protocol.scheduled import SUBMITTER_PREFIX
from ..connection.operations import describe
from ..connection.steps import Steps
from ..session.request import Request
from ..types.info import ScheduleInfo

if TYPE_CHECKING:
    from ..connection.connection import Connection


class ScheduleState(NamedTuple):
    """A schedule, the time on the broker's clock, and whether the schedule belongs to the user who has asked."""

    info: ScheduleInfo
    now_ms: int
    is_owner: bool
    may_have_acked_jobs: bool
    former_queue: str | None  # The queue that still has jobs from before the schedule was moved, if that is known.
    finished: FinishedTimes | None  # None if the broker keeps no record of finished times, as before 0.11.0.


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
    finished = FinishedTimes(**body["finished"]) if "finished" in body else None
    return ScheduleState(
        info, body["now_ms"], body["is_owner"], body.get("acked", False), body.get("former_queue"), finished
    )


def find_schedule_jobs(connection: Connection, state: ScheduleState) -> ScheduleJobs:
    """Read the jobs of a schedule from its queue.

    Anybody who may push can submit a job that looks scheduled, so only the jobs of the schedule's owner count.
    """
    schedule = state.info
    latest: dict[int, Mapping[str, Any]] = {}
    undated: list[Mapping[str, Any]] = []
    foreign_count = 0
    for job in _iterate_candidates(connection, state):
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


def _iterate_candidates(connection: Connection, state: ScheduleState) -> Iterator[Mapping[str, Any]]:
    """Yield the jobs that may be the schedule's, starting with the oldest."""
    arguments = {"queue": state.info.queue, "order": OLDEST, "limit": ITEMS_MAX, "bodies": True}
    if state.finished is not None:  # A broker without this record would refuse the filter.
        arguments["schedule"] = state.info.name

    page: Mapping[str, Any] = {"more": True, "next": -1}
    while page["more"]:
        page = connection.run(_search({**arguments, "after": page["next"]}))
        yield from page["jobs"]


def _search(arguments: dict[str, Any]) -> Steps[Mapping[str, Any]]:
    reply = yield Request("jobs", arguments)
    page: Mapping[str, Any] = reply.body
    return page


def count_forgotten_jobs(state: ScheduleState, jobs: ScheduleJobs) -> Steps[int]:
    """Return the number of jobs that the schedule's queue has forgotten, or 0 if none seem to be the schedule's.

    The broker has kept nothing of these jobs, not even their schedule, and other submitters may share the queue.
    """
    info = yield from describe(state.info.queue)
    if not _may_have_lost_jobs(state, jobs, info.options["result_ttl_ms"]):
        return 0
    return (yield from _count_forgotten(state.info.queue, info.next))


def _count_forgotten(queue: str, submitted_count: int) -> Steps[int]:
    """Return how many jobs a queue has forgotten. Jobs that have arrived after `submitted_count` was read lower it."""
    reply = yield Request("job_counts", {"queue": queue})
    kept_count: int = sum(reply.body["counts"].values())
    return max(0, submitted_count - kept_count)


def has_all_jobs(state: ScheduleState, jobs: ScheduleJobs) -> Steps[bool]:
    """Return whether `jobs` has every job of the schedule, as far as the broker can tell."""
    if state.may_have_acked_jobs or state.former_queue or jobs.foreign_count or _lacks_fired_jobs(state.info, jobs):
        return False
    info = yield from describe(state.info.queue)
    return (yield from _count_forgotten(state.info.queue, info.next)) == 0


def _lacks_fired_jobs(schedule: ScheduleInfo, jobs: ScheduleJobs) -> bool:
    # `fired` counts the jobs that the schedule has created since `created_ms`.
    dated_count = sum(due_ms >= schedule.created_ms for due_ms in jobs.latest)
    return schedule.fired > dated_count + len(jobs.undated) + jobs.foreign_count


def _may_have_lost_jobs(state: ScheduleState, jobs: ScheduleJobs, result_ttl_ms: int) -> bool:
    """Return whether the broker may have forgotten some of the schedule's jobs.

    That is possible if fewer jobs were found than the schedule has created, or if results may have expired by now.
    """
    schedule = state.info
    # A replacement resets the counter and the creation time, so an earlier job means that the true age is unknown.
    job_times_ms = [schedule.last_ms, *(job.get("submitted_ms") for job in jobs.latest.values())]
    was_replaced = any(at_ms is not None and at_ms < schedule.created_ms for at_ms in job_times_ms)
    is_old = state.now_ms - schedule.created_ms >= result_ttl_ms
    return _lacks_fired_jobs(schedule, jobs) or was_replaced or is_old


def describe_hidden_jobs(state: ScheduleState, jobs: ScheduleJobs) -> list[str]:
    """Return a warning for each kind of job that has no row in the schedule's results, although it has not expired."""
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
            f"the schedule has moved, so its earlier jobs in the queue {state.former_queue} have no rows. "
            f"To see them: {format_listing(schedule.name, state.former_queue)}"
        )
    if state.may_have_acked_jobs:
        warnings.append(
            f"a consumer has acked jobs of the queue {schedule.queue}. An acked job leaves no row. "
            "To keep the row, call message.complete() instead of message.ack()"
        )
    return warnings


def format_listing(name: str, queue: str) -> str:
    """Return the command that lists the jobs of a schedule in a queue."""
    return f"penstock job list {queue} --submitter '{SUBMITTER_PREFIX}{name}'"

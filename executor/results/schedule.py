"""Builds the table of a schedule's results, which has one row for each due time."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ...client.connection.operations import describe
from ...client.jobs.keeping import suggest_longer_ttl
from ...client.jobs.schedule_jobs import (
    ScheduleJobs,
    ScheduleState,
    count_forgotten_jobs,
    describe_hidden_jobs,
    find_schedule_jobs,
    format_listing,
    read_state,
)
from ...common.text.zones import load_zone
from ...common.units import datetime_of, duration_text
from ...protocol.job_status import JobStatus
from ..client_access import connection_of
from .cells import list_arguments
from .schedule_times import describe_extra_rows, list_extra_rows
from .table import Point, ResultTable

if TYPE_CHECKING:
    from ...client import Client
    from ...client.connection.connection import Connection


def read_schedule(client: Client, name: str) -> ResultTable:
    """Return the table with the latest job of each due time. Raises NotFound, PermissionDenied or InvalidArgument.

    The points have no loader, so nothing is unpickled: anybody who may pull from the queue can write a result.
    """
    connection = connection_of(client)
    state = connection.run(read_state(name))
    schedule = state.info
    zone = load_zone(schedule.tz)
    jobs = find_schedule_jobs(connection, state)
    warnings = _describe_omissions(connection, state, jobs)
    if extra_times_ms := list_extra_rows(schedule, jobs.latest):
        warnings.append(describe_extra_rows(schedule, extra_times_ms))

    # If the results come from several versions of the code, the table gets a column for the version.
    versions = {job["code"] for job in jobs.latest.values() if job["status"] == JobStatus.DONE and "code" in job}
    is_mixed = len(versions) > 1
    if is_mixed:
        warnings.append(f"{len(versions):,} versions of the code have computed these rows: see the column code")

    # A `Point` describes one row: its first columns, its parameters, the columns behind the result, and its job.
    points = []
    for due_ms, job in jobs.latest.items():
        labels = {"due": datetime_of(due_ms).astimezone(zone)}
        remarks = {"code": job.get("code")} if is_mixed else {}
        points.append(Point(labels, list_arguments(job), remarks, job["offset"], job))

    table = ResultTable(connection, schedule.queue, points, warnings)
    table.empty_columns.insert(0, "due")
    return table


def _describe_omissions(connection: Connection, state: ScheduleState, jobs: ScheduleJobs) -> list[str]:
    """Return a warning for each kind of job that has no row."""
    schedule = state.info
    warnings = []
    if jobs.undated:
        warnings.append(
            f"there is no row for {len(jobs.undated):,} of the schedule's jobs, because the broker has not kept their "
            f"due times. To see all its jobs: {format_listing(schedule.name, schedule.queue)}"
        )
    warnings += describe_hidden_jobs(state, jobs)
    if forgotten_count := connection.run(count_forgotten_jobs(state, jobs)):
        options = connection.run(describe(schedule.queue)).options
        warnings.append(
            f"rows may be missing, because the queue {schedule.queue} no longer has {forgotten_count:,} of its jobs. "
            f"{_describe_retention(schedule.queue, options)}"
        )
    return warnings


def _describe_retention(queue: str, options: Mapping[str, Any]) -> str:
    """Return which results a queue with these options keeps, and the command that makes it keep more."""
    ttl_ms = options["result_ttl_ms"]
    if size := options.get("keep_results"):
        return (
            f"After {duration_text(ttl_ms)}, it keeps only its newest results. "
            f"For more: penstock queue configure {queue} --keep-results {max(1, 2 * size >> 20)}MiB"
        )
    return f"Results are kept for {duration_text(ttl_ms)}. For longer: {suggest_longer_ttl(queue, ttl_ms)}"

"""Describes the latest runs of schedules. A schedule remembers their offsets, so no queue is searched."""

from typing import Any

from ...protocol.job_status import JobStatus, status_in
from ...protocol.limits import REASON_LISTED_MAX
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.job_status import Jobs
from ..state.schedules import Run, Schedule
from ..state.state import State
from .job_search import find_last_reason
from .permissions import is_submitted_by, only_visible_user

JOB_WORK = 8  # The estimated cost of describing one job, in the units of `State.work`.


class ScheduleRuns:
    """Describes runs for one request. Runs whose jobs the caller may not read are left out."""

    def __init__(self, state: State, now_ms: int, caller: Caller | None) -> None:
        self._state = state
        self._now_ms = now_ms
        self._caller = caller
        self._jobs: dict[str, Jobs] = {}  # Building a queue's view scans the leases, so schedules share it.

    def describe_recent(self, schedule: Schedule) -> list[dict[str, Any]]:
        """Return the runs that a schedule remembers, starting with the latest due time."""
        rows = (self._describe(schedule, run) for run in reversed(schedule.list_runs()))
        return [row for row in rows if row is not None]

    def find_last_status(self, schedule: Schedule) -> str | None:
        """Return the status of a schedule's latest run, or None if there is none or the caller may not read it."""
        if schedule.last is None:
            return None
        # A backfill may have replaced the job that the schedule has created.
        run = next(run for run in reversed(schedule.list_runs()) if run.due_ms == schedule.last.due_ms)
        row = self._describe(schedule, run)
        return None if row is None else row["status"]

    def _describe(self, schedule: Schedule, run: Run) -> dict[str, Any] | None:
        queue = self._state.queues.get(schedule.queue)
        if queue is None or queue.id != run.queue_id:  # The queue was deleted, or the schedule has moved.
            return None
        user = only_visible_user(self._caller, queue.name)
        if user is not None and not is_submitted_by(queue, user, run.offset):
            return None

        job = self._describe_latest_retry(queue, run.offset)
        offset = job["offset"]
        status = status_in(job)
        if status == JobStatus.EXPIRED and run.due_ms in (schedule.finished or ()):
            status = JobStatus.DONE  # Only the result has expired.
        reason = find_last_reason(queue.outcomes.at(offset), queue.job_records.at(offset))
        return {"due_ms": run.due_ms, "offset": offset, "status": status, "reason": reason[:REASON_LISTED_MAX]}

    def _describe_latest_retry(self, queue: Queue, offset: int) -> dict[str, Any]:
        if queue.name not in self._jobs:
            self._jobs[queue.name] = Jobs(self._state, queue, self._now_ms)

        while True:
            self._state.work += JOB_WORK
            job = self._jobs[queue.name].describe(offset)
            retry_queue, _, retry_offset = job.get("retried_as", "").partition("/")
            if retry_queue != queue.name:
                return job
            offset = int(retry_offset)

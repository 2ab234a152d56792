"""The job format of a Django task, and the `TaskResult` that describes its job."""

import builtins
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from django.conf import settings
from django.tasks import base

from ...client import JobDetails, default_client
from ...client.jobs.inputs import Handle, Source
from ...client.types.job_ids import Parent, parse_array_id
from ...protocol.job_status import IN_HAND, UNFINISHED, JobStatus

_FAILURES: Final = ("nacked", "rejected", "expired")  # The entries in a job's history that represent a failed attempt.
_NO_EXCEPTION: Final = "penstock.JobFailed"  # The exception class to report for crashes, time limits and cancellations.


class TaskResult(base.TaskResult, Handle):
    """Django's result of a task, which another job can take as an argument or as `after`."""

    __slots__ = ()

    @property
    def job_id(self) -> str:
        return self._as_parent().id

    def _as_parent(self) -> Parent:
        # A job that does not come from `enqueue` has its own id as the id of its result.
        return Parent(self.id, None) if "/" in self.id else Parent(*self.task.get_backend()._job_id(self.id))

    def _source(self) -> Source:
        from .relay import is_stand_in  # Django creates the backend before it has loaded the models.

        id, incarnation = self._as_parent()
        connection = None if is_stand_in(id) else default_client()._connection
        return Source(connection, *parse_array_id(id))._replace(incarnation=incarnation)


def body_of(task: Any, id: str, args: Sequence[Any], kwargs: Mapping[str, Any], now_s: float) -> dict[str, Any]:
    """Return the job body for a call of a Django task: its arguments, plus details for its `TaskResult`.

    Jobs from schedules and the command line have at most `args` and `kwargs`.
    """
    run_after = None if task.run_after is None else task.run_after.timestamp()
    about = {"id": id, "priority": task.priority, "run_after": run_after, "enqueued_at": now_s}
    return {"args": [*args], "kwargs": {**kwargs}, "about": about}


def new_result(task: Any, body: Mapping[str, Any], queue: str, id: str) -> Any:
    """Return a Django `TaskResult` for a job that has not started. `id` is used if the job's body has no result id."""
    about = body.get("about") or {}
    task = task.using(queue_name=queue, priority=about.get("priority"), run_after=to_datetime(about.get("run_after")))
    return TaskResult(
        task=task,
        id=about.get("id", id),
        status=base.TaskResultStatus.READY,
        enqueued_at=to_datetime(about.get("enqueued_at")),
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=body.get("args") or [],
        kwargs=body.get("kwargs") or {},
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def set_fields(result: Any, **fields: Any) -> None:
    """Set fields of a Django `TaskResult`, which is a frozen dataclass."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def to_datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC if settings.USE_TZ else None)


def add_details(result: Any, job: JobDetails, raised: Mapping[str, str]) -> None:
    """Update a Django `TaskResult` with the status, times and errors that the broker has for its job.

    `raised` maps the number of an attempt, as a string, to the class path of its exception, if that was recorded.
    """
    statuses = base.TaskResultStatus
    # IN_HAND means that a pool has leased the job or is running it.
    status = statuses.RUNNING if job.status in IN_HAND else statuses.READY
    if job.status not in UNFINISHED:
        status = statuses.SUCCESSFUL if job.status == JobStatus.DONE else statuses.FAILED

    # Each lease in the history is one attempt, and each failed attempt becomes a `TaskError`.
    leases = [step for step in job.history if step.what == "leased"]
    failures = [step for step in job.history if step.what in _FAILURES and step.attempt]
    last_error = job.error or {}
    errors = [
        _make_task_error(step.reason or step.what, last_error, step is failures[-1], raised.get(str(step.attempt)))
        for step in failures
    ]
    # Django has no status for a cancelled or expired job, so report it as a failure with an extra error.
    if status == statuses.FAILED and job.status != JobStatus.DEAD:
        errors.append(base.TaskError(exception_class_path=_NO_EXCEPTION, traceback=job.reason or job.status))

    set_fields(
        result,
        status=status,
        errors=errors,
        worker_ids=[step.by or "" for step in leases],
        enqueued_at=result.enqueued_at or to_datetime(job.submitted_ms and job.submitted_ms / 1000),
        started_at=to_datetime(leases[0].at_ms / 1000) if leases else None,
        last_attempted_at=to_datetime(leases[-1].at_ms / 1000) if leases else None,
        finished_at=to_datetime(job.ended_ms and job.ended_ms / 1000),
    )


def _make_task_error(reason: str, last_error: Mapping[str, Any], is_last: bool, known_path: str | None) -> Any:
    """Return the `TaskError` of a failed attempt, whose `reason` looks like "ValueError: message".

    The broker keeps only the last attempt's traceback, in `last_error`. Without a `known_path`, the exception's class
    path is looked up in that traceback, and then among the built-in exceptions.
    """
    name = reason.partition(":")[0]
    trace = str(last_error.get("traceback") or "")
    # Find the traceback's lines of the form "package.module.Name: message".
    paths = re.findall(rf"(?m)^([\w.]+\.{re.escape(name)})(?::|$)", trace)
    kind = getattr(builtins, name, None)
    is_builtin = isinstance(kind, type) and issubclass(kind, BaseException)
    if paths:
        path = paths[-1]
    elif is_builtin:
        path = f"builtins.{name}"
    else:
        path = _NO_EXCEPTION
    return base.TaskError(exception_class_path=known_path or path, traceback=trace if is_last and trace else reason)

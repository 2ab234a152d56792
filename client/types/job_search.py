"""The filters and results of a job search."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypedDict
from uuid import UUID

from ...common.units import Moment
from ...protocol.job_status import began_ms
from ...protocol.message_options import PROPERTIES
from .calls import parse_called
from .job_details import JobRun, mask_environment, value_of
from .job_ids import array_id, parse_id, spans_of
from .moments import past_ms
from .older_pickles import load_older_pickles


class JobTraits(TypedDict, total=False):
    """The keys of `JobFilter` other than `status`."""

    task: str | None
    submitter: str | None
    since: Moment | None
    until: Moment | None
    text: str | None
    tenant: str | int | UUID | None


class JobFilter(JobTraits, total=False):
    """The conditions of a job search. A key that is missing or `None` matches all jobs.

    Attributes:
        status: A status as `Job.status` returns it, or `"unfinished"` or `"ended"`. Dead jobs that were submitted again
            match `"retried"` instead of `"dead"`.
        task: The name of the task, or of the function that an executor has called.
        submitter: A part of the name of the submitting client or its user, ignoring case.
        since: The earliest submission time: a `datetime`, seconds since 1970, or a string such as `"15m"` (15 minutes
            ago) or `"2030-01-31 18:00"`.
        until: The submission time at which to stop, exclusive.
        text: A string to find, ignoring case, in the arguments, in the latest error, or in the reason why the job
            ended. A number also matches an argument with the same value. Of a job that is done or cancelled, only the
            arguments that the broker has kept are searched.
        tenant: The job's tenant. A cancelled job loses it if its arguments exceed `max_kept_arguments`.
    """

    status: str | None


def filter_args(
    status: str | None = None,
    task: str | None = None,
    submitter: str | None = None,
    since: Moment | None = None,
    until: Moment | None = None,
    text: str | None = None,
    tenant: str | int | UUID | None = None,
) -> dict[str, Any]:
    """Convert a `JobFilter` into the arguments of a request. Raises InvalidArgument."""
    args = {
        "status": status, "task": task, "submitter": submitter, "text": text,
        "tenant": None if tenant is None else PROPERTIES["tenant"].item_kind.pack(tenant, "tenant"),
        "since_ms": None if since is None else past_ms(since, "since"),
        "until_ms": None if until is None else past_ms(until, "until"),
    }  # fmt: skip
    return {name: value for name, value in args.items() if value is not None}


@load_older_pickles
@dataclass(frozen=True, slots=True)
class JobRow:
    """One job in the results of `Client.search_jobs`.

    Times are in seconds since 1970. A field is `None` if it does not apply or is unknown.

    Attributes:
        id: The job's id, `QUEUE/OFFSET`.
        status: The status, as `Job.status` returns it, or `"retried"`.
        task: The name of the task.
        submitted_at: When the job was submitted. Jobs that were completed together report the first job's time.
        leased_at: When the latest lease was granted.
        started_at: When the consumer reported that the job had started. Short jobs do not report it.
        ended_at: When the job finished.
        due_at: The time before which the job is not delivered.
        attempt: How many times the job has been delivered.
        failures: How many attempts have failed.
        submitter: The name of the client that submitted the job, or `"schedule NAME"`.
        owner: The name of the client that got the latest lease.
        reason: The latest error of a failed or dead job, or else why the job ended.
        retried_as: The id of the new job, if this job was retried.
        progress: The reported progress, from 0 to 1.
        text: The message that came with the progress.
        arguments: The arguments, if you searched with `arguments=True`. If they exceed the queue's
            `max_kept_arguments`, only their small values are included. The values of a command's environment variables
            are masked.
        dead_offset: The offset of a dead job in the dead-letter queue.
        code: The version of the code that ran the job, if you searched with `arguments=True`.
        has_all_arguments: False if you searched with `arguments=True`, and some or all arguments are missing.
        run: The `JobRun` of the latest attempt, if a pool has run it.
        labels: The labels with which the job was submitted, if you searched with `arguments=True`.
        call: The function and the parameters of an executor's call, shortened, as in `anneal(temperature=273.1)`.
        parameters: The exact values of that call's simple parameters, such as numbers and short strings.
    """

    id: str
    status: str
    task: str | None
    submitted_at: float | None
    leased_at: float | None
    started_at: float | None
    ended_at: float | None
    due_at: float | None
    attempt: int
    failures: int
    submitter: str | None
    owner: str | None
    reason: str | None
    retried_as: str | None
    progress: float | None
    text: str | None
    arguments: Any = None
    dead_offset: int | None = None
    code: str | None = None
    has_all_arguments: bool = True
    run: JobRun | None = None
    labels: dict[str, Any] | None = None
    call: str | None = None
    parameters: dict[str, Any] | None = None

    def _times(self, now: float | None = None) -> tuple[float | None, float | None]:
        """Return when the latest attempt began, and its duration in seconds. Either is None if it is unknown.

        All displays of a job use these values. Without a run record, they are derived from the lease, and an unfinished
        attempt lasts until `now`.
        """
        if self.run is not None:
            # The duration of a run that has not ended is returned only if the caller gives `now`.
            return self.run.started_at, (self.run.seconds if self.run.ended_at or now else None)
        if self.leased_at is None:
            return None, None
        # `began_ms` chooses between the time of the lease and the reported start. It works in milliseconds.
        start = began_ms(1000 * self.leased_at, 1000 * (self.started_at or 0)) / 1000
        end = self.ended_at or now
        return start, None if end is None else max(0.0, end - start)

    @classmethod
    def from_body(cls, queue: str, body: Mapping[str, Any]) -> JobRow:
        """Build an instance from the broker's reply. For internal use."""
        time_fields = ("submitted", "leased", "started", "ended", "due")
        copied_fields = ("task", "submitter", "owner", "reason", "retried_as", "progress", "text")
        return cls(
            id=f"{queue}/{body['offset']}",
            status=body["status"],
            attempt=body["attempt"],
            failures=body["failures"],
            # Times become seconds, and empty values become None. A `progress` of 0 is kept.
            **{f"{name}_at": body[f"{name}_ms"] / 1000 if body.get(f"{name}_ms") else None for name in time_fields},
            **{name: body.get(name) or None for name in copied_fields if name != "progress"},
            progress=body.get("progress"),
            arguments=mask_environment(body.get("task"), value_of(body.get("body"))),
            code=body.get("code"),
            has_all_arguments=not body.get("is_cut"),
            dead_offset=body.get("dead_offset"),
            run=JobRun.from_body(body["run"]) if "run" in body else None,
            labels=labels if isinstance(labels := value_of(body.get("labels")), dict) else None,
            # This gives the fields `call` and `parameters`.
            **parse_called(body)._asdict(),
        )


@dataclass(frozen=True, slots=True)
class JobPage:
    """One page of the results of `Client.search_jobs`.

    Attributes:
        jobs: The matching jobs. A page can be empty even if more pages follow.
        next: The value to pass as `after` for the next page, or `None` on the last page.
        searched_to: The submission time of the last job examined, in seconds since 1970. It is `None` if all jobs were
            examined.
    """

    jobs: tuple[JobRow, ...]
    next: int | None
    searched_to: float | None

    @property
    def id(self) -> str:
        """The array id of the jobs on this page, for `Client.job_array`, or `""` if the page is empty."""
        if not self.jobs:
            return ""
        parsed_ids = [parse_id(job.id) for job in self.jobs]
        return array_id(parsed_ids[0][0], spans_of(sorted(offset for _, offset in parsed_ids)))

    @classmethod
    def from_body(cls, queue: str, body: Mapping[str, Any]) -> JobPage:
        """Build an instance from the broker's reply. For internal use."""
        searched_ms = body["searched_ms"]
        return cls(
            tuple(JobRow.from_body(queue, job) for job in body["jobs"]),
            body["next"] if body["more"] else None,
            None if searched_ms is None else searched_ms / 1000,
        )

"""The outcome of a finished job: its status, and its result or error."""

from collections.abc import Callable, Collection, Iterable
from typing import Any

from ...common.errors import JobCancelled, JobFailed, NotFound, PenstockError
from ...protocol import values, wire
from ...protocol.headers import FROM_PARENTS
from ...protocol.job_status import PARENT_FAILED, JobStatus, status_in
from ...protocol.large_values import MARK, MARK_OFFSET
from ...protocol.refusal_texts import CANCELLED
from ..connection.steps import Steps
from ..large.stubs import read_inline
from ..session.request import Request
from ..types.info import ACKED
from ..types.job_errors import SHORTENED_PREFIX, make_job_error, make_shortened_error
from ..types.job_ids import parse_id
from . import other_code
from .first_errors import FirstError, fetch_details, find_failed_parent, find_first_error

NOT_KEPT = "it was forgotten or purged, or its queue has dropped it by the options result_ttl and keep_results"
LONG_POLL_MS = 20_000  # the longest that one request waits at the broker; after that the client repeats it
# Looking up a member of an enumeration is too slow to do for every job.
_DONE = JobStatus.DONE.value
_CANCELLED = JobStatus.CANCELLED.value
EXPLAINED_MAX = 200

type Unpacker = Callable[[bytes], Any]  # turns the bytes of a result into its value


class JobOutcome:
    """How a job finished: its final status, and its result or error.

    Attributes:
        queue: The name of the job's queue.
        offset: The job's number in its queue.
        status: `"done"`, `"dead"`, `"cancelled"` or `"expired"`.
        reason: Why the job did not succeed, if that is known.
        data: The encoded result or error. Use `value` and `error` to decode it.
    """

    __slots__ = ("_first", "_other_code", "_unpack", "_why_gone", "data", "offset", "queue", "reason", "status")

    def __init__(self, queue: str, offset: int, status: str, data: bytes | None, reason: str | None) -> None:
        self.queue = queue
        self.offset = offset
        self.status = status
        self.data = data
        self.reason = reason
        # For a job that a parent's failure has cancelled: the first error, and whether results are its arguments.
        self._first: tuple[FirstError, bool] | None = None
        self._other_code: tuple[str, dict[str, str]] | None = None  # set by `other_code.mark`
        self._unpack: Unpacker | None = None  # decodes a typed result; set if the job was submitted through a task
        self._why_gone = NOT_KEPT  # why the broker has no outcome, if the status says so

    @classmethod
    def from_answer(cls, queue: str, offset: int, request: Request) -> JobOutcome:
        """Build an outcome from the broker's reply to `call` or `job_result`."""
        data = wire.unpack_payload(request.data)[0][0] if request.data else None
        reason = ACKED if request.body.get("acked") else request.body.get("reason")
        return cls(queue, offset, status_in(request.body), data, reason)

    @property
    def id(self) -> str:
        """The id of the job, `QUEUE/OFFSET`."""
        return f"{self.queue}/{self.offset}"

    @property
    def value(self) -> Any:
        """The value that the task returned, or `None` if the job did not succeed.

        Raises `TooLarge` if the job is a command that printed more than a result holds.
        """
        if self._other_code:
            self._warn_of_other_code()
        data = self.data
        if self.status != _DONE or not data:
            return None
        if data.startswith(SHORTENED_PREFIX):
            raise make_shortened_error(self.id, data)
        return (self._unpack or values.unpack)(data)

    @property
    def _is_shortened(self) -> bool:
        """Whether this is the result of a command that printed more than a result holds."""
        return self.status == _DONE and (self.data or b"").startswith(SHORTENED_PREFIX)

    @property
    def _is_gone(self) -> bool:
        """Whether the job has finished, and the broker no longer knows how."""
        return self.status == JobStatus.EXPIRED and not self.reason

    def _warn_of_other_code(self) -> None:
        if self._other_code:
            other_code.warn(self.id, *self._other_code)

    @property
    def _has_result(self) -> bool:
        return self.status == _DONE and self.reason != ACKED

    @property
    def error(self) -> JobFailed | JobCancelled | NotFound | None:
        """The exception that explains why the job has no value, or `None` if it has one.

        It is `JobFailed` for a dead job, and `JobCancelled` for a cancelled or expired job. It is `NotFound` if a
        consumer acked the job without a result, or the outcome is no longer kept. If an earlier stage has failed, its
        `JobFailed` is the cause of the `JobCancelled`. A job with other jobs as arguments has that `JobFailed` itself.
        """
        if self.status == _DONE and self.reason != ACKED:
            return None
        match self.status:
            case JobStatus.DONE:
                return NotFound(f"job {self.id} is done, and has no result: {ACKED}", "only `complete` stores a result")
            case JobStatus.DEAD:
                self._warn_of_other_code()
                return make_job_error(self.id, self.data, self.reason)
            case JobStatus.CANCELLED if self._first is not None:
                return self._make_pipeline_error(*self._first)
            case JobStatus.CANCELLED:
                hint = "" if self.reason == CANCELLED else self.reason or ""
                return JobCancelled(f"job {self.id} was cancelled", hint)
            case JobStatus.EXPIRED if self.reason:
                return JobCancelled(f"job {self.id} expired", self.reason)
            case _:
                return NotFound(f"job {self.id} has ended, and its outcome is no longer kept", self._why_gone)

    def _make_pipeline_error(self, first: FirstError, takes_results: bool) -> JobFailed | JobCancelled:
        """Return the error of a job that was cancelled because of the `first` error in its pipeline.

        If the job takes its parents' results as arguments (`takes_results`) and the first job is dead, this is the
        first job's own `JobFailed`. Otherwise it is a `JobCancelled` that names the first job.
        """
        if not first.status:  # Only the id of the first job is known.
            origin = "" if first.id == find_failed_parent(self.status, self.reason) else f"; it began in {first.name}"
            return JobCancelled(f"job {self.id} was cancelled", f"{self.reason}{origin}")

        # Build the error that the first job itself would raise.
        cause = JobOutcome(*parse_id(first.id), first.status, first.data, first.reason).error
        assert cause is not None
        if takes_results and isinstance(cause, JobFailed):
            cause.hint = f"job {self.id} needs the result of {first.name}"
            return cause

        # Use the first job's own reason if that is about a failed parent, and the message of its error otherwise.
        reason = first.reason if first.reason.startswith(PARENT_FAILED) else cause.message
        error = JobCancelled(f"job {self.id} was cancelled", f"{self.reason}; it began in {first.name}: {reason}")
        error.__cause__ = cause
        return error

    def result(self) -> Any:
        """Return the job's `value`, or raise its `error`."""
        error: PenstockError | None = self.error
        if error is not None:
            raise error
        return self.value

    def __repr__(self) -> str:
        return f"<JobOutcome {self.id} {self.status}>"


def explain_outcomes(outcomes: Iterable[JobOutcome], shared_cache: dict[str, FirstError] | None = None) -> Steps[None]:
    """Find out why jobs were cancelled, and why their outcomes are gone. See `_explain_cancelled` for the cache."""
    unsuccessful = [outcome for outcome in outcomes if outcome.status != _DONE]
    if unsuccessful:
        yield from _explain_cancelled(unsuccessful, shared_cache)
        yield from _explain_gone(unsuccessful)


def _explain_gone(outcomes: Iterable[JobOutcome]) -> Steps[None]:
    reasons: dict[str, str] = {}  # by queue
    for outcome in outcomes:
        if outcome._is_gone:
            if outcome.queue not in reasons:
                from .dropped_results import explain_dropped  # imported here because few programs need it

                reasons[outcome.queue] = (yield from explain_dropped(outcome.queue)) or NOT_KEPT
            outcome._why_gone = reasons[outcome.queue]


def _explain_cancelled(outcomes: Iterable[JobOutcome], shared_cache: dict[str, FirstError] | None) -> Steps[None]:
    """Find the first error of each job that a parent's failure has cancelled, and store it in the job's outcome.

    The first error is the error of the job with which the pipeline began to fail. `shared_cache` keeps the first errors
    by job id across calls. Without it, only the first EXPLAINED_MAX different parents are looked up, and the outcome
    also records whether the job takes its parents' results as arguments.
    """
    # By (queue, failed parent): the first error, and whether the cancelled job takes results as arguments.
    first_errors: dict[tuple[str, str], tuple[FirstError, bool]] = {}
    cache = {} if shared_cache is None else shared_cache
    for outcome in outcomes:
        if outcome.status == _CANCELLED and (parent := find_failed_parent(outcome.status, outcome.reason)) is not None:
            # Look up each failed parent only once. The cancelled job's own details are needed only to follow the
            # chain of parents, or to read its headers.
            key = (outcome.queue, parent)
            if key not in first_errors and (shared_cache is not None or len(first_errors) < EXPLAINED_MAX):
                if shared_cache is not None and parent in shared_cache:
                    info = None
                else:
                    info = yield from fetch_details(outcome.id)
                first = yield from find_first_error(info, parent, cache)
                takes_results = shared_cache is None and FROM_PARENTS in (info or {}).get("headers", ())
                first_errors[key] = first, takes_results

            outcome._first = first_errors.get(key)
            if shared_cache is not None:
                # The job may be the parent of other cancelled jobs, which have the same first error.
                shared_cache[outcome.id] = first_errors[key][0]  # The first item of the pair is the error.


def complete_outcomes(outcomes: Collection[JobOutcome]) -> Steps[None]:
    """Add what a reader of these outcomes needs: their large results, and why the others have none."""
    yield from fetch_large(outcomes)
    yield from explain_outcomes(outcomes)


def fetch_large(outcomes: Iterable[JobOutcome]) -> Steps[None]:
    """Download the large results of these outcomes, and store them in place of their stubs.

    A stub is a short reference to a result that is stored separately, and is recognized by `MARK`. An outcome whose
    result is gone by now becomes expired.
    """
    for outcome in outcomes:
        if outcome.data and outcome.data.startswith(MARK, MARK_OFFSET) and outcome.status == _DONE:
            try:
                outcome.data = yield from read_inline(outcome.queue, outcome.offset, outcome.data)
            except NotFound:
                outcome.status = JobStatus.EXPIRED
                outcome.data = None
                outcome.reason = None

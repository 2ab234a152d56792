"""Answers the HTTP calls whose arguments a task has refused, without making dead letters of them.

A caller who may only push cannot delete a dead letter, so the pool completes the job with a marked result. Before that,
it releases the job once as refused. The broker withholds the job from this pool while a pool with another version of
the task may accept it, so a job that comes back has nowhere else to go.
See docs/internals/decisions/0031-http-beside-the-daemon.md.
"""

from typing import Any, Final

from ...protocol.headers import FIRST_JOB, HTTP_CALL, ORIGIN_QUEUE
from ...protocol.job_status import REFUSED_CALL
from ..protocol.frames import Fault, unpack
from ..tasks.job_metadata import JobMetadata
from .job_source import JobSource, Refusal

OFFERS_MAX: Final = 10_000  # Jobs that another pool has taken never come back, so the oldest offers are forgotten.

_JobKey = tuple[str, int, float]


def is_http_call(job: JobMetadata) -> bool:
    """Return whether a job is an HTTP call. A retried or moved dead letter is not, because it has no caller."""
    headers = job.headers or {}
    is_resubmitted = FIRST_JOB in headers or ORIGIN_QUEUE in headers
    return headers.get(HTTP_CALL) is True and not is_resubmitted


class RefusedCalls:
    """The refused HTTP calls that this pool has offered to other versions of their tasks."""

    def __init__(self, source: JobSource) -> None:
        self._source = source
        self._offered: dict[_JobKey, None] = {}  # The keys are in the order of the offers.

    def may_offer(self, job: JobMetadata, fault: Fault) -> bool:
        """Return whether the task has not started, and the job has yet to be offered to other pools."""
        return fault.refused_names is not None and _make_key(job) not in self._offered

    def offer(self, message: Any, job: JobMetadata, fault: Fault) -> None:
        """Release a job at once, and tell the broker which arguments this version of the task has refused."""
        assert fault.refused_names is not None
        if len(self._offered) == OFFERS_MAX:
            del self._offered[next(iter(self._offered))]
        self._offered[_make_key(job)] = None
        self._source.refuse(message, Refusal(fault.refused_names, delay_s=0.0), None)

    def answer(self, message: Any, job: JobMetadata, fault: Fault) -> None:
        """Complete a job with the reason why its arguments are wrong."""
        self._offered.pop(_make_key(job), None)
        reason = str(unpack(fault.error)["message"])
        self._source.complete([message], [REFUSED_CALL + reason.encode(errors="backslashreplace")])


def _make_key(job: JobMetadata) -> _JobKey:
    return job.queue, job.offset, job.timestamp  # A queue that is created again repeats the offsets.

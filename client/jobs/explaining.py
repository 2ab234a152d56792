"""Adds to the broker's explanation of a job which Python has pickled its call, and why its outcome is gone."""

from contextlib import suppress
from dataclasses import replace

from ...common.errors import InvalidArgument, ProtocolError
from ...protocol.headers import PICKLED, without_suffix
from ...protocol.job_status import JobStatus
from ...protocol.pythons import format_python
from ...protocol.values import unpack
from ...protocol.wire import unpack_payload
from ..connection import operations
from ..connection.steps import Steps
from ..large.stubs import read_inline
from ..session.request import Request
from ..types.info import Reason
from ..types.job_details import JobDetails
from .dropped_results import explain_dropped
from .functions import read_appendix
from .idle import NO_CONSUMER
from .outcomes import NOT_KEPT

_GONE = Reason("ended", "it has ended: expired")  # A job whose `ttl` ran out has a reason after its status.


def explain_job(queue: str, offset: int) -> Steps[list[Reason]]:
    """Return the reasons why a job is not running."""
    reasons = yield from operations.explain(queue, offset)
    for index, reason in enumerate(reasons):
        if reason.code == NO_CONSUMER and (tag := (yield from _read_python(queue, offset))):
            python = format_python(tag)
            text = f"{reason.text}; it was pickled by {python}, so a pool on another version of Python fails it"
            reasons[index] = Reason(reason.code, text)
        elif reason == _GONE:
            reasons[index] = Reason(reason.code, (yield from _explain_gone(queue)))
    return reasons


def describe_with_cause(queue: str, offset: int) -> Steps[JobDetails]:
    """Return a job's details for display. If its outcome is no longer kept, `reason` says why."""
    details = yield from operations.describe_job(queue, offset)
    if details.status == JobStatus.EXPIRED and not details.reason:
        return replace(details, reason=(yield from _explain_gone(queue)))
    return details


def _explain_gone(queue: str) -> Steps[str]:
    cause = (yield from explain_dropped(queue)) or NOT_KEPT
    return f"it has ended, and its outcome is no longer kept: {cause}"


def _read_python(queue: str, offset: int) -> Steps[str | None]:
    """Return the Python that a job of the task PICKLED needs, or None if it runs on any version or is another job."""
    info = (yield Request("job_info", {"queue": queue, "offset": offset})).body
    if without_suffix(info.get("task")) != PICKLED:
        return None
    if not (payload := (yield from operations.fetch_job_message(queue, offset)).data):
        return None

    (body,), _ = unpack_payload(payload)
    with suppress(
        InvalidArgument, ProtocolError
    ):  # A malformed body names no Python, and the other reasons still hold.
        match unpack((yield from read_inline(queue, offset, body))):
            case {"call": bytes(call)}:
                return read_appendix(call).get("python")
    return None

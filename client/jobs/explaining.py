"""Adds to the broker's explanation of a job what only its body shows: the Python that has pickled a call."""

from contextlib import suppress

from ...common.errors import InvalidArgument, ProtocolError
from ...protocol.headers import PICKLED, without_suffix
from ...protocol.pythons import format_python
from ...protocol.values import unpack
from ...protocol.wire import unpack_payload
from ..connection import operations
from ..connection.steps import Steps
from ..large.stubs import read_inline
from ..session.request import Request
from ..types.info import Reason
from .functions import read_appendix
from .idle import NO_CONSUMER


def explain_job(queue: str, offset: int) -> Steps[list[Reason]]:
    """Return the reasons why a job is not running."""
    reasons = yield from operations.explain(queue, offset)
    for index, reason in enumerate(reasons):
        if reason.code == NO_CONSUMER and (tag := (yield from _read_python(queue, offset))):
            python = format_python(tag)
            text = f"{reason.text}; it was pickled by {python}, so a pool on another version of Python fails it"
            reasons[index] = Reason(reason.code, text)
    return reasons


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

"""The implementation of `Client.call`, which submits a job, waits for its result and deletes the job.

The caller can stop waiting at any time, through a timeout, a cancellation or a crash, and the job should then not run.
`call` cancels the job if it can. In case it cannot, the job also has a ttl equal to the timeout.
"""

import contextlib
from collections.abc import Mapping
from functools import partial
from typing import Any

from ...common.errors import InvalidArgument, PenstockError, make_overdue
from ...common.units import Duration
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.limits import DELAY_MAX_MS
from ..connection.background import Background
from ..connection.base_connection import BaseConnection
from ..connection.queue_ref import QueueRef
from ..connection.steps import Deadline, Steps, within
from ..connection.traced_steps import Pack, trace_steps
from ..messages.tracked_sends import wait_for_lanes
from ..session.request import OneWayRequest, Request
from ..session.terms import Term
from . import idle, other_code
from .idle import explain_delay
from .outcomes import LONG_POLL_MS, JobOutcome, fetch_large
from .spec import JobSpec

TTL_OVER = "its time to live was over"  # the broker's reason for a job whose ttl has expired
_WAIT_LONGER = "wait longer"  # the hint if no cause of a delay is known


def call(connection: BaseConnection, spec: JobSpec, body: bytes, timeout: Duration | None, keep: bool) -> Steps[Any]:
    """Submit a job, wait, and return its result. With `keep`, the job continues after a timeout or cancellation."""
    deadline = Deadline(timeout)
    steps = partial(_call, connection, spec, body, deadline, keep)
    return within(deadline, trace_steps(connection, "call", spec.queue, steps))


def _call(
    connection: BaseConnection, spec: JobSpec, body: bytes, deadline: Deadline, keep: bool, pack: Pack
) -> Steps[Any]:
    """Submit the job, poll until it has finished, delete it, and return its result or raise its error.

    If the deadline passes, raise an error, and cancel the job unless `keep` is set. `pack` builds the request's payload
    from bodies and headers.
    """
    # Do not overtake the messages that this client still has waiting to be sent.
    yield from wait_for_lanes(connection, deadline)
    queue = spec.queue
    (_, header, properties) = spec.pack(body, is_checked=False)  # `properties` are job options, such as a priority.

    # The job must not start after the caller has given up, even if the connection is lost and `job_cancel` cannot be
    # sent. So the job gets a ttl as long as the timeout.
    has_timeout_ttl = deadline.timeout_s is not None and not keep and "ttl_ms" not in properties
    if has_timeout_ttl:
        properties["ttl_ms"] = max(1, deadline.wait_ms(DELAY_MAX_MS))
    payload = pack([body], None if header is None else [header])

    # Keep the first wait short: checking whether a pool takes the job needs the job's offset, which comes with the
    # reply.
    wait_ms = deadline.wait_ms(round(idle.WARN_AFTER_S * 1000))
    call_args = {"queue": queue, "wait_ms": wait_ms, **properties}
    # The connection sends the requests that `abandon` returns if the caller is cancelled while it waits.
    abandon = None if keep else lambda reply: _abandon(connection, _job_args(queue, reply))
    request = yield Request("call", call_args, payload, wait_ms=wait_ms, orphaned=abandon)

    # Remember the job's offset, and how many elections (terms) the client has seen so far.
    offset = int(request.body["offset"])
    terms = connection.session.terms
    term_count = terms.count
    job_args = _job_args(queue, request)
    abandon = None if keep else lambda _: _abandon(connection, job_args)

    # Poll until the job has finished or the deadline has passed. Meanwhile, warn if no pool takes the job.
    if request.body["status"] in UNFINISHED and not deadline.over:
        Background(connection, idle.warn_if_not_taken(queue, offset))
    while request.body["status"] in UNFINISHED and not deadline.over:
        wait_ms = deadline.wait_ms(LONG_POLL_MS)
        request = yield Request("job_result", {**job_args, "wait_ms": wait_ms}, wait_ms=wait_ms, orphaned=abandon)
        # A new term means that a primary was elected, perhaps after a restore that has lost the job.
        if term_count != terms.count:
            term = terms.find_next(term_count)
            term_count = terms.count
            yield from _check_not_lost(queue, offset, term)

    status = request.body["status"]
    # The call has also timed out if the job has expired because of the ttl that was added above.
    has_timed_out = status in UNFINISHED or (has_timeout_ttl and request.body.get("reason") == TTL_OVER)
    if has_timed_out:
        hint = yield from _handle_timeout(queue, offset, status, job_args, keep)
        raise make_overdue(f"job {queue}/{offset} is {status} and did not end within {deadline.timeout_s:g} s", hint)

    # Fetch the whole result, and then delete the job.
    outcome = JobOutcome.from_answer(queue, offset, request)
    yield from fetch_large([outcome])
    # A dead letter stays, so lists must go on showing its job. So does the whole output behind a shortened result.
    if outcome.status != JobStatus.DEAD and not outcome._is_shortened:
        yield OneWayRequest("job_forget", job_args)
    # If another version of the code has computed the result, reading the result logs a warning.
    yield from other_code.mark(queue, request.body, [outcome])
    outcome._unpack = spec.unpack
    return outcome.result()


def _job_args(queue: str, reply: Request) -> dict[str, Any]:
    return {"queue": queue, "offset": reply.body["offset"], **QueueRef.of_reply(queue, reply.body).args}


def _check_not_lost(queue: str, offset: int, term: Term) -> Steps[None]:
    """Raise an error if the broker has lost the job, which was submitted before `term`, in a restore."""
    from .restores import find_lost, make_error  # imported here because few programs need it

    if (yield from find_lost(queue, term, {offset: 0})):
        raise make_error(queue, offset)


def _handle_timeout(queue: str, offset: int, status: str, job_args: Mapping[str, Any], keep: bool) -> Steps[str]:
    """Cancel and delete an overdue job unless `keep` is set, and return the hint for the timeout error."""
    hint = _WAIT_LONGER
    if status in UNFINISHED:
        with contextlib.suppress(PenstockError):
            hint = yield from explain_delay(queue, offset)
    if keep:
        return hint

    yield from _give_up(job_args)
    cause_prefix = "" if hint == _WAIT_LONGER else f"{hint}; "
    return f"{cause_prefix}the job will not continue: use a longer timeout, or keep=True"


def _give_up(job_args: Mapping[str, Any]) -> Steps[None]:
    """Cancel and delete the job of a caller who has stopped waiting, unless the job is dead by now."""
    try:
        yield Request("job_cancel", job_args)
    except InvalidArgument:  # The job has just finished.
        if (yield Request("job_result", job_args)).body["status"] == JobStatus.DEAD:
            return
    yield OneWayRequest("job_forget", job_args)


def _abandon(connection: BaseConnection, job_args: Mapping[str, Any]) -> list[Request]:
    """Return the requests that do the same as `_give_up`. The connection sends them if the caller was cancelled."""

    def forget(result_request: Request) -> None:
        if result_request.error is None and result_request.body["status"] != JobStatus.DEAD:
            connection.ask(Request("job_forget", job_args))

    # The requests form a chain: cancel the job, then read its status, and then delete it unless it is dead.
    return [
        Request("job_cancel", job_args, then=lambda _: connection.ask(Request("job_result", job_args, then=forget)))
    ]

"""The API route that runs a job and answers with nothing but its result."""

import asyncio
from typing import Annotated, Any, Final

from fastapi import Depends, Request, Response
from starlette.requests import ClientDisconnect

from ...client.jobs.call import TTL_OVER
from ...client.jobs.outcomes import JobOutcome
from ...common.errors import InvalidArgument, JobFailed, PenstockError, Timeout
from ...protocol.headers import HTTP_CALL
from ...protocol.job_status import REFUSED_CALL, JobStatus
from ...protocol.kinds import Integer
from ..access import Caller, caller_of
from ..call_job import CallJob
from ..errors import Malformed
from ..plain import json_text, run_conversion
from .answers import ERRORS, Api
from .bodies import (
    JSON,
    MSGPACK,
    VALUE_BODY,
    accepts,
    check_result_size,
    get_trace_headers,
    make_packed_response,
    read_job,
)
from .jobs import JOB_OPTIONS
from .kinds import WAIT_MAX_MS, QueryOptions, QueueName

api = Api("jobs")

PARAMETERS: Final = {
    **{name: JOB_OPTIONS[name] for name in ("task", "priority", "max_failures")},
    "wait_ms": Integer(1, WAIT_MAX_MS),
}
RESPONSES: Final[dict[int | str, dict[str, Any]]] = {
    200: {"description": "The task's result", "content": VALUE_BODY["requestBody"]["content"]},
    422: {**ERRORS["4XX"], "description": "The arguments were refused, and no job is left"},
    500: {**ERRORS["5XX"], "description": "The job has failed, and is kept"},
    504: {**ERRORS["5XX"], "description": "The result is late, or the broker does not answer"},
}


@api.post("/queues/{name}/call", openapi_extra=VALUE_BODY, responses=RESPONSES)
async def call(
    name: QueueName,
    request: Request,
    client: Caller,
    options: Annotated[dict[str, Any], Depends(QueryOptions(PARAMETERS))],
) -> Response:
    """Run a job, and return only its result, with arrays as lists. The request body holds the job's arguments.

    The job has one attempt unless you set `max_failures`, and `wait_ms` is 30,000 by default. If you disconnect or the
    time is up, a waiting job is cancelled, and a running job finishes, so that its worker keeps its loaded model. The
    result is not kept.

    The broker counts a call with refused arguments as done. During a deploy, a refused call goes to a running pool with
    another version of the task, if that version may accept it.
    """
    wait_s = options.pop("wait", WAIT_MAX_MS / 1000)
    arguments, options = await _read_call(request, name, {"max_failures": 1, **options})
    headers = {**get_trace_headers(request), HTTP_CALL: True}
    caller = caller_of(request)

    with caller.waiting():
        # The ttl keeps the job from starting late even if this server is killed.
        job = CallJob(client.submit(name, arguments, headers=headers, ttl=wait_s, **options))

        def start_discarding() -> asyncio.Task[None]:
            """Cancel the job or delete its result, in a background task that outlives this request."""
            task: asyncio.Task[None] = request.app.state.callers.run_in_background(caller, job.discard())
            return task

        try:
            outcome = await _wait_for_outcome(job, request, wait_s)
        except BaseException:
            start_discarding()
            raise

    if (reason := _find_refusal(outcome)) is not None:
        await asyncio.shield(start_discarding())  # The status 422 promises that the job is gone.
        raise InvalidArgument(reason)
    response = await _build_response(outcome, request)  # If this raises, the job stays so that people can examine it.
    start_discarding()
    return response


async def _read_call(request: Request, queue: str, options: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a call's arguments and options. Raise an error if the request cannot be a call of any task."""
    if "idempotency-key" in request.headers:
        hint = f"post to /v1/queues/{queue}/jobs instead"
        raise Malformed("a call keeps no result, so it cannot have an Idempotency-Key", hint)
    arguments, options = await read_job(request, queue, options)
    if not isinstance(arguments, dict):
        raise InvalidArgument("the arguments are not named", 'send an object, such as {"text": "hello"}')
    return arguments, options


async def _wait_for_outcome(job: CallJob, request: Request, wait_s: float) -> JobOutcome:
    """Return the job's outcome. Raise Timeout if it is late, and ClientDisconnect if the caller leaves."""
    completion = asyncio.create_task(job.wait())
    departure = asyncio.ensure_future(request.receive())  # After the body, only a disconnection can arrive.
    try:
        finished, _ = await asyncio.wait((completion, departure), timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
    finally:
        completion.cancel()
        departure.cancel()

    if completion in finished:
        outcome = completion.result()
        has_expired = outcome.status == JobStatus.EXPIRED and outcome.reason == TTL_OVER  # This counts as late.
        if not has_expired:
            return outcome
    elif departure in finished:
        raise ClientDisconnect
    hint = "check that a pool serves the queue; for long jobs, post to /jobs instead of /call"
    raise Timeout(f"the call has no result after {wait_s:g} s", hint)


def _find_refusal(outcome: JobOutcome) -> str | None:
    """Return why the task has refused the arguments, or None if it has not."""
    data = outcome.data or b""
    is_refused = outcome.status == JobStatus.DONE and data.startswith(REFUSED_CALL)
    return data.removeprefix(REFUSED_CALL).decode(errors="replace") if is_refused else None


async def _build_response(outcome: JobOutcome, request: Request) -> Response:
    """Return the response with a job's result. Raise JobFailed, without the task's error, if there is no result."""
    if not outcome._has_result:
        problem = "failed" if outcome.status == JobStatus.DEAD else "has no result"
        raise JobFailed(f"job {outcome.id} {problem}", f"`penstock job show {outcome.id}` shows why")
    if accepts(request, MSGPACK):
        return await make_packed_response(outcome.data)

    data = outcome.data or b""
    try:
        check_result_size(data)
        text = await run_conversion(len(data), lambda: json_text(outcome.value, as_lists=True))
    except PenstockError as error:  # The task has run, so a status that blames the request would be wrong.
        hint = f"get /v1/jobs/{outcome.id}/result with Accept: {MSGPACK}"
        raise JobFailed(f"the result of job {outcome.id} cannot be sent as JSON: {error.message}", hint) from error
    return Response(f"{text}\n", media_type=JSON)

"""The API route that runs a job and answers with nothing but its result."""

import asyncio
from typing import Annotated, Any, Final

from fastapi import Depends, Request, Response
from starlette.requests import ClientDisconnect

from ...client import AsyncClient, AsyncJob
from ...client.jobs.call import TTL_OVER
from ...client.jobs.outcomes import JobOutcome
from ...common.errors import InvalidArgument, JobFailed, PenstockError, Timeout
from ...protocol.headers import HTTP_CALL
from ...protocol.job_status import REFUSED_CALL, JobStatus
from ...protocol.kinds import Integer
from ..access import Caller, caller_of
from ..call_job import CallJob
from ..conversions import PackedArguments, format_call_result
from .answers import ERRORS, Api
from .bodies import (
    MSGPACK,
    REPLAY_HEADERS,
    VALUE_BODY,
    Once,
    accepts,
    check_result_size,
    get_trace_headers,
    make_json_response,
    make_packed_response,
    read_job,
)
from .jobs import JOB_OPTIONS
from .kinds import WAIT_MAX_MS, QueryOptions, QueueName
from .messages import commit_items

api = Api("jobs")

PARAMETERS: Final = {
    **{name: JOB_OPTIONS[name] for name in ("task", "priority", "max_failures")},
    "wait_ms": Integer(1, WAIT_MAX_MS),
}
LATE_HINT: Final = "check that a pool serves the queue; for long jobs, post to /jobs instead of /call"
REPEAT_HINT: Final = "the job goes on, so repeat the request with the same Idempotency-Key to get its result"
RESPONSES: Final[dict[int | str, dict[str, Any]]] = {
    200: {"description": "The task's result", "content": VALUE_BODY["requestBody"]["content"]},
    422: {
        **ERRORS["4XX"],
        "description": "The arguments or the Idempotency-Key were refused",
    },
    500: {**ERRORS["5XX"], "description": "The job has failed, and is kept"},
    504: {**ERRORS["5XX"], "description": "The result is late, or the broker does not answer"},
}


@api.post("/queues/{name}/call", openapi_extra=VALUE_BODY, responses=RESPONSES)
async def call(
    name: QueueName,
    request: Request,
    client: Caller,
    once: Once,
    options: Annotated[dict[str, Any], Depends(QueryOptions(PARAMETERS))],
) -> Response:
    """Run a job, and return only its result, with arrays as lists. The request body holds the job's arguments.

    The job has one attempt unless you set `max_failures`, and `wait_ms` is 30,000 by default. If you disconnect or the
    time is up, a waiting job is cancelled, and a running job finishes, so that its worker keeps its loaded model. The
    result is not kept. The job stays in the broker only with status 500, or if it fails after status 504.

    With an `Idempotency-Key`, the job is neither cancelled nor deleted. A repeated request waits for the same job, at
    any server and with any `wait_ms`. It gets the result for as long as the queue keeps it, and then status 500.

    The broker counts a call with refused arguments as done. During a deploy, a refused call goes to a running pool with
    another version of the task, if that version may accept it.
    """
    wait_s = options.pop("wait", WAIT_MAX_MS / 1000)
    arguments, options = await _read_call(request, name, {"max_failures": 1, **options})
    if once is not None:
        return await _call_once(client, request, name, arguments, once, options, wait_s)
    caller = caller_of(request)

    with caller.waiting():
        # The ttl keeps the job from starting late even if this server is killed.
        job = CallJob(_submit(client, request, name, arguments, {**options, "ttl": wait_s}))

        def start_discarding() -> asyncio.Task[None]:
            """Cancel the job or delete its result, in a background task that outlives this request."""
            task: asyncio.Task[None] = request.app.state.callers.run_in_background(caller, job.discard())
            return task

        try:
            outcome = await _wait_for_outcome(job, request, wait_s, LATE_HINT)
        except BaseException:
            start_discarding()
            raise

    if (reason := _find_refusal(outcome)) is not None:
        await asyncio.shield(start_discarding())  # Without a key, 422 promises that the job is gone.
        raise InvalidArgument(reason)
    response = await _build_response(outcome, request)  # If this raises, the job stays so that people can examine it.
    start_discarding()
    return response


async def _read_call(request: Request, queue: str, options: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
    """Return a call's arguments and options. Raise an error if the request cannot be a call of any task."""
    arguments, options = await read_job(request, queue, options)
    is_named = arguments.is_named if isinstance(arguments, PackedArguments) else isinstance(arguments, dict)
    if not is_named:
        raise InvalidArgument("the arguments are not named", 'send an object, such as {"text": "hello"}')
    return arguments, options


async def _submit(
    client: AsyncClient, request: Request, queue: str, arguments: Any, options: dict[str, Any]
) -> AsyncJob:
    """Submit the job of a call that has no Idempotency-Key."""
    if isinstance(arguments, PackedArguments):
        transaction = await commit_items(client, request, queue, [arguments], None, {HTTP_CALL: True}, **options)
        return client.job(transaction.sent[0])
    return await client.submit(queue, arguments, headers={**get_trace_headers(request), HTTP_CALL: True}, **options)


async def _call_once(
    client: AsyncClient, request: Request, queue: str, arguments: Any, once: str, options: dict[str, Any], wait_s: float
) -> Response:
    """Answer a call that has an Idempotency-Key. Its job stays in the broker, where any server finds it again."""
    is_repeated = False

    async def submit() -> AsyncJob:
        nonlocal is_repeated
        # The job has no ttl, because it must outlive this request, and a repetition may have another `wait_ms`.
        transaction = await commit_items(client, request, queue, [arguments], once, {HTTP_CALL: True}, **options)
        is_repeated = transaction.repeated
        return client.job(transaction.sent[0])

    with caller_of(request).waiting():
        outcome = await _wait_for_outcome(CallJob(submit()), request, wait_s, REPEAT_HINT)

    if (reason := _find_refusal(outcome)) is not None:
        raise InvalidArgument(reason)
    response = await _build_response(outcome, request)
    response.headers.update(REPLAY_HEADERS if is_repeated else {})
    return response


async def _wait_for_outcome(job: CallJob, request: Request, wait_s: float, hint: str) -> JobOutcome:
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
        return await make_json_response(len(data), format_call_result, outcome)
    except PenstockError as error:  # The task has run, so a status that blames the request would be wrong.
        hint = f"get /v1/jobs/{outcome.id}/result with Accept: {MSGPACK}"
        raise JobFailed(f"the result of job {outcome.id} cannot be sent as JSON: {error.message}", hint) from error

"""The console page of one job."""

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from starlette.datastructures import FormData

from ....client.jobs.explaining import describe_with_cause
from ....client.jobs.result_cells import flatten_result
from ....client.jobs.written import mark_as_text
from ....client.types.job_details import JobDetails, mask_environment
from ....common.errors import InvalidArgument, NotFound, PenstockError, PermissionDenied
from ....common.suggestions import adapt_suggested_commands
from ....common.units import age_text
from ....protocol.digits import parse_exactly, restore_digits
from ....protocol.headers import DIGITS, FUNCTION
from ....protocol.job_status import UNFINISHED, JobStatus, step_word
from ....protocol.named_classes import keep_unknown_classes
from ..bodies import BYTES_MAX, json_text, value_text
from ..copies import commands_for, copy_of, mark_origin, to_client_options
from ..page import Done, action, page
from ..view import View
from .messages import leave_if_message


class Step(NamedTuple):
    """An entry in a job's history. `after` is the time since the previous entry, and `text` says who did it and why."""

    at_ms: int
    what: str
    after: str
    attempt: int | None
    text: str


@page("/jobs/{queue}/{offset:int}", "job.html")
async def job(view: View, queue: str, offset: int) -> dict[str, Any]:
    """Return the template values for a job's page: its arguments, history and result, and why it is waiting."""
    handle = view.client.job(f"{queue}/{offset}")
    details = await view.client._run(describe_with_cause(queue, offset))
    await leave_if_message(view, queue, offset, details)
    is_finished = details.status not in UNFINISHED
    # `fetch_once` keeps its answer while the page is open, so refreshes do not ask the broker again.
    result = (
        await view.fetch_once("result", lambda: _format_result(handle, details))
        if details.status == JobStatus.DONE
        else ""
    )
    is_waiting = not is_finished and details.status != JobStatus.RUNNING

    # A job that calls a pickled function shows the text of the call instead of its arguments.
    is_pickled = details.call and not str(details.task).startswith(FUNCTION)
    # Hide the values of a command's environment variables. Arguments in which something was hidden cannot be edited.
    masked_arguments = mask_environment(details.task, details.arguments)
    editable_json = (
        None
        if masked_arguments is not details.arguments and masked_arguments != details.arguments
        else json_text(masked_arguments)
    )
    return {
        "it": details,
        "queue": queue,
        # The template turns job ids into links only if they belong to these queues.
        "queues": {queue, *(parent.rpartition("/")[0] for parent in details.parents)},
        "is_over": is_finished,
        "steps": [*_list_steps(details)],
        "arguments": details.call if is_pickled else "" if masked_arguments is None else value_text(masked_arguments),
        "debug": adapt_suggested_commands(f"penstock job debug {details.id}"),
        # The commands that submit a copy of the job are offered only if its arguments can be edited.
        "copy": await view.fetch_once("copy", lambda: _describe_copy(view, queue, details))
        if editable_json and masked_arguments is not None
        else None,
        "result": result,
        # For a cancelled job, this is the first error in its pipeline, which may have cancelled it.
        "first": await view.fetch_once("first", lambda: _find_first_error(handle))
        if details.status == JobStatus.CANCELLED
        else None,
        "reasons": [reason.text for reason in await handle.explain()] if is_waiting else [],
        "trace_url": view.settings.trace_url.replace("{trace}", details.trace_id or ""),
    }


async def _format_result(handle: Any, details: JobDetails) -> str:
    """Return the job's result as text, or a message if the result is too large or is gone."""
    try:
        await handle.wait(0)  # The job has finished, so this only fetches its outcome.
        size = len(handle.outcome.data or b"")
        if size > BYTES_MAX:
            return adapt_suggested_commands(f"{size:,} bytes: penstock job result {handle.id} prints them")
        result = handle.outcome.result()
        # These are the items of a pickled result that can be read without unpickling. `...` means any other object.
        # If any item is readable, show one line for each. Otherwise show the result as JSON.
        parts = flatten_result(details, result)
        if any(value is not ... for value in parts.values()):
            return "\n".join(f"{key}: {'(an object)' if value is ... else repr(value)}" for key, value in parts.items())
        return value_text(result)
    except PenstockError as error:  # The result was dropped a moment ago.
        return str(error)


async def _find_first_error(handle: Any) -> dict[str, Any] | None:
    """Return the first error of the pipeline, if that has cancelled the job."""
    await handle.wait(0)
    if (first_error := handle.outcome._first) is None:
        return None
    cause = (handle.outcome.error.__cause__ or handle.outcome.error) if first_error[0].status else None
    return {"job": first_error[0], "message": cause and cause.message, "traceback": getattr(cause, "traceback", "")}


def _list_steps(details: JobDetails) -> Iterator[Step]:
    previous_ms = 0
    for step in details.history:
        texts = [step.by and f"by {step.by}", step.reason]
        after = age_text((step.at_ms - previous_ms) / 1000) if previous_ms else ""
        yield Step(step.at_ms, step_word(step.what, step.attempt), after, step.attempt, ": ".join(filter(None, texts)))
        previous_ms = step.at_ms


async def _describe_copy(view: View, queue: str, details: JobDetails) -> dict[str, Any]:
    """Return what the page offers for copying a job, or the reason why the job cannot be copied."""
    try:
        options, unknown = await copy_of(view.client, details.id)
        with keep_unknown_classes():
            arguments = _with_digits(await view.client.job(details.id).describe(), options)
    except (InvalidArgument, NotFound, PermissionDenied) as error:
        return {"refusal": error.message}
    if (editable := json_text(arguments)) is None:
        return {"refusal": "its arguments have classes that JSON cannot represent"}
    return {"editable": editable, "commands": commands_for(queue, arguments, options), "unknown": unknown}


def _with_digits(details: JobDetails, options: Mapping[str, Any]) -> Any:
    """Return a job's arguments with their numbers as they were written. `options` come from `copy_of`."""
    return restore_digits(details.arguments, options.get("headers", {}).get(DIGITS))


@action("/jobs/{queue}/{offset:int}/cancel")
async def cancel(view: View, form: FormData, queue: str, offset: int) -> Done:
    await view.client.job(f"{queue}/{offset}").cancel()
    return Done(f"{queue}/{offset} was cancelled.")


@action("/jobs/{queue}/{offset:int}/retry")
async def retry(view: View, form: FormData, queue: str, offset: int) -> Done:
    """Submit a dead or cancelled job again. The form fields `fresh` and `keep_steps` are those of `Job.retry`."""
    job = view.client.job(f"{queue}/{offset}")
    fresh = bool(form.get("fresh"))
    keep_steps = bool(form.get("keep_steps"))
    details = await job.describe()
    # A cancelled job is retried through a job array, whose `retry` can select jobs by status.
    if details.status == JobStatus.CANCELLED and not details.retried_as:
        (new_job,) = await view.client.job_array(job.id).retry(
            fresh=fresh, keep_steps=keep_steps, status=JobStatus.CANCELLED
        )
    else:
        new_job = await job.retry(fresh=fresh, keep_steps=keep_steps)

    hint = (
        f" To revive {details.dependents[0]}, retry it or the last job of its pipeline." if details.dependents else ""
    )
    return Done(f"{queue}/{offset} was submitted again as {new_job.id}.{hint}", f"/jobs/{new_job.id}")


@action("/jobs/{queue}/submit")
async def submit(view: View, form: FormData, queue: str) -> Done:
    """Submit a job. If the form names a job in `like`, the new job gets that job's options."""
    arguments = read_arguments(form)
    if "like" in form:
        options, _ = await copy_of(view.client, str(form["like"]))
        original = _with_digits(await view.client.job(str(form["like"])).describe(), options)
        options = mark_origin(queue, arguments, json_text(arguments) != json_text(original), options)
    else:
        options = mark_as_text(queue, arguments, {"task": str(form.get("task", "")).strip() or None})
    job = await view.client.submit(queue, arguments, **to_client_options(options))
    return Done(f"{job.id} was submitted.", then=f"/jobs/{job.id}")


def read_arguments(form: FormData) -> Any:
    """Parse a job's arguments like `json_argument`, but keep the digits of their numbers for a `Decimal`."""
    return json_argument(form, "arguments", parse_exactly)


def json_argument(form: FormData, field: str, loads: Callable[[str], Any] = json.loads) -> Any:
    """Parse a form field as JSON, or return None if it is empty. Raise InvalidArgument if it is not valid JSON."""
    text = str(form.get(field, "")).strip()
    try:
        return loads(text) if text else None
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"this is not valid JSON: {error}", 'write it as {"days": 1}') from error

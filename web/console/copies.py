"""Recovers the options of a stored job, and writes the commands that submit a copy of the job."""

import shlex
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlencode

from ...client.async_client import AsyncClient
from ...client.connection import operations
from ...client.connection.queue_ref import QueueRef
from ...client.jobs.spec import JobSpec
from ...client.jobs.written import mark_as_text
from ...client.types.headers import TRACE, TRACE_STATE
from ...client.types.job_ids import array_id
from ...common.errors import InvalidArgument, NotFound
from ...protocol import wire
from ...protocol.digits import dump_exactly
from ...protocol.headers import (
    AFTER,
    CHECKED,
    DIGITS,
    FROM,
    FROM_PARENTS,
    FROM_TEXT,
    KEY,
    NEEDS,
    OLD_CHECKED,
    RECORDED,
    RESERVED,
    REUSE,
    STUDY,
    TASK,
    TIME_LIMIT,
)
from ...protocol.incarnations import INCARNATIONS
from ...protocol.job_needs import NEED_OPTIONS

# These headers describe one submission and its arguments, so they would be wrong on a copy.
UNCOPIED_HEADERS: Final = frozenset((CHECKED, OLD_CHECKED, RECORDED, REUSE, STUDY, TRACE, TRACE_STATE))


def options_of(headers: Mapping[str, Any], properties: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that give a job these headers and properties, with the names and units of the HTTP API."""
    options = {"task": headers.get(TASK), "key": headers.get(KEY), "time_limit_ms": headers.get(TIME_LIMIT)}
    options |= {name: need for name, need in zip(NEED_OPTIONS, headers.get(NEEDS, ()), strict=False) if need}
    options["after"] = [array_id(queue, [(first, count)]) for queue, first, count in headers.get(AFTER, ())] or None
    options["headers"] = {name: value for name, value in headers.items() if not name.startswith(RESERVED)} or None
    # A job that replaces a running job has `on_failure` without having parents.
    copied_properties = {key: value for key, value in properties.items() if key != "on_failure" or options["after"]}
    return {name: value for name, value in options.items() if value is not None} | copied_properties


def mark_origin(queue: str, arguments: Any, is_edited: bool, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a stored job for its copy. Edited arguments are text, and others keep their origin."""
    headers = options.get("headers") or {}
    if is_edited:
        return mark_as_text(queue, arguments, {**options, "headers": _without(headers, DIGITS) or None})
    # The header's value None keeps a job of another language or release without an origin.
    return {**options, "task": JobSpec(queue, options.get("task"), {}, {FROM: headers.get(FROM)})}


def _without(headers: Mapping[str, Any], *names: str) -> dict[str, Any]:
    return {name: value for name, value in headers.items() if name not in names}


def to_client_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options as the client and the command line take them, with durations such as "1500ms"."""
    return {
        name.removesuffix("_ms"): f"{value}ms" if name.endswith("_ms") else value for name, value in options.items()
    }


async def copy_of(client: AsyncClient, id: str) -> tuple[dict[str, Any], list[str]]:
    """Return the options for a copy of a job, and the names of the options that could not be recovered.

    A job that an earlier release has stored may lack `on_failure`. The copy waits for the latest retries of the job's
    parents. Raises NotFound if the options or parents are gone, and InvalidArgument if the job's arguments are results
    of its parents.
    """
    job = client.job(id)
    reply = await client._run(operations.fetch_job_message(job.queue, job.offset))
    if not reply.data:
        raise NotFound(f"the options of job {id} are no longer kept")

    info = reply.body
    # The payload is (bodies, headers of each message or None), and it holds only this job.
    headers_of_messages = wire.unpack_payload(reply.data)[1] or [None]
    headers = headers_of_messages[0] or {}
    if FROM_PARENTS in headers:
        raise InvalidArgument("its arguments are the results of other jobs")

    copied_headers = {name: value for name, value in headers.items() if name not in UNCOPIED_HEADERS}
    options = options_of(copied_headers, info["properties"])
    unrecovered_options = []
    if "after" in options:
        # Raise NotFound if a parent's queue was deleted. Its incarnation tells it from a new queue with the same name.
        for queue in {queue for queue, _, _ in headers[AFTER]}:
            await client._run(QueueRef.of_parent(queue, info.get(INCARNATIONS)).ask())
        # Replace each range of parents with their latest retries.
        options["after"] = [(await client.job_array(parents).latest()).id for parents in options["after"]]
        unrecovered_options = [] if "on_failure" in options else ["on_failure"]
    return options, unrecovered_options


def commands_for(queue: str, arguments: Any, options: Mapping[str, Any]) -> dict[str, str | None]:
    """Return the commands that submit a job from the shell, with curl and from Python.

    A command is None if it cannot express all the options. The curl command expects the API's URL in `$U`, and the
    Authorization header in the file `key`.
    """
    arguments_json = dump_exactly(arguments, ensure_ascii=False)
    stored_headers = options.get("headers", {})
    # The shell and curl say themselves that the arguments are text. Python needs the headers for that.
    headers = _without(stored_headers, FROM, DIGITS)
    python_headers = stored_headers if stored_headers.get(FROM) == FROM_TEXT else headers
    options = _without(options, "headers")
    client_options = to_client_options(options)

    # Build the shell command. A list repeats its flag, and each header becomes `--header KEY=VALUE`.
    argv = ["penstock", "job", "submit", queue, arguments_json]
    flags = client_options | {"header": [f"{key}={header_value}" for key, header_value in headers.items()]}
    for name, value in flags.items():
        for item in value if isinstance(value, list) else [value]:
            argv += [f"--{name.replace('_', '-')}", "none" if item is None else str(item)]
    # `--header` can express only string values, and only keys without "=".
    headers_fit_flags = all(isinstance(header_value, str) and "=" not in key for key, header_value in headers.items())

    # With curl, the options go into the URL's query, which can express neither headers nor None.
    url = f"$U/queues/{queue}/jobs?{urlencode(options, doseq=True, safe='/,')}".removesuffix("?")
    python_options = client_options | ({"headers": python_headers} if python_headers else {})
    keywords = "".join(f", {name}={value!r}" for name, value in python_options.items())
    return {
        "Shell": shlex.join(argv)
        if headers_fit_flags and "".join(argv[5:]).isprintable()
        else None,  # The flags start at 5.
        "curl": None
        if headers or None in options.values()
        else f'curl -H @key "{url}" --json {shlex.quote(arguments_json)}',
        "Python": f"client.submit({queue!r}, {arguments!r}{keywords})",
    }

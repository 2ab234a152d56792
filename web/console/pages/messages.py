"""The console page of one message, the download of its body, and the action that sends a message."""

import json
from typing import Any, Final, NamedTuple, NoReturn

from fastapi import Request, Response
from starlette.datastructures import FormData

from ....client.connection.operations import fetch_job_message
from ....client.jobs.explaining import describe_with_cause
from ....client.large.stubs import read_inline
from ....client.messages.dead_letters import DeadLetter, read_letters
from ....client.types.job_details import JobDetails
from ....common.errors import InvalidArgument, NotFound
from ....protocol.access import DEAD_SUFFIX
from ....protocol.headers import KEY, client_header, select_user_headers
from ....protocol.job_status import IN_HAND, UNFINISHED, JobStatus
from ....protocol.queue_options import QUEUE, TOPIC
from ....protocol.wire import unpack_payload
from ..bodies import is_plain_message, preview, text_of
from ..page import Done, Moved, action, page, router, view_of
from ..templates import TEXT_MAX
from ..view import View

JSON_HEADERS: Final = {"content-type": "application/json"}


class Stored(NamedTuple):
    """A message as the broker stores it. `headers` include Penstock's own, and `letter` is set for a dead letter."""

    body: bytes
    headers: dict[str, Any]
    at_ms: int
    letter: DeadLetter | None = None


@page("/topics/{name}/messages/{offset:int}", "message.html")
async def message_of_topic(view: View, name: str, offset: int) -> dict[str, Any]:
    await view.describe_as(name, TOPIC)
    stored = await view.fetch_once("message", lambda: _fetch_event(view, name, offset))
    return _describe(TOPIC, name, offset, stored)


@page("/queues/{name}/messages/{offset:int}", "message.html")
async def message_of_queue(view: View, name: str, offset: int) -> dict[str, Any]:
    """Return the template values for a message of a queue, with its status and why it waits or has failed."""
    await view.describe_as(name, QUEUE)
    details = await view.client._run(describe_with_cause(name, offset))
    stored = await view.fetch_once("message", lambda: _fetch_queued(view, name, offset))
    values = _describe(QUEUE, name, offset, stored)

    is_unfinished = details.status in UNFINISHED
    if _holds_letters(view, name):
        return values | {"is_letter": True, "is_unfinished": is_unfinished}
    is_waiting = is_unfinished and details.status not in IN_HAND
    reasons = await view.client.job(details.id).explain() if is_waiting else []
    return values | {"job": details, "is_unfinished": is_unfinished, "reasons": [reason.text for reason in reasons]}


def _holds_letters(view: View, queue: str) -> bool:
    """Return whether this is a dead-letter queue, and the broker can tell the user where its messages have failed."""
    return (
        queue.endswith(DEAD_SUFFIX) and view.may("dead_letters", queue) and view.client._connection.lists_dead_letters
    )


def _describe(kind: str, name: str, offset: int, stored: Stored | None) -> dict[str, Any]:
    """Return the template values that all kinds of messages have. `text` is None unless the whole body can be shown."""
    values = {"kind": kind, "name": name, "offset": offset, "stored": stored, "job": None, "is_letter": False}
    if stored is None:
        return values

    is_plain = kind == TOPIC or is_plain_message(stored.body, stored.headers)
    text = text_of(stored.body) if is_plain and len(stored.body) <= 4 * TEXT_MAX else None
    return values | {
        "is_plain": is_plain,
        "text": text if text is not None and len(text) <= TEXT_MAX else None,
        "preview": preview(stored.body, stored.headers, 2_000),
        "key": client_header(stored.headers, KEY),
        "headers": select_user_headers(stored.headers),
    }


async def _fetch_event(view: View, topic: str, offset: int) -> Stored:
    async for message in view.client.replay(topic, offset, offset + 1):
        return Stored(message.body, message.all_headers, round(message.timestamp * 1000))
    raise NotFound(f"the topic {topic} has no message {offset}", "it is past the retention, or has not been sent yet")


async def _fetch_queued(view: View, queue: str, offset: int) -> Stored | None:
    """Return a message of a queue, or None if its body is no longer kept."""
    if _holds_letters(view, queue):
        reader = view.client._new_closed_consumer(queue, "")
        for message in await view.client._run(
            read_letters(reader, None, None, offset - 1 if offset else None, 1, None)
        ):
            if message.offset == offset:
                at_ms = round(message.timestamp * 1000)
                return Stored(message.body, message.all_headers, at_ms, DeadLetter.from_message(message))
        return None

    reply = await view.client._run(fetch_job_message(queue, offset))
    if not reply.data:
        return None
    (body,), headers = unpack_payload(reply.data)
    body = await view.client._run(read_inline(queue, offset, body))
    return Stored(body, dict(headers[0] or {}) if headers else {}, reply.body["submitted_ms"])


async def leave_if_message(view: View, queue: str, offset: int, details: JobDetails) -> None:
    """Raise Moved if a job's page was requested for a dead letter, or for a message that is not a job."""
    if _holds_letters(view, queue) or await view.fetch_once("plain", lambda: _is_plain(view, queue, offset, details)):
        raise Moved(f"/queues/{queue}/messages/{offset}")


async def _is_plain(view: View, queue: str, offset: int, details: JobDetails) -> bool:
    if details.task or details.runs or details.lines or details.parents:
        return False
    if details.status == JobStatus.DONE:
        job = view.client.job(details.id)
        await job.wait(0)
        if job.outcome is not None and job.outcome.data:  # Only the page of a job shows a result.
            return False

    reply = await view.client._run(fetch_job_message(queue, offset))
    if not reply.data:
        return False
    (body,), headers = unpack_payload(reply.data)
    return is_plain_message(body, (headers[0] or {}) if headers else {})


async def download(request: Request) -> Response:
    """Respond with the bytes of a message's body, as a file that the browser saves and never displays."""
    view = await view_of(request)
    name = request.path_params["name"]
    offset = request.path_params["offset"]
    is_topic = (await view.client.describe(name)).kind == TOPIC
    stored = await (_fetch_event if is_topic else _fetch_queued)(view, name, offset)
    if stored is None:
        raise NotFound(f"the body of {name}/{offset} is no longer kept", "the message has finished")
    # The broker has accepted the name, so it has no characters that are special in a header.
    headers = {"Content-Disposition": f'attachment; filename="{name}-{offset}.bin"'}
    return Response(stored.body, headers=headers, media_type="application/octet-stream")


router.add_route("/queues/{name}/messages/{offset:int}/body", download, methods=["GET"])
router.add_route("/topics/{name}/messages/{offset:int}/body", download, methods=["GET"])


@action("/queues/{name}/send")
@action("/topics/{name}/send")
async def send(view: View, form: FormData, name: str) -> Done:
    """Send the form's `body` as it was typed. With the `format` "json", check it and give it that content type."""
    text = str(form.get("body", "")).replace("\r\n", "\n")  # Browsers send each line break of a form as CR LF.
    is_json = form.get("format") == "json"
    if is_json:
        _check_json(text)

    kind = (await view.client.describe(name)).kind
    key = str(form.get("key", "")) or None
    async with view.client.transaction() as transaction:
        transaction.send(name, text.encode(), key=key, headers=JSON_HEADERS if is_json else None)

    (id,) = transaction.sent
    may_read = view.may("read" if kind == TOPIC else "job_info", name)
    return Done(f"{id} was sent.", f"/{kind}s/{name}/messages/{id.rpartition('/')[2]}" if may_read else "")


def _check_json(text: str) -> None:
    try:
        json.loads(text, parse_int=str, parse_constant=_refuse_constant)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"this is not valid JSON: {error}", 'write it as {"id": 7}, or send it as text') from None


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"JSON has no {name}")

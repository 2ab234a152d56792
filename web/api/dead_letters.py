"""The API routes that list the dead letters of queues and of consumer groups."""

from base64 import b64encode
from dataclasses import dataclass
from typing import Annotated, Any

from fastapi import Response

from ...client.async_client import AsyncClient
from ...client.messages.dead_letters import DeadLetter
from ...protocol.kinds import Text
from ...protocol.limits import ANSWER_BYTES
from ...protocol.queue_options import QUEUE
from ..access import Caller
from ..conversions import format_json
from .answers import Api, Page
from .bodies import make_json_response
from .kinds import Limit, Name, Offset, QueueName, Validated
from .queues import describe_as

api = Api("messages")

Cause = Annotated[str | None, Validated(Text())]


@dataclass(frozen=True)
class Letter:
    """A dead letter. The body is in `text` if it is valid UTF-8, and otherwise in `base64`.

    `offset` is the message's offset in the queue or topic in which it failed. Similar errors have the same `cause`.
    `died_at` is a Unix timestamp in seconds.
    """

    offset: int | None
    error: str
    cause: str
    failures: int
    died_at: float
    key: str | None
    headers: dict[str, Any]
    text: str | None
    base64: str | None

    @classmethod
    def of(cls, letter: DeadLetter) -> Letter:
        text = data = None
        try:
            text = letter.body.decode()
        except UnicodeDecodeError:
            data = b64encode(letter.body).decode()
        return cls(
            letter.offset, letter.error, letter.cause, letter.failures, letter.died_at, letter.key, letter.headers,
            text, data,
        )  # fmt: skip


@api.get("/queues/{name}/dead-letters", response_model=Page[Letter])
async def list_dead_letters(
    name: QueueName, client: Caller, limit: Limit = 100, after: Offset | None = None, cause: Cause = None
) -> Response:
    """List a queue's dead letters with their bodies and errors, oldest first. `cause` filters them by cause."""
    await describe_as(client, name, QUEUE)
    return await _respond(client, name, None, cause, after, limit)


@api.get("/topics/{name}/groups/{group}/dead-letters", response_model=Page[Letter])
async def list_dead_letters_of_group(
    name: QueueName, group: Name, client: Caller, limit: Limit = 100, after: Offset | None = None, cause: Cause = None
) -> Response:
    """List a group's dead letters with their bodies and errors, oldest first. `cause` filters them by cause."""
    return await _respond(client, name, group, cause, after, limit)


@api.get("/queues/{name}/dead-letters/causes")
async def count_dead_letters(name: QueueName, client: Caller) -> dict[str, int]:
    """Count a queue's dead letters by cause, most frequent first."""
    await describe_as(client, name, QUEUE)
    return await client.count_dead_letters(name)


@api.get("/topics/{name}/groups/{group}/dead-letters/causes")
async def count_dead_letters_of_group(name: QueueName, group: Name, client: Caller) -> dict[str, int]:
    """Count a group's dead letters by cause, most frequent first."""
    return await client.count_dead_letters(name, group)


async def _respond(
    client: AsyncClient, name: str, group: str | None, cause: str | None, after: int | None, limit: int
) -> Response:
    letters = await client.dead_letters(name, group, cause=cause, after=after, limit=limit, max_bytes=ANSWER_BYTES)
    size = sum(len(letter.body) for letter in letters)
    may_have_more = len(letters) == limit or size >= ANSWER_BYTES
    return await make_json_response(size, _format_page, letters, str(letters[-1].position) if may_have_more else None)


def _format_page(letters: list[DeadLetter], next: str | None) -> bytes:
    return format_json(Page([Letter.of(letter) for letter in letters], next))

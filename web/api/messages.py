"""The API routes that publish, read, lease and settle the messages of queues and topics."""

import asyncio
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final

from fastapi import Depends, Query, Request, Response

from ...client.async_client import AsyncClient
from ...client.messages.message import BaseMessage
from ...client.messages.shared_leases import LeasedMessage, SettlementPlan
from ...client.tables.transaction import BaseTransaction
from ...common.errors import InvalidArgument, NotFound, TooLarge
from ...protocol.headers import KEY, SET_BY_CLIENTS
from ...protocol.kinds import FLAG, MAP, ListOf, Text
from ...protocol.limits import ANSWER_BYTES, LEASES_MAX, REASON_MAX
from ...protocol.message_options import PROPERTIES
from ...protocol.operations import OPERATIONS
from ...protocol.queue_options import QUEUE, TOPIC
from ..access import Caller
from ..conversions import PackedArguments, format_json
from ..errors import Problem
from .answers import Answer, Api, Page
from .bodies import (
    BYTES,
    LINES,
    MSGPACK,
    REPLAY_HEADERS,
    Once,
    Received,
    accepts,
    get_trace_headers,
    make_json_response,
    read_messages,
)
from .kinds import Fields, Limit, Name, Offset, QueryOptions, QueueName, Validated, Wait, for_client
from .queues import describe_as

api = Api("messages")

OPTIONS: Final = {
    **{prop.name: prop.item_kind for prop in PROPERTIES.values() if prop.name not in ("ids", "after")},
    "id": PROPERTIES["id"].item_kind,
    "after": Text(),  # A job id or range, such as "forecast/17" or "forecast/0-499".
    "key": SET_BY_CLIENTS[KEY],
}
Options = Annotated[dict[str, Any], Depends(QueryOptions(OPTIONS))]
LeaseMs = Annotated[int, Validated(OPERATIONS["pull"].kinds["lease_ms"], True)]
Flag = Annotated[bool, Validated(FLAG, True)]
Tasks = Annotated[list[str] | None, Query()]
TOKENS: Final = ListOf(Text(), LEASES_MAX, 0)
YIELD_EVERY: Final = 1_000  # When publishing, yield to the event loop after this many messages.
# The response headers that carry a message's id, lease token and attempt when its raw body is the response.
MESSAGE_HEADERS: Final = ("Penstock-Id", "Penstock-Lease-Token", "Penstock-Attempt")
MEDIA_TYPE: Final = re.compile(r"[\w.+-]+/[\w.+-]+(; ?[\w-]+=[\w.-]+)*", re.ASCII)
_MESSAGES_CONTENT: Final = {
    kind: {"schema": {"type": "string", "format": "binary"}} for kind in (BYTES, "*/*", LINES, MSGPACK)
}


# -- publishing --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Sent:
    """The ids of the messages or jobs, in order."""

    ids: list[str]


async def send(
    client: AsyncClient,
    request: Request,
    queue: str,
    items: list[Any],
    once: str | None,
    headers: dict[str, Any] | None = None,
    **options: Any,
) -> Response:
    """Publish `items` atomically, and return the response with their ids.

    The status is 201, or 200 if a request with the same `once` id (from the Idempotency-Key) has already published
    them.
    """
    transaction = await commit_items(client, request, queue, items, once, headers, **options)
    return (
        Answer(Sent(transaction.sent), 200, REPLAY_HEADERS)
        if transaction.repeated
        else Answer(Sent(transaction.sent), 201)
    )


async def commit_items(
    client: AsyncClient,
    request: Request,
    queue: str,
    items: list[Any],
    once: str | None,
    headers: dict[str, Any] | None = None,
    **options: Any,
) -> BaseTransaction:
    """Publish `items` in one transaction, and return the committed transaction.

    Bytes are sent as messages, and other values as the arguments of jobs. `once` is the id from the Idempotency-Key.
    Raise InvalidArgument if a request with other contents has used that id, and NotFound if the queue was deleted
    since then.
    """
    # Do not attach tracing headers to idempotent requests. A retry has a different trace but must produce the same
    # message.
    trace = get_trace_headers(request) if once is None else {}
    options["headers"] = {**(headers or {}), **trace} or None
    async with client.transaction(once) as transaction:
        for number, item in enumerate(items, 1):
            if type(item) is PackedArguments:
                transaction.send(queue, {}, **options)  # This validates the options, and builds the job's headers.
                transaction._batches[-1].bodies[-1] = item.data
            else:
                transaction.send(queue, item, **options)
            if number % YIELD_EVERY == 0:
                await asyncio.sleep(0)  # Let other requests run.
    if transaction.differs:
        raise InvalidArgument("this Idempotency-Key was used for another request", "give each request its own key")
    if transaction._is_stale:  # The ids may belong to other messages by now.
        raise NotFound(f"this Idempotency-Key was used before the queue {queue} was deleted", "use another key")
    return transaction


PUBLISH_ROUTE_OPTIONS: Final[dict[str, Any]] = {
    "response_model": Sent,
    "responses": {201: {"model": Sent}},
    "openapi_extra": {"requestBody": {"content": _MESSAGES_CONTENT}},
}


@api.post("/queues/{name}/messages", **PUBLISH_ROUTE_OPTIONS)
async def publish(name: QueueName, request: Request, client: Caller, once: Once, options: Options) -> Response:
    """Publish messages to a queue.

    By default, the raw request body is one message. To publish several, send one per line with `Content-Type:
    application/x-ndjson`, or a list of bin values with `application/msgpack`. The queue accepts all of the messages or
    none.
    """
    bodies, headers = await read_messages(request)
    return await send(client, request, name, bodies, once, headers, **options)


@api.post("/topics/{name}/messages", **PUBLISH_ROUTE_OPTIONS)
async def publish_to_topic(
    name: QueueName,
    request: Request,
    client: Caller,
    once: Once,
    key: Annotated[str | None, Validated(SET_BY_CLIENTS[KEY])] = None,
) -> Response:
    """Publish messages to a topic. The request body has the same formats as for a queue."""
    bodies, headers = await read_messages(request)
    return await send(client, request, name, bodies, once, headers, key=key)


# -- looking -----------------------------------------------------------------------------------------------------------


async def _respond_with_page(messages: Sequence[BaseMessage], jobs: bool, next: str | None = None) -> Response:
    size = sum(len(message.body) for message in messages)
    return await make_json_response(size, _format_page, [Received.of(message, jobs) for message in messages], next)


def _format_page(messages: list[Received], next: str | None) -> bytes:
    return format_json(Page([message.unpack_arguments() for message in messages], next))


@api.get("/queues/{name}/messages", response_model=Page[Received])
async def peek(name: QueueName, client: Caller, limit: Limit = 10, jobs: Flag = False) -> Response:
    """Return the next messages of a queue without leasing or removing them."""
    await describe_as(client, name, QUEUE)
    return await _respond_with_page(await client.peek(name, limit, max_bytes=ANSWER_BYTES), jobs)


@api.get("/topics/{name}/messages", response_model=Page[Received])
async def read(
    name: QueueName, client: Caller, wait: Wait, limit: Limit = 100, after: Offset | None = None
) -> Response:
    """Read a topic's messages after the offset `after`, or from the oldest message.

    If there are none yet, waits up to `wait_ms` for the next message. Pass `next` as `after` to continue.
    """
    topic = await describe_as(client, name, TOPIC)
    start = max(topic.first, 0 if after is None else after + 1)
    # If there is no message yet, wait until one arrives. It is read again below.
    if start >= topic.next and wait:
        async for _ in client.replay(name, start, wait=wait):
            break

    messages = []
    size = 0
    async for message in client.replay(name, start, start + limit):
        messages.append(message)
        size += len(message.body)
        if size >= ANSWER_BYTES:
            break
    # `next` is the offset of the last message that was read or skipped, or None if there is no such message.
    return await _respond_with_page(messages, False, str(start + len(messages) - 1) if messages or start else None)


# -- leasing and settling ----------------------------------------------------------------------------------------------


async def _lease_messages(
    request: Request, client: AsyncClient, queue: str, limit: int, **options: Any
) -> list[LeasedMessage]:
    """Lease messages. If the caller disconnects while waiting, release them immediately and return an empty list."""
    await request.body()  # Consume the body, so that the next ASGI message can only be a disconnect.
    pull = asyncio.ensure_future(client.lease_messages(queue, limit, **options))
    disconnect = asyncio.ensure_future(request.receive())
    try:
        await asyncio.wait((pull, disconnect), return_when=asyncio.FIRST_COMPLETED)
        if not disconnect.done():
            return await pull
        if pull.done():  # The caller has left, but some messages may already be leased.
            await client.settle(release=[message.lease_token for message in await pull])
        return []
    finally:
        disconnect.cancel()
        pull.cancel()


async def _pull(request: Request, client: AsyncClient, queue: str, limit: int, jobs: bool, **options: Any) -> Response:
    """Lease messages, and return them as a JSON page. With `jobs`, their bodies are decoded as the arguments of jobs.

    If the request asks for one message as raw bytes, return its body instead, or the status 204 if none has arrived.
    """
    messages = await _lease_messages(request, client, queue, limit, **options)
    if not (limit == 1 and accepts(request, BYTES)):
        return await _respond_with_page(messages, jobs)
    if not messages:
        return Response(status_code=204)

    (message,) = messages
    kind = message.headers.get("content-type")
    # The publisher chose the message's content type, so validate it before putting it into a response header.
    is_safe = isinstance(kind, str) and MEDIA_TYPE.fullmatch(kind)
    headers = dict(zip(MESSAGE_HEADERS, (message.id, message.lease_token, str(message.attempt)), strict=True))
    return Response(message.body, 200, headers, kind if is_safe else BYTES)


PULL_ROUTE_OPTIONS: Final[dict[str, Any]] = {
    "response_model": Page[Received],
    "responses": {
        200: {"content": {BYTES: {"schema": {"type": "string", "format": "binary"}}}},
        204: {"description": "No message arrived, and the request asked for a raw message body"},
    },
}


@api.post("/queues/{name}/pull", **PULL_ROUTE_OPTIONS)
async def pull(
    name: QueueName,
    request: Request,
    client: Caller,
    wait: Wait,
    limit: Limit = 1,
    lease_ms: LeaseMs = 30_000,
    task: Tasks = None,
    jobs: Flag = False,
) -> Response:
    """Lease messages from a queue.

    Settle the messages before the lease expires, or they are delivered again. If there are none yet, waits up to
    `wait_ms`. With `Accept: application/octet-stream` and a limit of 1, the response is the raw message body, with the
    headers Penstock-Id, Penstock-Lease-Token and Penstock-Attempt.
    """
    return await _pull(request, client, name, limit, jobs, wait=wait, lease=lease_ms / 1000, tasks=task)


@api.post("/topics/{name}/groups/{group}/pull", **PULL_ROUTE_OPTIONS)
async def pull_for_group(
    name: QueueName,
    group: Name,
    request: Request,
    client: Caller,
    wait: Wait,
    limit: Limit = 1,
    lease_ms: LeaseMs = 30_000,
) -> Response:
    """Lease messages for a consumer group of a topic. This works like leasing from a queue."""
    return await _pull(request, client, name, limit, False, wait=wait, lease=lease_ms / 1000, group=group)


@dataclass(frozen=True)
class Settled:
    """The result of settling. `refused` maps the lease token of each message that was not settled to the reason."""

    refused: dict[str, Problem]


SETTLE: Final = {
    "ack": TOKENS, "nack": TOKENS, "reject": TOKENS, "release": TOKENS, "extend": TOKENS,
    "complete": MAP, "error": Text(REASON_MAX),
    "delay_ms": OPERATIONS["nack"].kinds["delay_ms"], "lease_ms": OPERATIONS["pull"].kinds["lease_ms"],
}  # fmt: skip


@api.post("/settle")
async def settle(client: Caller, orders: Annotated[dict[str, Any], Fields(SETTLE)]) -> Settled:
    """Settle leased messages by their lease tokens.

    - `ack`: the messages are done.
    - `nack`: the messages failed, and are retried after `delay_ms`.
    - `reject`: the messages become dead letters.
    - `release`: the messages return to the queue without counting as a failure.
    - `extend`: the leases now expire `lease_ms` from now.
    - `complete`: an object that maps lease tokens to job results.

    `error` is the reason to record for nacked or rejected messages.
    """
    arguments = for_client(orders)
    error = arguments.pop("error", None)
    # The client takes the reason with each token, as a dictionary from lease tokens to reasons.
    if error is not None:
        arguments |= {op: dict.fromkeys(arguments[op], error) for op in ("nack", "reject") if op in arguments}
    packed_results = _plan_packed_results(client, arguments)
    refused = await client.settle(**arguments)
    if packed_results is not None:
        refused |= await client._run(packed_results.execute())
    return Settled({token: Problem.of(error) for token, error in refused.items()})


def _plan_packed_results(client: AsyncClient, arguments: dict[str, Any]) -> SettlementPlan | None:
    """Move the results from `arguments` into a plan if `parse_settlement` has packed them. JSON has no bytes."""
    if not any(type(result) is bytes for result in arguments.get("complete", {}).values()):
        return None

    results = arguments.pop("complete")
    other_tokens = {token for op, kind in SETTLE.items() if kind is TOKENS for token in arguments.get(op, ())}
    plan = SettlementPlan(client.max_message)
    for token, packed in results.items():
        if token in other_tokens:
            raise InvalidArgument(f"{token} is given twice", "give each token only once")
        if len(packed) > client.max_message:
            raise TooLarge(f"the result of {token} has {len(packed)} bytes", f"at most {client.max_message}")
        plan._add("complete", token, {}, packed)
    return plan

"""The API routes for the consumer groups of topics."""

from typing import Annotated, Any, Final

from fastapi import Query

from ...client.types.queues import GroupInfo
from ...common.errors import AlreadyExists
from ...protocol.kinds import Moment, OneOf
from ...protocol.operations import EARLIEST, LATEST, POSITION
from ...protocol.queue_options import TOPIC
from ..access import Caller
from .answers import Answer, Api, Page, page_of
from .bodies import Once
from .kinds import After, Fields, Limit, Name, Offset, OptionalLimit, QueueName
from .queues import Count, describe_as

api = Api("topics")

START_FIELDS: Final = {"start": OneOf(EARLIEST, LATEST), "offset": POSITION, "at_ms": Moment()}
Offsets = Annotated[list[Offset] | None, Query()]


@api.get("/topics/{name}/groups")
async def list_groups(name: QueueName, client: Caller, limit: Limit = 100, after: After = "") -> Page[GroupInfo]:
    """List a topic's consumer groups and their lag."""
    return page_of((await describe_as(client, name, TOPIC)).groups, limit, after)


@api.get("/topics/{name}/groups/{group}")
async def describe_group(name: QueueName, group: Name, client: Caller) -> GroupInfo:
    """Return a consumer group's position and counts."""
    return await client.describe_group(name, group)


@api.put("/topics/{name}/groups/{group}", response_model=GroupInfo, responses={201: {"model": GroupInfo}})
async def put_group(
    name: QueueName,
    group: Name,
    client: Caller,
    place: Annotated[dict[str, Any], Fields(START_FIELDS, at_most=1)] = {},  # noqa: B006  # it is only read
) -> Any:
    """Create a consumer group, or move an existing group to another position.

    Give one of `start` ("earliest" or "latest"), `offset` (a message's offset) or `at_ms` (a Unix timestamp in
    milliseconds). Without a body, a new group starts at the earliest message, and an existing group stays where it is.
    """
    # The client takes a time in seconds (a float), an offset (an integer), or "earliest" or "latest".
    start = place["at_ms"] / 1000 if "at_ms" in place else place.get("offset", place.get("start", EARLIEST))
    try:
        return Answer(await client.create_group(name, group, start), 201)
    except AlreadyExists:
        # The group exists. Move it only if the request has given a position.
        return await (client.seek_group(name, group, start) if place else client.describe_group(name, group))


@api.post("/topics/{name}/groups/{group}/retry-dead")
async def retry_group(
    name: QueueName, group: Name, client: Caller, once: Once, limit: OptionalLimit = None, offset: Offsets = None
) -> Count:
    """Redeliver a group's dead letters to that group, oldest first.

    With `offset`, which you can repeat, only the messages at these offsets of the topic are redelivered.
    """
    return Count(await client.retry_group(name, group, limit, offsets=offset, once=once))


@api.delete("/topics/{name}/groups/{group}", status_code=204)
async def delete_group(name: QueueName, group: Name, client: Caller) -> None:
    """Delete a group and its position."""
    await client.delete_group(name, group)

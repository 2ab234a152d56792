"""The API routes that create, describe, change and delete queues, topics and tables."""

from dataclasses import dataclass
from fnmatch import fnmatchcase
from heapq import nlargest
from typing import Annotated, Any, Final, cast

from fastapi import Request

from ...client.async_client import AsyncClient
from ...client.jobs.saved_steps import spell_choices
from ...client.overview import QueueCounts
from ...client.types.demand import KindDemand
from ...client.types.queues import QueueInfo, TableInfo, TopicInfo
from ...common.errors import AlreadyExists, NotFound
from ...protocol.kinds import ListOf, OneOf, Text
from ...protocol.queue_options import OPTIONS, QUEUE, TABLE, TOPIC, get_changeable_options
from ..access import Caller, caller_of
from .answers import Answer, Api, Page, page_of
from .bodies import Once
from .kinds import After, Fields, Flag, Limit, Offset, OptionalLimit, QueueName, Validated, for_client

INFOS: Final = {QUEUE: QueueInfo, TOPIC: TopicInfo, TABLE: TableInfo}
SORT_KEYS: Final = OneOf("name", *(name for name in QueueCounts._fields if name not in ("name", "kind", "paused")))


async def describe_as(client: AsyncClient, name: str, kind: str) -> Any:
    """Describe the queue, topic or table `name`. Raise NotFound if its type is not `kind`."""
    info = await client.describe(name)
    if info.kind != kind:
        raise NotFound(f"there is no {kind} {name}", f"it is a {info.kind}: /v1/{info.kind}s/{name}")
    return info


def _build_routes(kind: str) -> Api:
    """Return a router with the GET, PUT, PATCH and DELETE routes for one `kind`: queues, topics or tables."""
    api = Api(f"{kind}s")
    path = f"/{kind}s/{{name}}"
    kind_options = {name: option for name, option in OPTIONS.items() if kind in option.of}  # those that apply to it
    option_names_type = ListOf(OneOf(*get_changeable_options(kind)), len(OPTIONS), 0)  # the type of the field `unset`

    @api.get(path, response_model=INFOS[kind])
    async def describe(name: QueueName, client: Caller) -> Any:
        """Return the options and statistics of the queue, topic or table."""
        return await describe_as(client, name, kind)

    @api.put(path, response_model=INFOS[kind], responses={201: {"model": INFOS[kind]}})
    async def put(
        name: QueueName,
        client: Caller,
        options: Annotated[dict[str, Any], Fields({name: option.kind for name, option in kind_options.items()})] = {},  # noqa: B006  # it is only read
    ) -> Any:
        """Create the queue, topic or table, or replace its options. Omitted options are reset to their defaults."""
        try:
            await getattr(client, f"create_{kind}")(name, **for_client(options))
        except AlreadyExists:
            info = await describe_as(client, name, kind)  # This raises NotFound if the name belongs to another kind.
            omitted = info.options.keys() - options.keys()
            unset = [option.user_name for option in get_changeable_options(kind).values() if option.name in omitted]
            return await client.configure(name, unset=unset, **for_client(options))
        return Answer(await describe_as(client, name, kind), 201)

    @api.patch(path, response_model=INFOS[kind])
    async def configure(
        name: QueueName,
        client: Caller,
        options: Annotated[
            dict[str, Any],
            Fields({name: option.kind for name, option in kind_options.items()} | {"unset": option_names_type}),
        ],
    ) -> Any:
        """Change the given options, return the options in `unset` to their defaults, and keep all other options."""
        await describe_as(client, name, kind)
        unset = [OPTIONS[option_name].user_name for option_name in options.pop("unset", ())]
        return await client.configure(name, unset=unset, **for_client(options))

    @api.delete(path, status_code=204)
    async def delete(name: QueueName, client: Caller) -> None:
        """Delete the queue, topic or table and all its contents."""
        await describe_as(client, name, kind)
        await client.delete(name)

    return api


queues, topics, tables = map(_build_routes, (QUEUE, TOPIC, TABLE))


# -- lists -------------------------------------------------------------------------------------------------------------


async def _list_page(request: Request, kind: str, match: str, sort: str, limit: int, after: str) -> Page[QueueCounts]:
    rows = [
        row for row in (await caller_of(request).queues()).values() if row.kind == kind and fnmatchcase(row.name, match)
    ]
    if sort == "name":
        return page_of(rows, limit, after)
    return Page(nlargest(limit, rows, key=lambda row: getattr(row, sort) or 0))


Match = Annotated[str, Validated(Text())]
Sort = Annotated[str, Validated(SORT_KEYS)]


@queues.get("/queues")
async def list_queues(
    request: Request, match: Match = "*", sort: Sort = "name", limit: Limit = 100, after: After = ""
) -> Page[QueueCounts]:
    """List queues with their statistics.

    `match` filters by a name pattern, such as `tenant-*`. If `sort` names a statistic, such as `oldest_s`, only the
    `limit` queues with the largest values are returned.
    """
    return await _list_page(request, QUEUE, match, sort, limit, after)


@topics.get("/topics")
async def list_topics(
    request: Request, match: Match = "*", sort: Sort = "name", limit: Limit = 100, after: After = ""
) -> Page[QueueCounts]:
    """List topics with their statistics. `match` and `sort` work as they do for queues."""
    return await _list_page(request, TOPIC, match, sort, limit, after)


@tables.get("/tables")
async def list_tables(client: Caller, limit: Limit = 100, after: After = "") -> Page[TableInfo]:
    """List tables, sorted by name."""
    return page_of(await client.list_tables(), limit, after)


# -- routes for only one of the three types ----------------------------------------------------------------------------


@dataclass(frozen=True)
class Count:
    """The number of messages, jobs or rows that the request affected."""

    count: int


@queues.post("/queues/{name}/pause")
async def pause(name: QueueName, client: Caller) -> QueueInfo:
    """Pause delivery from a queue. The queue still accepts new messages."""
    await describe_as(client, name, QUEUE)
    return cast(QueueInfo, await client.pause(name))


@queues.post("/queues/{name}/resume")
async def resume(name: QueueName, client: Caller) -> QueueInfo:
    """Resume delivery from a paused queue."""
    await describe_as(client, name, QUEUE)
    return cast(QueueInfo, await client.resume(name))


@queues.get("/queues/{name}/demand")
async def demand(name: QueueName, client: Caller) -> list[KindDemand]:
    """Return the resources that a queue's jobs need, with one item for each combination of task and needs."""
    return await client.demand(name)


@queues.post("/queues/{name}/purge")
async def purge(name: QueueName, client: Caller) -> Count:
    """Delete all messages that are not leased."""
    await describe_as(client, name, QUEUE)
    return Count(await client.purge(name))


@queues.post("/queues/{name}/move")
async def move(name: QueueName, target: QueueName, client: Caller, once: Once, limit: OptionalLimit = None) -> Count:
    """Move the oldest ready messages to the end of another queue."""
    return Count(await client.move(name, target, limit, once=once))


@queues.post("/queues/{name}/retry-dead")
async def retry_dead(
    name: QueueName,
    client: Caller,
    once: Once,
    limit: OptionalLimit = None,
    fresh: Flag = False,
    keep_steps: Flag = False,
) -> Count:
    """Resubmit dead jobs, oldest first. The new jobs keep their saved steps and state, unless `fresh` is true.

    If a job has any, and a parent may now have another result, give `fresh` or `keep_steps`.
    """
    with spell_choices("?fresh=true", "?keep_steps=true"):
        new_jobs = await client.retry_dead(name, limit, fresh=fresh, keep_steps=keep_steps, once=once)
    return Count(new_jobs.count)


@topics.post("/topics/{name}/trim")
async def trim(name: QueueName, before: Offset, client: Caller) -> Count:
    """Delete the messages before this offset, for all groups."""
    await describe_as(client, name, TOPIC)
    return Count(await client.trim(name, before=before))


@tables.post("/tables/{name}/purge")
async def clear(name: QueueName, client: Caller) -> Count:
    """Delete all rows."""
    await describe_as(client, name, TABLE)
    return Count(await client.purge(name))

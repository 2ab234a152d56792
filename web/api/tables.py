"""The API routes for the rows of tables."""

from dataclasses import dataclass
from typing import Annotated

from fastapi import Request, Response

from ...client.tables.rows import Row
from ...common.errors import NotFound
from ...protocol.kinds import Text
from ...protocol.limits import ROW_KEY_BYTES
from ...protocol.operations import VERSION
from ..access import Caller
from ..plain import THREAD_MIN_BYTES, run_conversion
from .answers import Answer, Api, Page
from .bodies import VALUE_BODY, read_value
from .kinds import Flag, Limit, QueueName, RowKey, Ttl, Validated

api = Api("tables")

Prefix = Annotated[str, Validated(Text(ROW_KEY_BYTES))]
Version = Annotated[int | None, Validated(VERSION, True)]


@dataclass(frozen=True)
class Written:
    """The result of a write. `version` is the row's new version."""

    version: int


@api.get("/tables/{name}/rows", response_model=Page[Row])
async def scan(
    name: QueueName, client: Caller, prefix: Prefix = "", after: Prefix = "", reverse: Flag = False, limit: Limit = 100
) -> Response:
    """List the rows whose keys start with `prefix`, in key order."""
    rows = [row async for row in client.table(name).scan(prefix, after, reverse=reverse, limit=limit)]
    page = Page(rows, rows[-1].key if len(rows) == limit else None)
    # Always convert in a thread, because the size of the values is unknown.
    return await run_conversion(THREAD_MIN_BYTES, lambda: Answer(page))


@api.get("/tables/{name}/rows/{key:path}")
async def get(name: QueueName, key: RowKey, client: Caller) -> Row:
    """Return a row."""
    row = await client.table(name).get(key)
    if row is None:
        raise NotFound(f"table {name} has no row {key!r}", "GET /v1/tables/NAME/rows lists them")
    return row


@api.put("/tables/{name}/rows/{key:path}", openapi_extra=VALUE_BODY)
async def put(
    name: QueueName,
    key: RowKey,
    request: Request,
    client: Caller,
    version: Version = None,
    ttl_ms: Ttl = None,
) -> Written:
    """Write a row. The request body holds its value.

    With `version`, the write succeeds only if the row has that version. Version 0 requires that the row does not exist.
    """
    ttl = None if ttl_ms is None else ttl_ms / 1000
    return Written(await client.table(name).put(key, await read_value(request), version, ttl=ttl))


@api.delete("/tables/{name}/rows/{key:path}", status_code=204)
async def delete(name: QueueName, key: RowKey, client: Caller, version: Version = None) -> None:
    """Delete a row if it exists. With `version`, the row is deleted only if it has that version."""
    await client.table(name).delete(key, version)

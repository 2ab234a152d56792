"""The API routes for the rows of tables."""

from dataclasses import dataclass
from typing import Annotated

from fastapi import Request, Response

from ...client.session.request import Request as BrokerRequest
from ...client.tables.rows import PackedRow, Row, check_key, read_rows, rows_of
from ...common.errors import NotFound
from ...protocol.kinds import Text
from ...protocol.limits import ROW_KEY_BYTES
from ...protocol.operations import VERSION
from ..access import Caller
from ..conversions import format_json, format_row
from .answers import Api, Page
from .bodies import VALUE_BODY, make_json_response, read_row_value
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
    cursor = client.table(name)._scan(prefix, after, reverse, limit)
    rows: list[PackedRow] = []
    while not cursor.is_over:
        rows += await client._run(cursor.read_packed_page())
    size = sum(len(row.data) for row in rows)
    return await make_json_response(size, _format_page, rows, rows[-1].key if len(rows) == limit else None)


def _format_page(rows: list[PackedRow], next: str | None) -> bytes:
    return format_json(Page([row.unpacked() for row in rows], next))


@api.get("/tables/{name}/rows/{key:path}", response_model=Row)
async def get(name: QueueName, key: RowKey, client: Caller) -> Response:
    """Return a row."""
    request = BrokerRequest("rows_get", {"rows": [[name, check_key(key)]]})
    reply = await client._run(read_rows(client._connection, request))
    (fields,) = reply.body["rows"]
    (row,) = rows_of([None if fields is None else (key, *fields)], reply.data)
    if row is None:
        raise NotFound(f"table {name} has no row {key!r}", "GET /v1/tables/NAME/rows lists them")
    return await make_json_response(len(row.data), format_row, row)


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
    packed = await read_row_value(request)
    async with client.transaction() as transaction:
        transaction._put_packed(name, key, packed, version, ttl=ttl)
    assert transaction.version is not None
    return Written(transaction.version)


@api.delete("/tables/{name}/rows/{key:path}", status_code=204)
async def delete(name: QueueName, key: RowKey, client: Caller, version: Version = None) -> None:
    """Delete a row if it exists. With `version`, the row is deleted only if it has that version."""
    await client.table(name).delete(key, version)

"""The console pages for the list of tables, for one table and for one row."""

from typing import Any, Final

from starlette.datastructures import FormData

from ....client.overview import make_name_filter
from ....client.tables.rows import Row
from ....client.types.queues import TableInfo
from ....common.errors import Conflict, NotFound
from ....protocol.named_classes import keep_unknown_classes
from ....protocol.queue_options import TABLE
from ..bodies import json_text, value_text
from ..options import fields_of
from ..page import Done, action, confirm, page
from ..selection import part_of
from ..templates import cut, query_text
from ..view import View
from .job import json_argument

ROWS: Final = 50
VALUE_MAX: Final = 200  # The most characters of a value to show in the list of rows.


@page("/tables", "tables.html")
async def tables(view: View) -> dict[str, Any]:
    infos = await view.sampler.fetch_cached("tables", view.client.list_tables)
    fits = make_name_filter(view.arg("match"))
    part = part_of([info for info in infos if fits(info.name)], view.number("start"))
    return {"part": part, "size": len(infos)}


@page("/tables/{name}", "table.html")
async def table(view: View, name: str) -> dict[str, Any]:
    """Return the template values for a table's page: its options and one page of rows.

    The rows are None if the user may not read them.
    """
    info: TableInfo = await view.describe_as(name, TABLE)
    rows: list[Row] | None = None
    if view.may("rows_scan", name):
        # Fetch one extra row, to find out whether there is a next page.
        scan = view.client.table(name).scan(view.arg("prefix"), view.args.get("after", ""), limit=ROWS + 1)
        rows = [row async for row in scan]
    return {
        "info": info,
        "fields": fields_of(info.options),
        # Each row comes with its value as JSON on one line (None is the indentation), cut to VALUE_MAX characters.
        "rows": None if rows is None else [(row, cut(value_text(row.value, None), VALUE_MAX)) for row in rows[:ROWS]],
        "more": rows is not None and len(rows) > ROWS,
    }


@page("/tables/{name}/row", "row.html")
async def row(view: View, name: str) -> dict[str, Any]:
    key = view.args.get("id", "")
    with keep_unknown_classes():
        table_row = await view.client.table(name).get(key)
    if table_row is None:
        raise NotFound(f"the table {name} has no row {key!r}", "it may have been deleted, or it may have expired")
    return {"name": name, "row": table_row, "text": value_text(table_row.value), "editable": json_text(table_row.value)}


@action("/tables/new")
async def create(view: View, form: FormData) -> Done:
    name = str(form.get("name", "")).strip()
    await view.client.create_table(name)
    return Done(f"The table {name} was created.", then=f"/tables/{name}")


@action("/tables/{name}/delete")
async def delete(view: View, form: FormData, name: str) -> Done:
    confirm(form, name)
    await view.client.delete(name)
    return Done(f"The table {name} was deleted.", then="/tables")


@action("/tables/{name}/put")
async def put(view: View, form: FormData, name: str) -> Done:
    """Write a row, unless it has changed since the form was opened."""
    key = str(form.get("key", ""))
    version = str(form.get("version", "0"))
    expected = int(version) if version.isdecimal() else 0
    try:
        await view.client.table(name).put(key, json_argument(form, "value"), expected)
    except Conflict as error:
        if not expected:
            raise Conflict(f"the row {key} exists already, so nothing was written", "open it to edit it") from error
        raise Conflict(
            f"somebody else has changed the row {key} meanwhile, so nothing was written",
            "compare your text with the current value, and press Write again to replace that value",
        ) from error
    return Done(f"The row {key} was written.", then=f"/tables/{name}/row{query_text({'id': key})}")


@action("/tables/{name}/remove")
async def remove(view: View, form: FormData, name: str) -> Done:
    key = str(form.get("key", ""))
    confirm(form, key)
    await view.client.table(name).delete(key)
    return Done(f"The row {key} was deleted.", then=f"/tables/{name}")

"""The `penstock table` commands, which create tables and read, change and watch their rows."""

import math
import sys
import time
from typing import TYPE_CHECKING, Any

import click

from ...common.errors import InvalidArgument, NotFound
from ...common.text.decoding import text_lines
from ...protocol.queue_options import TABLE
from ..common import output
from ..common.exit_codes import OK, SIGNALLED, stop_by_signal
from ..common.flags import queue_flags, select_given_options
from ..common.json_text import parse_value
from ..common.once import once_option, warn_of_skipped
from ..common.options import CommandGroup, Options, ReadCommand, complete_names, confirm, duration
from ..common.told import print_outcome
from ..files.rows import export_rows, import_rows
from .events import MISSING_EVENTS, receive
from .queues import apply_config_flags, info_row

if TYPE_CHECKING:
    from ...client import Row

COLUMNS = ("name", "rows", "bytes", "max_rows", "max_bytes", "ttl_ms")
ROW_COLUMNS = ("key", "value", "version")
CHANGE_COLUMNS = ("kind", *ROW_COLUMNS)
# Without this setting, click would treat a negative number as an option.
NEGATIVE_NUMBER_SETTINGS = {"ignore_unknown_options": True}

table_argument = click.argument("table", shell_complete=complete_names("table"))
prefix_argument = click.argument("prefix", default="")
version_option = click.option(
    "--version",
    type=click.IntRange(min=-1),
    help="Change the row only if it has this version. 0 requires that the row does not exist, and -1 that it exists.",
)
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


@click.group(cls=CommandGroup)
def table() -> None:
    """Manage key-value tables and their rows.

    Each row has a key, a value and a version.
    """


@table.command()
@click.argument("name")
@queue_flags(TABLE, is_creating=True)
@click.pass_obj
def create(options: Options, /, name: str, **values: Any) -> None:
    """Create a table.

    \b
    Example:
      penstock table create carts --ttl 7d
    """
    with options.connect() as client:
        row = info_row(client.create_table(name, **select_given_options(values)).describe())
        print_outcome(f"created the table {name}", row, options.json)


@table.command(name="list", cls=ReadCommand)
@click.pass_obj
def list_(options: Options) -> None:
    """List all tables with their row counts and sizes.

    Columns: name, rows, bytes, max_rows, max_bytes, ttl_ms.
    """
    with options.connect_for_reading() as client:
        rows = [info_row(info) for info in client.list_tables()]
        output.print_rows(rows if options.json else [row | row["options"] for row in rows], COLUMNS, options.json)


@table.command(cls=ReadCommand)
@table_argument
@click.pass_obj
def show(options: Options, table: str) -> None:
    """Show the options and the size of a table."""
    with options.connect_for_reading() as client:
        output.print_item(info_row(client.table(table).describe()), options.json)


@table.command()
@table_argument
@queue_flags(TABLE, is_creating=False)
@click.pass_obj
def configure(options: Options, /, table: str, **values: Any) -> None:
    """Change the options of a table.

    Options that you omit keep their values.
    """
    with options.connect() as client:
        print_outcome(
            f"changed the table {table}", info_row(apply_config_flags(client, table, values, options)), options.json
        )


@table.command()
@table_argument
@click.argument("key", required=False)
@version_option
@yes_option
@click.pass_obj
def delete(options: Options, table: str, key: str | None, version: int | None, yes: bool) -> None:
    """Delete a row, or the whole table if KEY is omitted.

    Deleting a row that does not exist is not an error.
    """
    if version is not None and key is None:
        raise InvalidArgument("--version needs a KEY", "pass the key of the row to delete")
    with options.connect() as client:
        if key is not None:
            output.print_item({"key": key, "version": client.table(table).delete(key, version)}, options.json)
            return
        confirm(f"Delete the table {table} with {client.table(table).describe().rows} rows?", yes)
        client.delete(table)
        output.print_item({"deleted": table}, options.json)


@table.command()
@table_argument
@yes_option
@click.pass_obj
def clear(options: Options, table: str, yes: bool) -> None:
    """Delete all rows of a table."""
    with options.connect() as client:
        confirm(f"Delete the {client.table(table).describe().rows} rows of {table}?", yes)
        output.print_item({"name": table, "purged": client.purge(table)}, options.json)


# -- rows --------------------------------------------------------------------------------------------------------------


@table.command(cls=ReadCommand)
@table_argument
@click.argument("key")
@click.pass_obj
def get(options: Options, table: str, key: str) -> None:
    """Print the value of a row as JSON.

    --json adds the row's version and the times when it was created and when it expires. The exit code is 3 if the row
    does not exist.
    """
    with options.connect_for_reading() as client:
        row = client.table(table).get(key)
        if row is None:
            raise NotFound(f"{table} has no row {key!r}", f"`penstock table scan {table}` lists its rows")
        output.print_json(_row_to_dict(row) if options.json else row.value)


@table.command(context_settings=NEGATIVE_NUMBER_SETTINGS)
@table_argument
@click.argument("key")
@click.argument("value")
@version_option
@click.option("--text", is_flag=True, help="Store VALUE as a string without parsing it as JSON.")
@click.option("--ttl", type=duration, help="Delete the row after this time.  [default: the table's --ttl]")
@click.pass_obj
def put(options: Options, table: str, key: str, value: str, version: int | None, text: bool, ttl: float | None) -> None:
    """Write a row and print its new version.

    VALUE is parsed as JSON, and is stored as a string if it is not JSON. A value that looks like broken JSON, such as
    an object with a trailing comma, is refused unless you pass --text.

    The exit code is 7 if the row's version differs from --version.

    \b
    Examples:
      penstock table put stock pizza 10
      penstock table put users ana '{"city": "Berlin"}' --version 0
    """
    content = value if text else parse_value(value, "VALUE", "to store it as a string, add --text")
    with options.connect() as client:
        new_version = client.table(table).put(key, content, version, ttl=ttl)
        output.print_item({"key": key, "version": new_version}, options.json)


@table.command(context_settings=NEGATIVE_NUMBER_SETTINGS)
@table_argument
@click.argument("key")
@click.argument("amount", type=int, default=1)
@click.option("--low", type=int, help="Change nothing if the sum would be below this.")
@click.option("--high", type=int, help="Change nothing if the sum would be above this.")
@click.pass_obj
def add(options: Options, table: str, key: str, amount: int, low: int | None, high: int | None) -> None:
    """Add to the integer in a row and print the sum.

    AMOUNT defaults to 1, and a missing row counts as 0. The exit code is 7 if the sum would be below --low or above
    --high.

    \b
    Example:
      penstock table add stock pizza -2 --low 0
    """
    with options.connect() as client:
        output.print_item({"key": key, "value": client.table(table).add(key, amount, low=low, high=high)}, options.json)


@table.command(cls=ReadCommand)
@table_argument
@prefix_argument
@click.option("--after", default="", metavar="KEY", help="Start after this key.")
@click.option("--reverse", is_flag=True, help="Print the last key first.")
@click.option("-n", "--limit", type=click.IntRange(min=1), help="Print at most this many rows.  [default: all]")
@click.pass_obj
def scan(options: Options, table: str, prefix: str, after: str, reverse: bool, limit: int | None) -> None:
    """Print rows in key order.

    With PREFIX, prints only the rows whose keys start with it. Columns: key, value, version.
    """
    with options.connect_for_reading() as client:
        rows = client.table(table).scan(prefix, after, reverse=reverse, limit=limit)
        output.print_rows(map(_row_to_dict, rows), ROW_COLUMNS, options.json)


@table.command(cls=ReadCommand)
@table_argument
@prefix_argument
@click.option(
    "-n", "--number", default=0, type=click.IntRange(min=0), help="Stop after this many lines.  [default: never]"
)
@click.pass_obj
def watch(options: Options, table: str, prefix: str, number: int) -> int:
    """Print the current rows, then every change, until Ctrl-C.

    With PREFIX, prints only the rows whose keys start with it. Columns: kind, key, value, version. kind is put, delete,
    or current, which marks the end of the initial rows.

    The command keeps running across broker restarts and fail-overs. The exit code is 6 if --timeout expires before
    --number lines are printed.
    """
    received_count = 0
    deadline = math.inf if options.timeout is None else time.monotonic() + options.timeout
    with options.connect_for_reading() as client:
        changes = client.table(table).watch(prefix)
        signals = stop_by_signal(changes.stop)
        # A `number` of 0 means no limit.
        while not number or received_count < number:
            change = receive(changes, deadline)
            # The watch was stopped by a signal, or --timeout has expired.
            if change is None:
                break
            received_count += 1
            row = {name: getattr(change, name) for name in CHANGE_COLUMNS}
            if options.json:
                output.print_json(row)
            else:
                output.print_line("\t".join(output.format_cell(value) for value in row.values()))
            sys.stdout.flush()

    if signals:
        return SIGNALLED + signals[0]
    return OK if received_count and received_count >= number else MISSING_EVENTS


# -- files -------------------------------------------------------------------------------------------------------------


@table.command(cls=ReadCommand)
@table_argument
@click.pass_obj
def export(options: Options, table: str) -> None:
    """Print all rows as JSON lines for `table import`.

    The output is a consistent snapshot. Rows that are bound to a lease, such as the rows of locks, become permanent
    when they are imported.
    """
    with options.connect_for_reading() as client:
        export_rows(client.table(table))


@table.command(name="import")
@table_argument
@click.option("--replace", is_flag=True, help="Afterwards, delete all rows that were not in the input.")
@once_option
@click.pass_obj
def import_(options: Options, table: str, replace: bool, once: str | None) -> None:
    """Read the output of `table export` from stdin into a table.

    Each line is a JSON object with `key`, `value` and optionally `expires` (a time, such as 2030-01-31T08:00). Nothing
    is written if a line is invalid, or if the input is truncated and --replace is set. The rows are written in several
    steps, so if the command fails partway, run it again.

    \b
    Example:
      penstock table export menu | penstock table import menu-copy --replace
    """
    with options.connect() as client, output.show_count(text_lines(sys.stdin.buffer), "lines") as lines:
        counts = import_rows(client, table, lines, replace, once)
    # With --once, rows that an earlier run has written are skipped.
    skipped_count = counts.get("written_before", 0)
    warn_of_skipped(once, skipped_count, skipped_count + counts["written"], "row", options.json)
    output.print_item({"name": table, **counts}, options.json)


def _row_to_dict(row: Row) -> dict[str, Any]:
    return row._asdict()

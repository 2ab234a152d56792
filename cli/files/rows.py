"""Exports and imports tables as files with one JSON object per row.

JSON cannot represent bytes, tuples, dates or NumPy arrays. A value that contains one is written under `packed`, as the
stored bytes in base64, so that every value survives a round trip unchanged.

The last line gives the number of rows: `{"end": 3}`. Without that line the file may be truncated, and `--replace` would
delete the missing rows.
"""

import json
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any
from zlib import crc32

import msgpack

from ...common.errors import InvalidArgument, PenstockError, PermissionDenied, shown
from ...common.text.moments import next_moment
from ...common.units import moment_ms
from ...protocol import values
from ...protocol.limits import CHANGES_MAX, DELAY_MAX_MS, VALUE_MAX
from ...protocol.operations import KEY
from ..common import output
from ..common.json_text import parse_json

if TYPE_CHECKING:
    from ...client import Client, Table
    from ...client.tables.rows import PackedRow

END = "end"
ROW_FIELDS = {"key", "value", "packed", "expires"}
# A table row read from a file: its packed value, the seconds until it expires, and the length of its line.
type FileRow = tuple[bytes, float | None, int]
EXAMPLE = 'give lines such as {"key": "pizza", "value": 10}'
VALUE_LEVELS = 1024  # The deepest nesting of lists and dictionaries that msgpack supports.
BATCH_BYTES = 4 << 20  # The most bytes of the input file that are imported in one request.


def export_rows(table: Table) -> None:
    """Print a consistent snapshot of all rows as JSON lines in key order, followed by the end marker."""
    rows: dict[str, PackedRow] = {}
    # A watch reports the existing rows, and any changes meanwhile, until "current" says that the copy is complete.
    with table.watch() as changes:
        for change in changes:
            if change.kind == "current":
                break
            if change.packed is None:
                del rows[change.key]
            else:
                rows[change.key] = change.packed

    for key in sorted(rows):
        row = rows[key]
        output.print_line(output.json_text(row_fields(key, row.data, row.unpacked().expires)))
    output.print_line(json.dumps({END: len(rows)}))


def row_fields(key: str, data: bytes, expires: float | None) -> dict[str, Any]:
    """Return the JSON object that represents a row in an export, given the row's packed value.

    Extension types are not decoded, because a value would lose the classes that this process has not loaded.
    """
    try:
        value = msgpack.unpackb(data)
    except ValueError:  # A key is not a string, for example.
        value = data
    fields = {"key": key} | ({"value": value} if is_plain(value) else {"packed": b64encode(data).decode()})
    return fields if expires is None else fields | {"expires": expires}


def is_plain(value: Any) -> bool:
    """Return whether JSON can represent `value` exactly."""
    match value:
        case None | bool() | int() | str():
            return True
        case float():
            return value - value == 0  # This is false for infinity and NaN.
        case list():
            return all(map(is_plain, value))
        case dict():
            return all(isinstance(name, str) and is_plain(item) for name, item in value.items())
    return False


def import_rows(
    client: Client, name: str, lines: Iterable[str], replace: bool, once: str | None = None
) -> dict[str, int]:
    """Write the rows in `lines` to the table `name`. With `replace`, delete all other rows.

    `once` is an id that makes the import idempotent. Return the counts of rows written, deleted and, with `once`,
    written by an earlier run.
    """
    # Read and check the whole input before anything is written.
    value_max = _fetch_value_max(client, name)
    rows: dict[str, FileRow] = {}
    declared_count: int | None = None
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        # The row's own object adds one level of nesting to the value.
        row = parse_json(line, f"line {number}", EXAMPLE, VALUE_LEVELS + 1)
        if isinstance(row, dict) and row.keys() == {END} and type(row[END]) is int:
            declared_count = row[END]
        else:
            key, data, ttl = _check_row(row, number, value_max)
            rows[key] = data, ttl, len(line)

    if declared_count is None and replace:
        raise InvalidArgument(
            "the input has no end marker, so some rows may be missing: nothing was changed",
            f"repeat the export; if you wrote the file yourself, end it with the line {json.dumps({END: len(rows)})}",
        )
    if declared_count is not None and declared_count != len(rows):
        raise InvalidArgument(
            f"the input has {len(rows)} rows, but its end marker says {declared_count}: nothing was changed",
            "repeat the export",
        )

    written, repeated = write_rows(client, name, rows, once)
    counts = {"written": written} | ({} if once is None else {"written_before": repeated})
    if replace:
        stale_keys = [row.key for row in client.table(name).scan() if row.key not in rows]
        for first in range(0, len(stale_keys), CHANGES_MAX):
            with client.transaction() as transaction:
                for key in stale_keys[first : first + CHANGES_MAX]:
                    transaction.delete(name, key)
        counts["deleted"] = len(stale_keys)
    return counts


def write_rows(client: Client, name: str, rows: dict[str, FileRow], once: str | None = None) -> tuple[int, int]:
    """Write the unexpired rows in batches. Return the number written now and the number written by an earlier run.

    If a batch is refused, the error's hint and its `stored` attribute give the number of rows written so far.
    """
    written = repeated = 0
    # `rows[key]` is (packed value, seconds until expiry, length of the line).
    for batch in split_into_batches(rows, lambda key: rows[key][2], CHANGES_MAX):
        live_keys = [key for key in batch if (ttl := rows[key][1]) is None or ttl > 0]
        try:
            # With `once`, each batch has its own id, so that the broker skips the batches that it has already written.
            with client.transaction(None if once is None else f"{once}/{_checksum(name, rows, batch)}") as transaction:
                for key in live_keys:
                    data, ttl, _ = rows[key]
                    transaction._put_packed(name, key, data, ttl=ttl)
        except PenstockError as error:
            error.stored = written + repeated
            repeat_hint = f"{error.stored} of {len(rows)} rows are written: repeat the import when the cause is gone"
            error.hint = "; ".join(filter(None, (error.hint, repeat_hint if error.stored else "")))
            raise

        if transaction.repeated:
            repeated += len(live_keys)
        else:
            written += len(live_keys)
    return written, repeated


def _checksum(name: str, rows: dict[str, FileRow], keys: list[str]) -> str:
    """Return a checksum of the rows with these `keys`.

    It becomes part of the transaction's `once` id, so that reusing an id with other data does not skip that data.
    """
    # These are the bytes of the packed list [name, [key, value], ...].
    head = msgpack.Packer().pack_array_header(1 + len(keys)) + values.pack(name)
    pairs = (b"\x92" + values.pack(key) + rows[key][0] for key in keys)
    return f"{crc32(head + b''.join(pairs)):08x}"


def _fetch_value_max(client: Client, name: str) -> int:
    """Return the table's maximum value size in bytes, or the global maximum if the user may not see the table."""
    try:
        return client.table(name).describe().max_value
    except PermissionDenied:  # The user may have write access only.
        return VALUE_MAX


def _check_row(row: Any, number: int, value_max: int) -> tuple[str, bytes, float | None]:
    """Return a row's key, packed value and seconds until expiry.

    Raise InvalidArgument for anything that the broker would refuse, so that the import fails before any row is written.
    """
    try:
        key, data, ttl = parse_row(row)
    except InvalidArgument as error:
        raise InvalidArgument(f"line {number}: {error.message}", error.hint) from error
    except (ValueError, KeyError, TypeError, AttributeError, PenstockError) as error:
        raise InvalidArgument(f"line {number} is not a valid row: {shown(row)}", EXAMPLE) from error
    if len(data) > value_max:
        raise InvalidArgument(
            f"line {number}: the value has {len(data)} bytes, and the table takes at most {value_max}",
            "raise its --max-value, or write larger data to a file",
        )
    return key, data, ttl


def parse_row(row: Any) -> tuple[str, bytes, float | None]:
    """Parse an exported row into its key, packed value and seconds until expiry.

    Raise InvalidArgument for an invalid time. A malformed row raises ValueError, KeyError or a similar error.
    """
    if "packed" in row:
        data = b64decode(row["packed"], validate=True)
        values.unpack(data)  # This only checks the bytes.
    else:
        data = values.pack(row["value"])
    if not KEY.fits(row["key"]) or not row.keys() <= ROW_FIELDS:
        raise ValueError(row)
    expires = row.get("expires")
    return row["key"], data, None if expires is None else _seconds_until(expires)


def _seconds_until(expires: Any) -> float:
    moment = next_moment(expires, datetime.now(), "expires") if isinstance(expires, str) else expires
    remaining_s = moment_ms(moment, "expires") / 1000 - time.time()
    if remaining_s * 1000 > DELAY_MAX_MS:
        raise InvalidArgument(f"expires is {shown(expires)}, which is too late", "omit it to keep the row forever")
    return remaining_s


def split_into_batches[T](items: Iterable[T], size_of: Callable[[T], int], count_max: int) -> Iterator[list[T]]:
    """Split `items` into lists that each fit into one request. `size_of` returns an item's size in bytes."""
    part: list[T] = []
    size = 0
    for item in items:
        length = size_of(item)
        if part and (len(part) == count_max or size + length > BATCH_BYTES):
            yield part
            part = []
            size = 0
        part.append(item)
        size += length
    if part:
        yield part

"""The `penstock export` and `penstock import` commands, which transfer all of a broker's data as JSON lines."""

import os
import re
import stat
import sys
from base64 import b64encode
from codecs import BOM_UTF8
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import SEEK_END
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO, Final, TextIO

import click
import msgpack

from ...common.durable_file import writing_durably
from ...common.errors import AlreadyExists, InvalidArgument, PenstockError, PermissionDenied
from ...common.text.decoding import ESCAPED_CHARS_MAX, LINE_MAX, text_lines
from ..common import output
from ..common.exit_codes import Refused
from ..common.options import Command, Options
from ..files.rows import is_plain, row_fields
from .daemon import config_option, data_option, load_existing_config

FIRST_LINE: Final = b'{"penstock"'
LAST_LINE: Final = re.compile(rb'\{\s*"end"\s*:\s*(\d+)\s*\}\s*\Z')
LAST_LINE_MAX: Final = 100  # The maximum length of an export's last line, in bytes.


@click.command(cls=Command)
@click.argument("folder", type=click.Path(path_type=Path), required=False)
@click.option(
    "--out",
    metavar="FILE",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write the export to this file, readable only by you.",
)
@config_option
@data_option
@click.pass_obj
def export(options: Options, folder: Path | None, out: Path | None, config: str | None, data: str | None) -> None:
    """Export a backup or a node's data as JSON lines.

    FOLDER is a backup or a data directory. The export contains queues, topics and their groups, tables, jobs with their
    results and records, schedules, notices, users and roles. The command prints what stays behind. The export is a
    consistent snapshot even if the broker is running. Load it with `penstock import`.

    The export includes the bodies of all messages, so prefer --out. Without --out it goes to stdout, and on most
    machines `> FILE` creates a file that every user can read.

    \b
    Example:
      penstock backup /backup/today && penstock export /backup/today --out today.jsonl
    """
    from ...broker.offline.export import read_all  # Imported late, so that --help does not load lmdb.

    _, settings = load_existing_config(config, data)
    records = read_all(folder or Path(settings.node.data), settings.storage.map_size_bytes)
    # The first record is the header, which lists what an export does not include.
    header = next(records)
    output.warn(f"the export lacks {'; '.join(header['left_behind'])}", options.json)

    lines = (output.json_text(to_json_record(record)) for record in chain([header], records))
    if out is None:
        if _is_open_to_others(sys.stdout):
            output.print_note(
                "Other users of this machine can read the exported file: run chmod 600 on it, or use --out"
            )
        for line in lines:
            output.print_line(line)
        return

    try:
        with writing_durably(out) as file:
            file.writelines(line.encode() + b"\n" for line in lines)
    except OSError as error:
        raise Refused(
            f"cannot write {out}: {error.strerror}", "name a file in a directory that you may write to"
        ) from error
    output.print_item({"exported_to": str(out)}, options.json)


def _is_open_to_others(stdout: TextIO) -> bool:
    """Return whether stdout is a file that users other than its owner can read."""
    if not stdout.isatty():
        with suppress(OSError):  # stdout may not have a file descriptor.
            mode = os.fstat(stdout.fileno()).st_mode
            return stat.S_ISREG(mode) and bool(mode & (stat.S_IRGRP | stat.S_IROTH))
    return False


@click.command(name="import", cls=Command)
@click.option("--users", is_flag=True, help="Also import roles and users. Imported users have no passwords.")
@click.pass_obj
def import_(options: Options, users: bool) -> None:
    """Import the output of `penstock export` from stdin.

    If any of the queues, topics, tables or schedules already exists, nothing is imported. Jobs keep their ids. If the
    import is interrupted, run it again within a day, as the same user and with the same input. Do not publish to the
    queues until the import has finished.

    After an import with --users, set each password with `penstock user password NAME`, and let everybody log in to the
    new broker. Give programs and pools new tokens, and give each schedule back to its former owner with
    `penstock schedule give`.

    \b
    Example:
      penstock import < today.jsonl
    """
    from ..files.records import Importer

    count = _read_line_count(sys.stdin.buffer)
    with options.connect() as client, output.make_progress_bar() as bar, _add_repeat_hint():
        # A line can hold the largest message with every byte escaped, plus 1 MiB for its other fields.
        lines = text_lines(sys.stdin.buffer, size_max=max(LINE_MAX, ESCAPED_CHARS_MAX * client.max_message + (1 << 20)))
        importer = Importer(client, users, lambda text: output.warn(text, options.json))
        counts = importer.run(bar.track(lines, total=count, description="lines"))
    output.print_item(counts, options.json)


@contextmanager
def _add_repeat_hint() -> Iterator[None]:
    """Add a hint that the import can be repeated to errors that a retry may fix, such as a lost connection."""
    try:
        yield
    except InvalidArgument, AlreadyExists, PermissionDenied:
        raise  # Repeating would not help, and these errors have their own hints.
    except PenstockError as error:
        repeat_hint = "repeat the import with the same file within a day: it continues where it stopped"
        error.hint = "; ".join(filter(None, (error.hint, repeat_hint)))
        raise


def _read_line_count(file: BinaryIO) -> int | None:
    """Return the line count that an export's last line states, or None if the input is a pipe or not an export.

    Raise InvalidArgument if the export is truncated, so that nothing is created from it.
    """
    if not file.seekable():
        return None

    # Check the start of the first line, look for {"end": COUNT} at the end, and go back to the start.
    start = file.tell()
    is_export = file.read(len(BOM_UTF8 + FIRST_LINE)).removeprefix(BOM_UTF8).startswith(FIRST_LINE)
    # The inner `seek` returns the size of the file.
    file.seek(max(start, file.seek(0, SEEK_END) - LAST_LINE_MAX))
    last_line = LAST_LINE.search(file.read())
    file.seek(start)

    if is_export and last_line is None:
        raise InvalidArgument("the input was cut off: its last line is missing", "copy the file or export again")
    return None if last_line is None else int(last_line[1])


def to_json_record(record: dict[str, Any]) -> dict[str, Any]:
    """Return an export record with its bytes converted to a form that JSON can hold. This may modify `record`.

    A table row gets its decoded value. A message body becomes `text`, or `base64` if it is not valid UTF-8. Headers
    that JSON cannot hold are packed with msgpack and encoded as base64.
    """
    if "table" in record:
        row = row_fields(record["key"], record["value"], record.get("expires"))
        return {"table": record["table"], **row}
    if "body" in record:
        body = record.pop("body")
        try:
            record["text"] = body.decode()
        except UnicodeDecodeError:
            record["base64"] = b64encode(body).decode()
    if (headers := record.get("headers")) and not is_plain(headers):
        record["headers"] = {"packed": b64encode(msgpack.packb(headers)).decode()}
    return record

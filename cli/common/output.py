"""The output of all commands: tables on a terminal, tab-separated lines in a pipe, JSON with --json.

Only on a terminal, figures whose names end with a unit are written for people: `oldest_ms` 483219 as `oldest`
"8.1 min".

`rows` prints many things, `one` a single thing. Only data goes to stdout. `note` prints messages for people on stderr.

Much of what is printed comes from other people: names, errors, log lines. Control characters in it could change the
title of a terminal, clear its screen or reverse its text. So everything passes `visible`, also in a pipe, which often
ends at a terminal. Only bodies (`print_body`) and what a program has written (`print_text`) reach a pipe as they are.
"""

from __future__ import annotations

import codecs
import io
import json
import os
import sys
import time
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from ...peers.errors import visible
from ...peers.texts.plain_values import jsonable as jsonable  # `output.jsonable` for all commands
from ...peers.texts.plain_values import text_of as text_of
from ...peers.units import age_text, datetime_of, duration_text, moment_text, size_text

if TYPE_CHECKING:
    from rich.progress import Progress

T = TypeVar("T")
Row = Mapping[str, Any]
CELL_MAX: Final = 60  # characters; a longer cell is cut, unless the terminal is wide
ESCAPES: Final = "penstock-escapes"
CALLS_MAX: Final = 5_000  # within each other; a value may have 1,024 levels, and each takes several
MS, BYTES = "_ms", "bytes"  # how the names of times and sizes end
COUNT_S: Final = 1.0  # between two counts of what was read
COUNT_EACH: Final = 100
CLEAR_LINE: Final = "\r\x1b[K"
FIRST_MOMENT_MS: Final = 10**12  # in 2001: what is less is a duration, and what is more a time since 1970


def prepare() -> None:
    """Make the standard streams fit for all that may be printed, and the stack for the deepest values.

    Services and cron jobs may start a command with closed streams. Then the next files and sockets would get their
    numbers, and their readers what we print.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            opened = os.open(os.devnull, os.O_RDWR)
            setattr(sys, name, os.fdopen(opened, "w" if number else "r"))
    codecs.register_error(ESCAPES, _escaped)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=ESCAPES)
    sys.setrecursionlimit(max(sys.getrecursionlimit(), CALLS_MAX))


def _escaped(error: UnicodeError) -> tuple[str, int]:
    """What an encoding such as Latin-1 does not have, as JSON writes it."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end


def print_json(value: Any) -> None:
    print_line(json_text(jsonable(value)))


def json_text(value: Any) -> str:
    """JSON that a program can read whatever the encoding of stdout is."""
    return json.dumps(value, ensure_ascii=codecs.lookup(sys.stdout.encoding or "utf-8").name != "utf-8")


def time_of(ms: int | None) -> str | None:
    """A time for people, in UTC. `ms`: since 1970."""
    return None if ms is None else datetime_of(ms).isoformat(timespec="seconds")


def print_line(line: str) -> None:
    click.echo(visible(line))


def print_body(body: bytes) -> None:
    """Print the body of a message and a line break; in a pipe exactly these bytes."""
    if sys.stdout.isatty():
        print_line(body.decode(errors="backslashreplace"))
    else:
        sys.stdout.buffer.write(body + b"\n")


def print_text(text: str, err: bool = False) -> None:
    """Print what a program has written, without a line break at its end; in a pipe exactly this text."""
    shown = visible(text) if (sys.stderr if err else sys.stdout).isatty() else text
    click.echo(shown, nl=False, err=err)


def note(line: str) -> None:
    """Print a message for people, on stderr."""
    click.echo(visible(line), err=True)


def rows(
    items: Iterable[Row], columns: Sequence[str], as_json: bool, title: str = "", shown: Sequence[str] | None = None
) -> None:
    """Print many items: a table on a terminal, tab-separated lines without a header in a pipe, or one JSON object per
    line. `shown`: the columns of the table, if `columns` are too many for a terminal."""
    if as_json:
        for item in items:
            print_json(item)
    elif sys.stdout.isatty():
        _table(items, shown or columns, title)
    else:
        for item in items:
            print_line("\t".join(cell(item.get(column)) for column in columns))


def section(title: str, items: Iterable[Row], columns: Sequence[str]) -> None:
    """Print a part of the description of one thing: a table with a title, or in a pipe lines that begin with the title.
    Without items, print nothing."""
    found = list(items)
    if found and sys.stdout.isatty():
        _table(found, columns, title)
    else:
        for item in found:
            print_line("\t".join((title, *(cell(item.get(column)) for column in columns))))


def one(item: Row, as_json: bool) -> None:
    """Print one thing: a line for each key and its value. Keys of a nested map are joined with a dot."""
    if as_json:
        print_json(item)
        return
    flat = dict(_flat(item))
    if sys.stdout.isatty():
        flat = {_title(key, flat): _for_people(key, value) for key, value in flat.items()}
    pairs = [(cell(key), value) for key, value in flat.items()]  # a header may have any name, also one with line breaks
    width = max((len(key) for key, _ in pairs), default=0) if sys.stdout.isatty() else 0
    for key, value in pairs:
        print_line(f"{key:<{width}}  {cell(value)}" if width else f"{key}\t{cell(value)}")


def cell(value: Any) -> str:
    """A value as text without tabs and line breaks."""
    value = jsonable(value)
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, (dict, list)):
        value = json.dumps(value, ensure_ascii=False)
    return str(value).replace("\t", " ").replace("\n", " ")


def _for_people(name: str, value: Any) -> Any:
    """A time or a size in its best unit; other values as they are."""
    if not isinstance(value, (int, float)) or isinstance(value, bool):
        return value
    if name.endswith(BYTES):
        return size_text(int(value))
    if not name.endswith(MS):
        return value
    if value >= FIRST_MOMENT_MS:
        return moment_text(int(value))
    size = abs(value)
    text = age_text(size / 1000) if size % 1000 else duration_text(int(size))  # settings are round, and shown exactly
    return f"-{text}" if value < 0 else text


def _title(name: str, names: Container[str]) -> str:
    """The name of a time without its unit, unless there is another name like this."""
    short = name.removesuffix(MS)
    return name if short in names else short


def progress() -> Progress:
    """A progress bar on stderr. It prints nothing if stderr is not a terminal."""
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    console = Console(stderr=True)
    return Progress(
        TextColumn("{task.description}", markup=False),  # it may contain what a job reports
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        console=console,
        disable=not console.is_terminal,
    )


@contextmanager
def counted(items: Iterable[T], name: str) -> Iterator[Iterator[T]]:
    """The same items. If they take longer than a second, a terminal shows on stderr how many were read."""
    due_s, is_shown = time.monotonic() + COUNT_S, False

    def each() -> Iterator[T]:
        nonlocal due_s, is_shown
        for number, item in enumerate(items):
            if not number % COUNT_EACH and (now_s := time.monotonic()) >= due_s:
                due_s, is_shown = now_s + COUNT_S, True
                click.echo(f"\r{number:,} {name}", nl=False, err=True)
            yield item

    try:
        yield each() if sys.stderr.isatty() else iter(items)
    finally:
        if is_shown:
            click.echo(CLEAR_LINE, nl=False, err=True)


def _flat(item: Row, prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in item.items():
        if isinstance(value, Mapping):
            yield from _flat(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def _table(items: Iterable[Row], columns: Sequence[str], title: str) -> None:
    from rich.console import Console
    from rich.measure import Measurement
    from rich.table import Table
    from rich.text import Text

    console = Console()
    table = Table(title=title or None, title_justify="left", box=None, padding=(0, 2, 0, 0), pad_edge=False)
    for column in columns:  # wide enough for an address; the body of a message may be cut, but no explanation
        width = None if column == "text" else max(CELL_MAX, console.width // 2)
        table.add_column(_title(column, columns), no_wrap=True, overflow="ellipsis", max_width=width)
    for item in items:
        values = [_for_people(column, item.get(column)) for column in columns]
        table.add_row(*(Text(f"{value:.6g}" if isinstance(value, float) else visible(cell(value))) for value in values))
    # A table that is wider than the terminal keeps its width, and the terminal wraps its lines: no column is hidden.
    width = Measurement.get(console, console.options.update(max_width=1 << 16), table).maximum
    options = console.options.update(width=max(console.width, width))
    for segments in console.render_lines(table, options, pad=False):
        line = Text.assemble(*((segment.text, segment.style or "") for segment in segments))
        line.rstrip()  # a terminal would wrap the spaces after the last column, as an empty line
        console.print(line, soft_wrap=True)

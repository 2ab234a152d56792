"""The output of all commands: tables on a terminal, tab-separated lines in a pipe, and JSON with --json.

`print_rows` prints a list of items, and `print_item` prints a single item. Only data goes to stdout. `print_note`
prints messages for the user on stderr. On a terminal, values whose names end in a unit are made readable: `oldest_ms`
483219 is shown as `oldest` "8.1 min".

Much of the output comes from other users: names, errors and log lines. Control characters in it could change a
terminal's title, clear its screen or reverse its text. So all output is escaped by `visible`, even in a pipe, since
pipes often end at a terminal. Only message bodies (`print_body`), files (`print_text` and `binary_stdout`) and the
output of commands (`job run`) reach a pipe unchanged. Tables are printed through `make_console`, which reads no markup.
"""

__lazy_modules__ = ["json", "penstock.common.units"]

import codecs
import io
import json
import os
import sys
import time
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, BinaryIO, Final, cast

import click

from ...common.errors import visible
from ...common.suggestions import adapt_suggested_commands
from ...common.text.json_values import jsonable as jsonable
from ...common.text.json_values import text_of as text_of
from ...common.units import age_text, datetime_of, duration_text, moment_text, size_text

if TYPE_CHECKING:
    from rich.progress import Progress
    from rich.text import Text

Row = Mapping[str, Any]
CELL_MAX: Final = 60  # Table cells are truncated to this many characters, unless the terminal is wide.
WRAPPED_MIN: Final = 30  # Spare columns are omitted before a cell is wrapped at fewer characters than this.
ESCAPES: Final = "penstock-escapes"
# The recursion limit. A value can be nested 1,024 levels deep, and each level takes several calls.
RECURSION_LIMIT: Final = 5_000
# The suffixes of field names that hold times and sizes.
MS = "_ms"
BYTES = "bytes"
COUNTER_INTERVAL_S: Final = 1.0  # Seconds between updates of the counter that `show_count` shows.
COUNTER_STEP: Final = 100
CLEAR_LINE: Final = "\r\x1b[K"
# A time in 2001. Smaller `_ms` values are durations, and larger values are Unix timestamps.
FIRST_MOMENT_MS: Final = 10**12


def prepare_streams() -> None:
    """Make the standard streams able to print any character, and raise the recursion limit for deeply nested values.

    Services and cron jobs may start a command with closed streams, so those are reopened on /dev/null. Otherwise the
    next files and sockets would reuse their descriptors and receive our output.
    """
    # The index is the stream's file descriptor, and only stdin (0) is read.
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, os.O_RDWR)
            setattr(sys, name, os.fdopen(descriptor, "w" if number else "r"))

    codecs.register_error(ESCAPES, _escape_unencodable)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=ESCAPES)
    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))


def _escape_unencodable(error: UnicodeError) -> tuple[str, int]:
    """Replace characters that the stream's encoding, such as Latin-1, cannot represent with JSON escapes."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end


def print_json(value: Any) -> None:
    print_line(json_text(jsonable(value)))


def json_text(value: Any) -> str:
    """Serialize `value` as JSON, escaping non-ASCII characters unless stdout uses UTF-8."""
    return json.dumps(value, ensure_ascii=codecs.lookup(sys.stdout.encoding or "utf-8").name != "utf-8")


def time_of(ms: int | None) -> str | None:
    """Format a Unix timestamp in milliseconds as an ISO 8601 time in UTC."""
    return None if ms is None else datetime_of(ms).isoformat(timespec="seconds")


def print_line(line: str) -> None:
    click.echo(visible(line))


def print_body(body: bytes) -> None:
    """Print a message body and a newline. In a pipe, the bytes are written unchanged."""
    if sys.stdout.isatty():
        print_line(body.decode(errors="backslashreplace"))
    else:
        sys.stdout.buffer.write(body + b"\n")


def print_text(text: str) -> None:
    """Print text without adding a newline. A terminal gets no control characters."""
    # Without `color`, click would remove escape sequences from the text for a pipe.
    click.echo(visible(text) if sys.stdout.isatty() else text, nl=False, color=True)


def binary_stdout() -> BinaryIO:
    """Return a stream for printing the contents of a file. A pipe gets the exact bytes, and a terminal gets text."""
    return cast(BinaryIO, _TerminalWriter()) if sys.stdout.isatty() else sys.stdout.buffer


class _TerminalWriter(io.RawIOBase):
    """A binary stream that prints UTF-8 on stdout, with its control characters escaped."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8-sig")("backslashreplace")

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        print_text(self._decoder.decode(bytes(data)).replace("\r\n", "\n"))
        return len(data)


def print_note(line: str) -> None:
    """Print a message for the user on stderr."""
    line = line if line.startswith("{") else adapt_suggested_commands(line)
    click.echo(visible(line), file=sys.stderr)  # A progress display replaces sys.stderr, to print lines above itself.


def warn(text: str, as_json: bool) -> None:
    """Print a warning on stderr, as a JSON object if `as_json` is true."""
    print_note(json.dumps({"warning": text}) if as_json else f"warning: {text}")


@contextmanager
def showing_warnings(logger_name: str, as_json: bool) -> Iterator[None]:
    """Print the warnings of one of the client's loggers in the style of the command line."""
    import logging  # Imported late to keep startup fast.

    # This logging filter prints a warning itself, and returns False so that no handler prints it again.
    def show(record: logging.LogRecord) -> bool:
        if record.levelno != logging.WARNING:
            return True
        warn(record.getMessage(), as_json)
        return False

    log = logging.getLogger(logger_name)
    log.addFilter(show)
    try:
        yield
    finally:
        log.removeFilter(show)


def escape_client_log() -> None:
    """Escape what the client logs in a command that has not configured logging. It can quote other users' text."""
    import logging  # Imported late to keep startup fast.

    class Escaping(logging.Formatter):
        def format(self, record: logging.LogRecord) -> str:
            return visible(super().format(record))

    if logging.lastResort is not None:
        logging.lastResort.setFormatter(Escaping())


def print_rows(
    items: Iterable[Row], columns: Sequence[str], as_json: bool, title: str = "",
    terminal_columns: Sequence[str] | None = None, spare: Sequence[str] | None = None,
) -> None:  # fmt: skip
    """Print items as a table on a terminal, as tab-separated lines without a header in a pipe, or as JSON lines.

    `terminal_columns` selects the columns for a terminal if `columns` would be too wide. With `spare`, the table fits
    the terminal: it omits empty columns and then the `spare` columns as far as necessary, and wraps long cells.
    """
    if as_json:
        for item in items:
            print_json(item)
    elif sys.stdout.isatty():
        _print_table(items, terminal_columns or columns, title, spare)
    else:
        for item in items:
            print_line("\t".join(format_cell(item.get(column)) for column in columns))


def print_section(title: str, items: Iterable[Row], columns: Sequence[str], spare: Sequence[str] | None = None) -> None:
    """Print a titled table on a terminal, or lines prefixed with the title in a pipe. Print nothing without items."""
    all_items = list(items)
    if all_items and sys.stdout.isatty():
        _print_table(all_items, columns, title, spare)
    else:
        for item in all_items:
            print_line("\t".join((title, *(format_cell(item.get(column)) for column in columns))))


def print_item(item: Row, as_json: bool, wraps: bool = False) -> None:
    """Print a dictionary as JSON, or with one line for each key and value.

    The keys of nested dictionaries are joined with dots. On a terminal, the values are aligned and get readable units,
    and `wraps` wraps long lines. In a pipe, a tab separates key and value.
    """
    if as_json:
        print_json(item)
        return

    flat = dict(_flatten(item))
    if sys.stdout.isatty():
        flat = {_format_title(key, flat): _format_with_unit(key, value) for key, value in flat.items()}
    # Clean the keys too, because a header name can contain newlines.
    pairs = [(format_cell(key), value) for key, value in flat.items()]
    # A width of 0 selects the format for pipes.
    key_width = max((len(key) for key, _ in pairs), default=0) if sys.stdout.isatty() else 0

    for key, value in pairs:
        line = f"{key:<{key_width}}  {format_cell(value)}" if key_width else f"{key}\t{format_cell(value)}"
        if wraps and key_width:
            from shutil import get_terminal_size  # Imported late to keep startup fast.
            from textwrap import fill

            line_width = max(get_terminal_size().columns, key_width + WRAPPED_MIN)
            line = fill(visible(line), line_width, subsequent_indent=" " * (key_width + 2), break_on_hyphens=False)
        print_line(line)


def format_cell(value: Any) -> str:
    """Format a value as a string without tabs or newlines."""
    value = jsonable(value)
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, (dict, list)):
        value = json.dumps(value, ensure_ascii=False)
    return str(value).replace("\t", " ").replace("\n", " ")


def _format_with_unit(name: str, value: Any) -> Any:
    """Format a time or size in a readable unit. Return other values unchanged."""
    if not isinstance(value, (int, float)) or isinstance(value, bool):
        return value
    if name.endswith(BYTES):
        return size_text(int(value))
    if not name.endswith(MS):
        return value
    if value >= FIRST_MOMENT_MS:
        return moment_text(int(value))

    magnitude = abs(value)
    # Show a whole number of seconds exactly, because it is usually a configured value. Round other durations.
    text = age_text(magnitude / 1000) if magnitude % 1000 else duration_text(int(magnitude))
    return f"-{text}" if value < 0 else text


def _format_title(name: str, names: Container[str]) -> str:
    """Return a column title without its `_ms` suffix, unless that would clash with another name in `names`."""
    short = name.removesuffix(MS)
    return name if short in names else short


def make_progress_bar() -> Progress:
    """Return a progress bar on stderr. It prints nothing if stderr is not a terminal."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    from ...client.display.console import make_console

    console = make_console(stderr=True)
    return Progress(
        # Markup is off because the description may contain text from a job.
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        console=console,
        disable=not console.is_terminal,
    )


@contextmanager
def show_count[T](items: Iterable[T], name: str) -> Iterator[Iterator[T]]:
    """Yield an iterator over `items` that shows a running count on stderr, on a terminal and after one second."""
    due_s = time.monotonic() + COUNTER_INTERVAL_S
    is_shown = False

    def count_items() -> Iterator[T]:
        nonlocal due_s, is_shown
        for number, item in enumerate(items):
            # Read the clock only once every COUNTER_STEP items.
            if not number % COUNTER_STEP and (now_s := time.monotonic()) >= due_s:
                due_s = now_s + COUNTER_INTERVAL_S
                is_shown = True
                click.echo(f"\r{number:,} {name}", nl=False, err=True)
            yield item

    try:
        yield count_items() if sys.stderr.isatty() else iter(items)
    finally:
        if is_shown:
            click.echo(CLEAR_LINE, nl=False, err=True)


def _flatten(item: Row, prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in item.items():
        if isinstance(value, Mapping):
            yield from _flatten(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def _print_table(items: Iterable[Row], columns: Sequence[str], title: str, spare: Sequence[str] | None) -> None:
    """Print items as a table on a terminal.

    If `spare` is None, all columns are shown. Otherwise the table is fitted to the terminal: first the empty columns
    and then the columns in `spare` are dropped as far as necessary, and long cells are wrapped.
    """
    from rich.table import Table
    from rich.text import Text

    from ...client.display.console import make_console

    console = make_console()
    table = Table(title=visible(title) or None, title_justify="left", box=None, padding=(0, 2, 0, 0), pad_edge=False)
    cells = _format_columns(items, columns, console.width)
    widths = _fit_columns(cells, spare, console.width)

    for name in widths:  # The first column stays on one line, because people copy ids from it.
        table.add_column(_format_header(name, columns), no_wrap=spare is None or name == columns[0], overflow="fold")
    for row in zip(*(cells[name] for name in widths), strict=True):
        table.add_row(*row)

    # Without `spare`, a wide table keeps its width, and the terminal wraps its lines: no column is hidden. Each column
    # has 2 characters of padding.
    width = sum(widths.values()) + 2 * len(widths) if spare is None else 0
    options = console.options.update(width=max(console.width, width))
    for segments in console.render_lines(table, options, pad=False):
        line = Text.assemble(*((segment.text, segment.style or "") for segment in segments))
        line.rstrip()  # A terminal would wrap trailing spaces into an empty line.
        console.print(line, soft_wrap=True)


def _format_header(name: str, names: Container[str]) -> Text:
    """Return the header of a table's column. Its name may be a key of a user's dictionary."""
    from rich.text import Text

    return Text(visible(format_cell(_format_title(name, names))))


def _format_columns(items: Iterable[Row], columns: Sequence[str], terminal_width: int) -> dict[str, list[Text]]:
    """Return the cells of each column as text with readable units, truncating the long ones."""
    from rich.text import Text

    cells: dict[str, list[Text]] = {column: [] for column in columns}
    for item in items:
        for column, texts in cells.items():
            value = _format_with_unit(column, item.get(column))
            text = Text(f"{value:.6g}" if isinstance(value, float) else visible(format_cell(value)))
            if column != "text":  # That column holds explanations. Other columns are wide enough for an address.
                text.truncate(max(CELL_MAX, terminal_width // 2), overflow="ellipsis")
            texts.append(text)
    return cells


def _fit_columns(cells: Mapping[str, list[Text]], spare: Sequence[str] | None, terminal_width: int) -> dict[str, int]:
    """Return the width of each column that is to be shown.

    Unless `spare` is None, drop first the empty columns and then those in `spare` while the table is too wide.
    """
    widths = {
        name: max([_format_header(name, cells).cell_len, *(text.cell_len for text in texts)])
        for name, texts in cells.items()
    }
    if spare is None:
        return widths

    empty_columns = [name for name, texts in cells.items() if {text.plain for text in texts} == {"-"}]
    for name in (*empty_columns, *spare):
        # A wide column can be wrapped to WRAPPED_MIN, and neighbouring columns are 2 characters apart.
        table_width = sum(min(width, WRAPPED_MIN) for width in widths.values()) + 2 * (len(widths) - 1)
        if table_width > terminal_width:
            widths.pop(name, None)
    return widths

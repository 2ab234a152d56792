"""The option --from of `job submit` and `job run`, which makes a job of each row of a table.

A "label" is a cell that is shown with the job's result. A column's "kind" is the type as which its cells are read.
"""

import json
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from difflib import get_close_matches
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NamedTuple

import click

from ...common.errors import InvalidArgument, NotFound, shown
from ...common.text.decoding import text_lines
from ...protocol.digits import drop_digits
from ..common import output
from ..common.flags import Decorated, apply_decorators
from ..common.json_text import parse_arguments

if TYPE_CHECKING:
    from ...common.spreadsheets.table_file import TableFile
    from ...compute.tasks.signature import Signature
    from .cells import Cells
    from .table_input import TableInput

DRY_RUN_JOBS_MAX: Final = 10  # The number of jobs that --dry-run prints.
JSON_HINT: Final = 'write one object on each line, such as {"x": 3}, or one array of objects'


class Row(NamedTuple):
    """The line number of a row, its values for the job, and its labels."""

    line: int
    values: dict[str, Any]
    labels: dict[str, Any]


def table_flags(function: Decorated) -> Decorated:
    """Add --from and the options for reading its file to a command. `Source.take` collects their values."""
    return apply_decorators(function, [
        click.option(
            "--from", "from_file", multiple=True, metavar="FILE",
            help="Submit one job for each row of a CSV, TSV, .xlsx, .json or .jsonl file, which may be compressed "
            "with gzip. Pass - for stdin. May be repeated.",
        ),
        click.option("--sheet", metavar="NAME", help="Sheet of the workbook.  [default: the only one with contents]"),
        click.option("--header-line", type=click.IntRange(1), metavar="N", help="Line that names the columns."),
        click.option("--delimiter", metavar="CHAR", help="Character between the cells, or `tab`."),
        click.option("--decimal", type=click.Choice([".", ","]), help="Decimal separator of the numbers."),
        click.option("--date-format", metavar="FORMAT", help="Format of the dates, such as %d/%m/%Y."),
        click.option("--encoding", metavar="NAME", help="Encoding of a CSV file, such as cp1252.  [default: UTF-8]"),
        click.option("--skip-totals", is_flag=True, help="Leave out the rows that may be totals of other rows."),
        click.option(
            "--type", "types", multiple=True, metavar="COLUMN=TYPE",
            help="Read a column as str, int, float, bool, date, datetime or json. May be repeated.",
        ),
        click.option("--dry-run", is_flag=True, help="Check the jobs and print the first ten, but submit nothing."),
    ])  # fmt: skip


@contextmanager
def open_input(path: str) -> Iterator[BinaryIO]:
    """Open a file that the user has named, or stdin for "-". Raises NotFound or InvalidArgument."""
    if path == "-":
        yield sys.stdin.buffer
        return
    try:
        file = open(path, "rb")  # noqa: SIM115  # Only errors of opening are translated.
    except FileNotFoundError as error:
        raise NotFound(f"there is no file {path}", "name a file, or - for stdin") from error
    except OSError as error:
        raise InvalidArgument(f"{path} cannot be read: {error.strerror}", "name another file") from error
    with file:
        yield file


class Source(NamedTuple):
    """A file of --from, and the options for reading it."""

    from_file: str
    sheet: str | None
    header_line: int | None
    delimiter: str | None
    decimal: str | None
    types: Sequence[str]
    as_json: bool
    date_format: str | None = None
    encoding: str | None = None
    skip_totals: bool = False

    @classmethod
    def take(cls, values: dict[str, Any], as_json: bool) -> list[Source]:
        """Remove the options from a command's `values`, and return a source for each different file of --from."""
        source_options = {name: values.pop(name) for name in cls._fields if name != "as_json"}
        if paths := source_options.pop("from_file"):
            return [cls(path, **source_options, as_json=as_json) for path in dict.fromkeys(paths)]
        if name := next((name for name, value in source_options.items() if value), None):
            flag = "--type" if name == "types" else f"--{name.replace('_', '-')}"
            raise InvalidArgument(f"{flag} is given without --from", "name a spreadsheet, such as --from params.csv")
        return []

    @contextmanager
    def name_in_errors(self, is_one_of_several: bool) -> Iterator[None]:
        """Add the file's name to each InvalidArgument that lacks it, if the command reads other files too."""
        try:
            yield
        except InvalidArgument as error:
            name = "stdin" if self.from_file == "-" else self.from_file
            if not is_one_of_several or name in error.message:
                raise
            raise InvalidArgument(f"{name}: {error.message}", error.hint) from error

    def iter_arguments(self, signature: Signature | None, labels: Sequence[str]) -> Iterator[Row]:
        """Yield the arguments of a task for each row, without the columns in `labels`, which become the row's labels.

        An empty cell leaves its argument out. If the task's `signature` requires the argument, it gets "" for a string,
        or None if its annotation allows that.
        """
        from .cells import LABEL, MISSING, kind_of  # Imported late to keep startup fast.

        with self._open() as content:
            if (objects := self._parse_json(content)) is not None:
                yield from _check_objects(objects, content.name, labels)
                return
            table, columns, row_names = self._read_table(content, signature, labels)

        names = [table.header.cells[column] for column in columns]
        for label in labels:
            _check_column(f"--label {label}", label, names)
        labels = [*dict.fromkeys([*row_names, *labels])]

        # The signature gives the kind of each column, and the values that replace empty cells.
        declared_kinds: dict[str, str | None] = {}
        empty_cell_values: dict[str, Any] = {}
        if signature is not None:
            _check_fit(table.name, [name for name in names if name not in labels], signature)
            declared_kinds |= {name: kind_of(signature.hints.get(name)) for name in names if name not in labels}
            string_names = [
                name for name in signature.required_names if name in names and signature.hints.get(name) is str
            ]
            # An empty cell gives "" for a required string, and None for a required argument that allows None.
            empty_cell_values = dict.fromkeys(string_names, "") | signature.blanks
            empty_cell_values = {name: blank for name, blank in empty_cell_values.items() if name in names}

        # Convert the cells of each row. MISSING stands for an empty cell.
        cells = self._make_cells(table, columns, declared_kinds | dict.fromkeys(labels, LABEL), signature)
        for line, texts in table.lines:
            values = (
                (name, cells.read_value(line, column, texts[column]))
                for column, name in zip(columns, names, strict=True)
            )
            row_values = {name: value for name, value in values if value is not MISSING}
            # Move the labels out of the values.
            row_labels = {name: row_values.pop(name) for name in labels if name in row_values}
            yield Row(
                line,
                row_values | {name: blank for name, blank in empty_cell_values.items() if name not in row_values},
                row_labels,
            )

    def iter_words(self) -> Iterator[Row]:
        """Yield each row with its cells as strings, which become words of a command.

        All columns are labels, too. The labels hold the cells' typed values, and omit the empty cells.
        """
        from .cells import MISSING, WORD  # Imported late to keep startup fast.

        with self._open() as content:
            if (objects := self._parse_json(content)) is not None:
                # A value that is not a string is passed as JSON.
                for line, row, _ in _check_objects(objects, content.name, ()):
                    yield Row(
                        line,
                        {name: value if type(value) is str else json.dumps(value) for name, value in row.items()},
                        drop_digits(row),
                    )
                return
            table, indexes, _ = self._read_table(content, None, ())

        columns = [(table.header.cells[index], index) for index in indexes]
        cells = self._make_cells(table, indexes, {name: WORD for name, _ in columns}, None)
        for line, texts in table.lines:
            labels = {
                name: value
                for name, index in columns
                if (value := cells.read_value(line, index, texts[index])) is not MISSING
            }
            words = {name: cells.read_word(index, texts[index]) for name, index in columns}
            yield Row(line, words, drop_digits(labels))

    def _make_cells(
        self, table: TableFile, columns: list[int], declared: dict[str, str | None], signature: Signature | None
    ) -> Cells:
        """Return the converter for the cells in `columns`, and print its notes for the user.

        `declared` maps column names to kinds, and --type overrides it.
        """
        from .cells import Cells

        if self.date_format and not {"%Y", "%y"} & {*re.findall("%.", self.date_format)}:
            raise InvalidArgument(f"--date-format {self.date_format!r} has no year", "give a format such as %d/%m/%Y")
        kinds = declared | self._parse_types([table.header.cells[column] for column in columns], signature)
        cells = Cells(table, columns, kinds, self.decimal, self.date_format)
        for text in cells.notes:
            self._print_note(text)
        return cells

    @contextmanager
    def _open(self) -> Iterator[TableInput]:
        from .table_input import unpack_table  # Imported late to keep startup fast.

        has_layout = any(option is not None for option in (self.sheet, self.header_line, self.delimiter))
        with open_input(self.from_file) as file, unpack_table(file, self.from_file, has_layout) as content:
            yield content

    def _parse_json(self, table_input: TableInput) -> Iterable[tuple[int, Any]] | None:
        """Return the numbered lines of JSON Lines or items of a JSON array, or None if the input is another table."""
        from ...common.spreadsheets.csv_rows import decode_table  # Imported late to keep startup fast.
        from ...common.spreadsheets.table_file import LINE_BYTES_MAX
        from .table_input import JSON_START, decode_start

        content, name = table_input
        if not isinstance(content, bytes):
            if self.encoding:
                raise InvalidArgument(f"--encoding is given, but {name} is JSON Lines", "save the file as UTF-8")
            lines = enumerate(text_lines(content, name, LINE_BYTES_MAX), 1)
            return ((n, parse_arguments(text, f"{name}, line {n}", JSON_HINT)) for n, text in lines if text.strip())

        start = decode_start(content)
        if self.header_line or self.delimiter or not start.startswith("["):
            return None
        try:
            return enumerate(parse_arguments(decode_table(content, name, self.encoding), name, JSON_HINT), 1)
        except InvalidArgument:
            if JSON_START.match(start):  # No table starts with `[{"`, so this is damaged JSON.
                raise
            return None

    def _read_table(
        self, table_input: TableInput, signature: Signature | None, labels: Sequence[str]
    ) -> tuple[TableFile, list[int], list[str]]:
        """Return the table with only its jobs, the indexes of its columns of values, and its columns of row names."""
        from ...common.spreadsheets.table_file import Layout, parse_table  # Imported late to keep startup fast.
        from .table_rows import LAYOUT_HINT, select_columns, select_rows

        delimiter = "\t" if self.delimiter in ("tab", "\\t") else self.delimiter
        if delimiter is not None and (len(delimiter) != 1 or delimiter in '"\r\n'):
            raise InvalidArgument(f"--delimiter is {delimiter!r}", "give one character, such as ';', or tab")
        required_names = () if signature is None else signature.required_names
        layout = Layout(delimiter, self.header_line, self.sheet, self.encoding, required_names, LAYOUT_HINT)
        assert isinstance(table_input.content, bytes)
        table = parse_table(table_input.content, table_input.name, layout)
        table, columns, row_names = select_columns(table, self.header_line is not None, self._print_note)

        names = _match_parameters(table.header.cells, signature, {*labels, *row_names})
        table = table._replace(header=table.header._replace(cells=names))
        kinds = self._parse_types([names[column] for column in columns], signature)
        string_columns = [name for name, kind in kinds.items() if kind == "str"]
        return select_rows(table, columns[0], string_columns, self.skip_totals, self._print_note), columns, row_names

    def _parse_types(self, names: Sequence[str], signature: Signature | None) -> dict[str, str | None]:
        """Return the kinds that --type declares, by column. Raise InvalidArgument for an unknown kind or column."""
        from .cells import KINDS

        kinds: dict[str, str | None] = {}
        for declaration in self.types:
            name, _, kind = declaration.rpartition("=")
            if kind not in KINDS or not name:
                raise InvalidArgument(
                    f"--type is {declaration!r}", f"write {names[0]}=TYPE, with one of {', '.join(KINDS)}"
                )
            (name,) = _match_parameters([name], signature, names)  # The column may have its parameter's name by now.
            _check_column(f"--type {declaration}", name, names)
            kinds[name] = kind
        return kinds

    def _print_note(self, text: str) -> None:
        output.print_note(json.dumps({"warning": text}) if self.as_json else text)


def _match_parameters(names: list[str], signature: Signature | None, labels: Collection[str]) -> list[str]:
    """Rename each column, except `labels`, to the parameter that differs only in case, spaces or hyphens."""
    from ...common.spreadsheets.table_file import fold_name

    if signature is None:
        return names
    free_parameters = sorted(signature.parameter_names - {*names})
    new_names = list[str]()
    for name in names:
        matches = [parameter for parameter in free_parameters if fold_name(parameter) == fold_name(name)]
        if name in signature.parameter_names or name in labels or not matches:
            new_names.append(name)
        elif len(matches) > 1:
            raise InvalidArgument(f"the column {name!r} could be {' or '.join(matches)}", "give it the exact name")
        elif matches[0] in new_names:
            problem = f"the columns {names[new_names.index(matches[0])]!r} and {name!r} could both be {matches[0]}"
            raise InvalidArgument(problem, "give one of them the exact name")
        else:
            new_names.append(matches[0])
    return new_names


def _check_objects(objects: Iterable[tuple[int, Any]], file: str, labels: Sequence[str]) -> Iterator[Row]:
    """Yield a row for each numbered JSON value. The keys in `labels` become the row's labels.

    Raise InvalidArgument if a value is not an object, if there are no values, or if no object has one of the labels.
    """
    columns: set[str] = set()
    for line, values in objects:
        if not isinstance(values, dict):
            raise InvalidArgument(f"{file}, line {line} is {shown(values)}", JSON_HINT)
        columns.update(values)
        row_labels = {name: values.pop(name) for name in labels if name in values}
        yield Row(line, values, row_labels)

    if not columns:
        raise InvalidArgument(f"{file} has no rows", JSON_HINT)
    for label in labels:
        _check_column(f"--label {label}", label, sorted(columns))


def _check_column(option: str, name: str, names: Sequence[str]) -> None:
    if name not in names:
        raise InvalidArgument(f"{option}: there is no column {name!r}", f"the columns are {', '.join(names[:30])}")


def _check_fit(file: str, names: Sequence[str], signature: Signature) -> None:
    """Raise InvalidArgument if the task has no parameter for one of the columns in `names`, and takes no **kwargs."""
    for name in names:
        if name not in signature.parameter_names and not signature.takes_any:
            similar = get_close_matches(name.lower(), signature.parameter_names - {*names}, 1)
            fix = f"rename it to {similar[0]}, or " if similar else ""
            raise InvalidArgument(
                f"{file} has the column {name!r}, but the task is {signature.text}",
                f"{fix}keep it in the results with --label {name!r}",
            )


def print_dry_run(first_jobs: Sequence[Mapping[str, Any] | str], count: int, as_json: bool) -> None:
    """Print the first jobs, each as a JSON object or a line of text, and say how many jobs there are."""
    for job in first_jobs[:DRY_RUN_JOBS_MAX]:
        if isinstance(job, str):
            output.print_line(job)
        else:
            output.print_json(job)
    if not as_json:
        output.print_note(f"{count:,} {'job' if count == 1 else 'jobs'} would be submitted")

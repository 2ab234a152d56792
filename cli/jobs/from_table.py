"""The option --from of `job submit` and `job run`, which makes a job of each row of a table.

A "label" is a cell that is shown with the job's result. A column's "kind" is the type as which its cells are read.
"""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NamedTuple, cast

import click

from ...common.errors import InvalidArgument, NotFound
from ...protocol.digits import drop_digits
from ..common import output
from ..common.flags import Decorated, apply_decorators

if TYPE_CHECKING:
    from ...common.spreadsheets.table_file import TableFile
    from ...compute.tasks.signature import Signature
    from .cells import Cells
    from .table_input import Objects

DRY_RUN_JOBS_MAX: Final = 10  # The number of jobs that --dry-run prints.
KINDS: Final = ("str", "int", "float", "bool", "date", "datetime", "json")
TABLE_OPTIONS: Final = ("sheet", "header_line", "delimiter", "decimal", "types", "date_format", "skip_totals")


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
        click.option(
            "--header-line", type=click.IntRange(1), metavar="N",
            help="Line that names the columns. If the task is known, the default is the first line that names all "
            "its required parameters.",
        ),
        click.option("--delimiter", metavar="CHAR", help="Character between the cells, or `tab`."),
        click.option("--decimal", type=click.Choice([".", ","]), help="Decimal separator of the numbers."),
        click.option(
            "--date-format", metavar="FORMAT",
            help="Format of the dates, such as %d/%m/%Y. Without it, dates may be written as 2026-03-31, 2026/03/31, "
            "31.3.2026, 31/03/2026, 3/31/2026 or 31 Mar 2026, and a time of day may follow.",
        ),
        click.option("--encoding", metavar="NAME", help="Encoding of a CSV file, such as cp1252.  [default: UTF-8]"),
        click.option("--skip-totals", is_flag=True, help="Leave out the rows that may be totals of other rows."),
        click.option(
            "--type", "types", multiple=True, metavar="COLUMN=TYPE",
            help="Read a column as str, int, float, bool, date, datetime or json. May be repeated.",
        ),
        click.option("--dry-run", is_flag=True, help="Check the jobs and print the first ten, but submit nothing."),
    ])  # fmt: skip


def open_input(path: str) -> BinaryIO:
    """Open a file that the user has named, or stdin for "-". Raises NotFound or InvalidArgument."""
    try:
        return cast(BinaryIO, click.open_file(path, "rb"))
    except FileNotFoundError as error:
        raise NotFound(f"there is no file {path}", "name a file, or - for stdin") from error
    except OSError as error:
        raise InvalidArgument(f"{path} cannot be read: {error.strerror}", "name another file") from error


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
            raise InvalidArgument(f"{_format_flag(name)} is given without --from", "name a file: --from params.csv")
        return []

    @property
    def name(self) -> str:
        """The name of the file in messages."""
        return "stdin" if self.from_file == "-" else self.from_file

    @contextmanager
    def name_in_errors(self, is_one_of_several: bool) -> Iterator[None]:
        """Add the file's name to each InvalidArgument that lacks it, if the command reads other files too."""
        try:
            yield
        except InvalidArgument as error:
            if not is_one_of_several or self.name in error.message:
                raise
            raise InvalidArgument(f"{self.name}: {error.message}", error.hint) from error

    def iter_arguments(self, signature: Signature | None, labels: Sequence[str]) -> Iterator[Row]:
        """Yield the arguments of a task for each row, without the columns in `labels`, which become the row's labels.

        An empty cell leaves its argument out. If the task's `signature` requires the argument, it gets "" for a string,
        or None if its annotation allows that.
        """
        with self._open() as content:
            if not isinstance(content, bytes):
                keys = set[str]()
                for number, values in content:
                    keys.update(values)
                    yield _split_labels(number, values, labels)
                _check_columns("--label", labels, sorted(keys))
                return

        table, cells, labels = self._read_table(content, signature, labels, is_command=False)
        blanks = dict[str, Any]()
        if signature is not None:
            blanks = {name: "" for name in signature.required_names if signature.hints.get(name) is str}
            blanks = {name: blank for name, blank in (blanks | signature.blanks).items() if name in table.names}
        for line in table:
            row = _split_labels(line.number, cells.read_values(line), labels)
            for name, blank in blanks.items():
                row.values.setdefault(name, blank)
            yield row

    def iter_words(self) -> Iterator[Row]:
        """Yield each row with its cells as strings, which become words of a command.

        All columns are labels, too. The labels hold the cells' typed values, and omit the empty cells.
        """
        with self._open() as content:
            if not isinstance(content, bytes):
                for number, values in content:
                    words = {name: value if type(value) is str else json.dumps(value) for name, value in values.items()}
                    yield Row(number, words, drop_digits(values))
                return

        table, cells, _ = self._read_table(content, None, (), is_command=True)
        for line in table:
            yield Row(line.number, cells.read_words(line), drop_digits(cells.read_values(line)))

    @contextmanager
    def _open(self) -> Iterator[Objects | bytes]:
        """Give the objects of a JSON file, or the bytes of another table. JSON refuses the options of other tables."""
        from .table_input import open_table  # Imported late to keep startup fast.

        with open_input(self.from_file) as file, open_table(file, self.name, self.encoding) as content:
            flags = [_format_flag(name) for name in TABLE_OPTIONS if getattr(self, name)]
            if flags and not isinstance(content, bytes):
                raise InvalidArgument(
                    f"{flags[0]} is given, but {self.name} is JSON, whose objects become jobs as they are",
                    f"leave out {flags[0]}, which is for CSV files and workbooks",
                )
            yield content

    def _read_table(
        self, data: bytes, signature: Signature | None, labels: Sequence[str], is_command: bool
    ) -> tuple[TableFile, Cells, list[str]]:
        """Return the table with only its jobs, the converter of its rows, and the labels with those of row names."""
        from ...common.spreadsheets.table_file import Layout, TableFile  # Imported late to keep startup fast.
        from .cells import LABEL, WORD, Cells, kind_of
        from .table_rows import LAYOUT_HINT, select_columns, skip_rows

        delimiter = "\t" if self.delimiter in ("tab", "\\t") else self.delimiter
        if delimiter is not None and (len(delimiter) != 1 or delimiter in '"\r\n'):
            raise InvalidArgument(f"--delimiter is {delimiter!r}", "give one character, such as ';', or tab")
        if self.date_format and "%y" not in self.date_format.lower():
            raise InvalidArgument(f"--date-format {self.date_format!r} has no year", "give a format such as %d/%m/%Y")
        types = self._parse_types()

        known_names = (signature and signature.required_names) or {*labels, *types}
        layout = Layout(delimiter, self.header_line, self.sheet, self.encoding, known_names, LAYOUT_HINT)
        table = TableFile(data, self.name, layout)
        columns, row_names = select_columns(table, self.header_line is not None, self._print_note)
        labels = [*dict.fromkeys([*row_names, *labels])]

        # --type overrides the other kinds. It may name a column as the file does, or as the task does.
        kinds: dict[str, str | None] = dict.fromkeys(labels, WORD if is_command else LABEL)
        if signature is not None:
            table.names = _match_parameters(table.names, signature, labels)
            types = dict(zip(_match_parameters([*types], signature, table.names), types.values(), strict=True))
            kinds = {name: kind_of(hint) for name, hint in signature.hints.items() if name in table.names} | kinds
        names = [table.names[column] for column in columns]
        _check_columns("--label", labels, names)
        _check_columns("--type", types, names)

        literal_columns = [column for column in columns if types.get(table.names[column]) == "str"]
        skip_rows(table, columns[0], literal_columns, self.skip_totals, self._print_note)
        if signature is not None:
            _check_fit(self.name, [name for name in names if name not in labels], signature)
        kinds |= types
        declared = {column: kinds.get(table.names[column], WORD if is_command else None) for column in columns}
        cells = Cells(table, declared, self.decimal, self.date_format)
        if cells.note:
            self._print_note(cells.note)
        return table, cells, labels

    def _parse_types(self) -> dict[str, str]:
        """Return the kinds that --type declares, by column. Raise InvalidArgument for an unknown kind."""
        kinds = {}
        for declaration in self.types:
            name, _, kind = declaration.rpartition("=")
            if kind not in KINDS or not name:
                raise InvalidArgument(f"--type is {declaration!r}", f"write COLUMN=TYPE, with {', '.join(KINDS)}")
            kinds[name] = kind
        return kinds

    def _print_note(self, text: str) -> None:
        output.print_note(json.dumps({"warning": text}) if self.as_json else text)


def _format_flag(name: str) -> str:
    return "--type" if name == "types" else f"--{name.replace('_', '-')}"


def _split_labels(line: int, values: dict[str, Any], labels: Sequence[str]) -> Row:
    return Row(line, values, {name: values.pop(name) for name in labels if name in values})


def _match_parameters(names: list[str], signature: Signature, labels: Collection[str]) -> list[str]:
    """Rename each column, except `labels`, to the parameter that differs only in case, spaces or hyphens."""
    from ...common.spreadsheets.header import fold_name

    free_parameters = sorted(signature.parameter_names - {*names})
    new_names = list[str]()
    for name in names:
        matches = [parameter for parameter in free_parameters if fold_name(parameter) == fold_name(name)]
        if name in signature.parameter_names or name in labels or not matches:
            matches = [name]
        elif len(matches) > 1 or matches[0] in new_names:
            problem = f"the column {name!r} could be {' or '.join(matches)}, but it is not the only match"
            raise InvalidArgument(problem, "give each column the exact name of its parameter")
        new_names += matches
    return new_names


def _check_columns(flag: str, requested: Collection[str], names: Sequence[str]) -> None:
    for name in requested:
        if name not in names:
            raise InvalidArgument(f"{flag}: there is no column {name!r}", f"the columns are {', '.join(names[:30])}")


def _check_fit(file: str, names: Sequence[str], signature: Signature) -> None:
    """Raise InvalidArgument if the task has no parameter for one of the columns in `names`, and takes no **kwargs."""
    for name in names:
        if name not in signature.parameter_names and not signature.takes_any:
            problem = f"{file} has the column {name!r}, but the task is {signature.text}"
            raise InvalidArgument(problem, f"rename it, or keep it in the results with --label {name!r}")


def print_dry_run(first_jobs: Sequence[Mapping[str, Any] | str], count: int, as_json: bool) -> None:
    """Print the first jobs, each as a JSON object or a line of text, and say how many jobs there are."""
    for job in first_jobs[:DRY_RUN_JOBS_MAX]:
        if isinstance(job, str):
            output.print_line(job)
        else:
            output.print_json(job)
    if not as_json:
        output.print_note(f"{count:,} {'job' if count == 1 else 'jobs'} would be submitted")

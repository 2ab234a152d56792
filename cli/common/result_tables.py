"""Prints or saves the tables of `penstock study results` and `penstock schedule results`."""

import shlex
import sys
from collections.abc import Iterable, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ...client.types.calls import SCALARS
from ...common.errors import InvalidArgument
from ...common.spreadsheets.csv_writer import LateName, Spreadsheet
from ...common.text.json_values import jsonable
from . import output

if TYPE_CHECKING:
    from ...executor.results.table import ResultTable

STDOUT: Final = "-"
ARRAY_ITEMS_MAX: Final = 1_000  # A table for the screen only describes a larger array.
WHOLE_VALUES: Final = "penstock.results() in Python has the whole values"


def show_results(table: ResultTable, csv: str | None, as_json: bool, without: Sequence[str] = ()) -> None:
    """Print a table, or save it in the file `csv`, which is "-" for stdout. Nothing is written until all is read.

    The columns in `without` are left out, together with the columns of their parts.
    """
    converter = _CellConverter(is_export=csv is not None or as_json, without=without)
    if csv is None:
        columns, rows = table.read_all()
        columns = [name for name in columns if converter.keeps(name)]
        rows = [converter.convert({name: row.get(name) for name in columns}) for row in rows]
        converter.check(has_rows=bool(rows))
        if not as_json and not sys.stdout.isatty():  # Other tables need no header in a pipe, but these columns vary.
            output.print_line("\t".join(map(output.format_cell, columns)))
        output.print_rows(rows, columns, as_json)
    else:
        _save_csv(table, csv, converter)

    for warning in (*table.warnings, *converter.list_warnings()):
        output.warn(warning, as_json)
    if csv not in (None, STDOUT) and not as_json:
        total = table.counts.total()
        output.print_note(f"{csv} has {total:,} row{'' if total == 1 else 's'}")


def _save_csv(table: ResultTable, target: str, converter: _CellConverter) -> None:
    """Write the table as CSV to the file `target`, or to stdout for "-". Record any warnings in `converter`."""
    _check_target(target)
    with Spreadsheet() as sheet:
        for row in table.iterate_rows():
            # A row has the job's arguments (`point`), its `result` and its `state`. LateName puts the state's columns
            # last.
            state = {LateName(name): value for name, value in row.state.items()}
            sheet.add(converter.convert(row.point | state), converter.convert(row.result))
        converter.check(has_rows=bool(table.counts))
        converter.warnings |= sheet.warnings
        # A table without rows gets only a header line.
        _write_lines(sheet.lines() if table.counts else [",".join(table.empty_columns).encode() + b"\r\n"], target)


def _check_target(target: str) -> None:
    """Raise InvalidArgument if a file cannot be written, before the slow work of reading all results."""
    path = Path(target).absolute()
    if target == STDOUT:
        return
    if path.is_dir():
        raise InvalidArgument(f"{target} is a directory", "name a file, such as results.csv")
    if not path.parent.is_dir():
        raise InvalidArgument(f"there is no directory {path.parent}", "name a file, such as results.csv")


def _write_lines(lines: Iterable[bytes], target: str) -> None:
    """Write `lines` to the file `target`, or to stdout for "-". Raise InvalidArgument if the file cannot be written."""
    if target == STDOUT:
        output.binary_stdout().writelines(lines)
        sys.stdout.flush()
        return
    try:
        with open(target, "wb") as file:
            file.writelines(lines)
    except OSError as error:
        raise InvalidArgument(f"{target} cannot be written: {error.strerror}", "name another file") from error


class _CellConverter:
    """Converts cells to the types of JSON, and notes what is lost by that.

    An export, which is CSV or JSON, has each value whole or is refused. A table for the screen may describe a value.
    """

    def __init__(self, is_export: bool, without: Sequence[str]) -> None:
        self.warnings: set[str] = set()
        self._is_export = is_export
        self._described_columns: set[str] = set()
        self._refused_types: dict[str, str] = {}  # for each column that an export cannot hold, the name of a type in it
        self._without = without
        self._unmatched = {*without}

    def keeps(self, column: str) -> bool:
        """Return whether the table has this column, because the user has not left it out."""
        matches = [name for name in self._without if column == name or column.startswith(f"{name}.")]
        self._unmatched.difference_update(matches)
        return not matches

    def check(self, has_rows: bool) -> None:
        """Raise InvalidArgument if an export cannot hold some columns, or if a column to leave out does not exist."""
        if self._unmatched and has_rows:
            raise InvalidArgument(
                f"the table has no column {', '.join(sorted(self._unmatched))}",
                "give --without the name of a column as the table shows it, such as result.model",
            )
        if self._refused_types:
            contents = ", and ".join(f"the column {name} has a {kind}" for name, kind in self._refused_types.items())
            options = shlex.join(word for name in self._refused_types for word in ("--without", name))
            raise InvalidArgument(
                f"{contents} that CSV and JSON cannot hold",
                f"add `{options}` to get the rest of the table. {WHOLE_VALUES}: save its data frame with "
                ".to_pickle('results.pkl')",
            )

    def convert(self, cells: dict[str, Any]) -> dict[str, Any]:
        if self._without:
            cells = {column: value for column, value in cells.items() if self.keeps(column)}
        if SCALARS.issuperset(map(type, cells.values())):
            return cells
        return {column: self._convert_cell(column, value) for column, value in cells.items()}

    def list_warnings(self) -> list[str]:
        warnings = sorted(self.warnings)
        if self._described_columns:
            columns = ", ".join(sorted(self._described_columns))
            warnings.append(f"large arrays and other objects are only described in {columns}: {WHOLE_VALUES}")
        return warnings

    def _convert_cell(self, column: str, value: Any) -> Any:
        """Return a cell's value as a JSON type, or describe it. If an export cannot hold it, `check` will raise."""
        if type(value) in SCALARS:
            return value
        if isinstance(value, datetime):
            return value.isoformat()
        if not self._is_export and _count_items(value) > ARRAY_ITEMS_MAX:
            return self._describe(column, value)
        try:
            return jsonable(value, keeps_names=True)
        except InvalidArgument, RecursionError:  # The value is an unknown container, or contains itself.
            if self._is_export:
                self._refused_types.setdefault(column, type(value).__name__)
            return self._describe(column, value)

    def _describe(self, column: str, value: Any) -> str:
        self._described_columns.add(column)
        if hasattr(type(value), "shape"):
            name = value.dtype if hasattr(type(value), "dtype") else type(value).__name__
            return f"{name}{[*value.shape]}"
        return f"<{type(value).__name__}>"


def _count_items(value: Any) -> int:
    """Return the number of items in an array or a data frame, and 0 for other values."""
    size = value.size if hasattr(type(value), "size") else 0
    return size if isinstance(size, int) else 0

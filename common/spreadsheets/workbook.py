"""Reads one sheet of an Excel workbook as rows of strings.

In read-only mode, openpyxl tells nothing of merged cells and hidden rows, and pads each row up to its last formatted
cell. So this module uses the parser behind that mode.
"""

import io
import re
import warnings
import zipfile
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing
from datetime import date, datetime, time
from typing import Any, Final, NamedTuple

from openpyxl import load_workbook
from openpyxl.cell.read_only import ReadOnlyCell
from openpyxl.worksheet._reader import FORMULA_TAG, WorkSheetParser

from ..errors import InvalidArgument
from .csv_rows import Line
from .csv_writer import Text
from .numerals import Number

UNPACKED_MAX: Final = 2 << 30
# A program that writes formulas without calculating them asks the spreadsheet to do so. XlsxWriter then stores 0.
UNCALCULATED: Final = re.compile(rb"""fullCalcOnLoad=["'](1|true)""")
CONTROL: Final = re.compile(r"_x(00[01][0-9A-F])_")  # A workbook stores a carriage return like this.


class Sheet(NamedTuple):
    """The rows that are not empty, with a cell for each of the sheet's `columns` that has contents.

    `merged` has openpyxl's range for each merged cell, and `hidden` has the numbers of the hidden rows.
    """

    name: str
    lines: list[Line]
    columns: list[int]
    merged: list[Any]
    hidden: list[int]

    def fill_merged(self, header: Line) -> None:
        """Copy the value of each merged cell below the header into the rows and columns that the cell spans.

        Raises InvalidArgument if a merged cell with a value spans all columns.
        """
        for area in self.merged:
            # Translate the sheet's row and column numbers to indexes into `lines` and into the cells of a line. A line
            # is a tuple that starts with its number, so `(number,)` sorts just before it.
            first, end = (bisect_left(self.lines, (number,)) for number in (area.min_row, area.max_row + 1))
            indexes = range(bisect_left(self.columns, area.min_col), bisect_left(self.columns, area.max_col + 1))
            if area.min_row <= header.number or first == end or not indexes:
                continue  # The cell is not below the header, or it covers only empty rows or columns.

            # Fill only the first column, and the columns that have a name in the header.
            named_indexes = [index for index in indexes if header.cells[index] or index == indexes[0]]
            value = self.lines[first].cells[indexes[0]]  # The file has the value only in the top left cell.
            if value and len(named_indexes) > 1 and len(named_indexes) >= sum(map(bool, header.cells)):
                raise InvalidArgument(
                    f"{self.name}: the merged cell {area.coord} spans all columns, as a heading or a footnote does",
                    "delete its row",
                )

            for line in self.lines[first:end]:
                for index in named_indexes:
                    line.cells[index] = value


def read_sheet(data: bytes, name: str, sheet: str | None) -> Sheet:
    """Read the sheet with the title `sheet` from the bytes of a workbook, whose file is called `name`.

    Without `sheet`, only one visible sheet may have contents. Raises InvalidArgument.
    """
    try:
        archive = zipfile.ZipFile(io.BytesIO(data))
        if sum(member.file_size for member in archive.infolist()) > UNPACKED_MAX:
            raise InvalidArgument(
                f"{name} unpacks to more than {UNPACKED_MAX >> 30} GiB", "split it into several files"
            )

        # Find out whether the stored results of formulas can be trusted.
        workbook_parts = [member for member in archive.namelist() if member.endswith("workbook.xml")]
        is_calculated = not any(UNCALCULATED.search(archive.read(member)) for member in workbook_parts)

        with (
            warnings.catch_warnings(action="ignore", category=UserWarning),  # These concern styles and extensions.
            closing(load_workbook(io.BytesIO(data), read_only=True, data_only=True)) as book,
        ):
            return _read_rows(_Parser(_select_sheet(book, name, sheet)), name, is_calculated)
    except InvalidArgument:
        raise
    except Exception as error:  # openpyxl passes on whatever its ZIP and XML parsers raise.
        raise InvalidArgument(f"{name} is not a readable Excel workbook: {error}", "save it as .xlsx or CSV") from error


class _Parser(WorkSheetParser):  # type: ignore[misc]
    def __init__(self, sheet: Any) -> None:
        book = sheet.parent
        self._sheet = sheet
        super().__init__(
            sheet._get_source(), sheet._shared_strings, True, book.epoch, book._date_formats, book._timedelta_formats
        )

    def parse_cell(self, element: Any) -> tuple[Any, bool]:
        return ReadOnlyCell(self._sheet, **super().parse_cell(element)), element.find(FORMULA_TAG) is not None

    def rows(self) -> Iterator[tuple[int, list[tuple[Any, bool]]]]:
        """Yield the number of each row, and the cells that the file has for it, each with whether it is a formula."""
        with self.source:
            yield from self.parse()


def _read_rows(parser: _Parser, name: str, is_calculated: bool) -> Sheet:
    """Read the rows of a sheet that are not empty, and leave out the empty columns.

    Raises InvalidArgument if a cell has an error, or a formula without a result. If the workbook's formulas were never
    calculated (`is_calculated` is false), a result of 0 is only a placeholder and counts as missing.
    """
    rows = list[tuple[int, dict[int, str]]]()  # Each row's number, and its strings by column number.
    hidden = list[int]()
    for number, cells in parser.rows():
        for cell, is_formula in cells:
            if cell.data_type == "e":
                # The cell has an error such as #DIV/0!.
                raise InvalidArgument(f"{name}, cell {cell.coordinate} is {cell.value}", "fix or empty the cell")
            is_empty = cell.value is None and cell.data_type != "str"  # "str" marks a formula whose result is "".
            if is_formula and (is_empty or (not is_calculated and type(cell.value) is int and not cell.value)):
                raise InvalidArgument(
                    f"{name}, cell {cell.coordinate} has a formula without a result",
                    "open the file in a spreadsheet, recalculate it, and save it again",
                )

        # Keep the cells that are not empty. The parser has stored the row's attributes under its number.
        is_hidden = parser.row_dimensions.pop(str(number), {}).get("hidden") in ("1", "true")
        row = {cell.column: text for cell, _ in cells if (text := _format_cell(cell))}
        if row:
            rows.append((number, row))
            hidden += [number] * is_hidden  # Adds the number only if the row is hidden.

    # Give each row a cell for every column that has contents anywhere.
    columns = sorted({column for _, row in rows for column in row})
    lines = [Line(number, [row.get(column, "") for column in columns]) for number, row in rows]
    return Sheet(name, lines, columns, [*parser.merged_cells.mergeCell] if parser.merged_cells else [], hidden)


def _select_sheet(book: Any, name: str, title: str | None) -> Any:
    """Return the sheet with this title. Without a title, return the only visible sheet that has contents.

    If no visible sheet has contents, return the first sheet. Raises InvalidArgument if the title is unknown, or if
    several sheets have contents. `name` is the file's name, for error messages.
    """
    if title is not None:
        if title not in (titles := [sheet.title for sheet in book.worksheets]):
            raise InvalidArgument(f"{name} has no sheet {title!r}", f"its sheets are {', '.join(map(repr, titles))}")
        return book[title]

    filled_sheets = [
        sheet
        for sheet in book.worksheets
        if sheet.sheet_state == "visible"
        and any(cell.value is not None for _, row in _Parser(sheet).rows() for cell, _ in row)
    ]
    if len(filled_sheets) > 1:
        raise InvalidArgument(
            f"{name} has the sheets {', '.join(repr(sheet.title) for sheet in filled_sheets)}",
            f"choose one with --sheet {filled_sheets[0].title!r} if the command has that option, or save it as CSV",
        )
    return (filled_sheets or book.worksheets)[0]


def _format_cell(cell: Any) -> str:
    """Return the value of a cell as a string. The subclasses `Number` and `Text` tell how the file stores it."""
    value = cell.value
    if type(value) is int and value >= 0 and re.fullmatch("00+", cell.number_format or ""):
        return str(value).zfill(len(cell.number_format))  # The sheet shows 007.
    if type(value) in (int, float):
        return Number(value)
    # Midnight stands for a date without a time.
    if isinstance(value, datetime) and value.time() == time():
        value = value.date()
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, str):
        return Text(CONTROL.sub(lambda match: chr(int(match[1], 16)), value).strip())
    return "" if value is None else str(value)

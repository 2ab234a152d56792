"""Reads one sheet of an Excel workbook as rows of strings.

The workbook is opened twice. openpyxl's read-only mode finds the filled cells and the formulas, without visiting the
area that is only formatted. Its normal mode has the results of formulas, the merged cells and the hidden rows.
"""

import io
import re
import warnings
import zipfile
from contextlib import closing
from datetime import date, datetime, time
from typing import Any, Final

from openpyxl import load_workbook

from ..errors import InvalidArgument
from .csv_rows import Line
from .csv_writer import Text
from .numerals import Number

UNPACKED_MAX: Final = 2 << 30
# A program that writes formulas without calculating them asks the spreadsheet to do so. XlsxWriter then stores 0.
UNCALCULATED: Final = re.compile(rb"""fullCalcOnLoad=["'](1|true)""")
CONTROL: Final = re.compile(r"_x(00[01][0-9A-F])_")  # A workbook stores a carriage return like this.


class Sheet:
    """The `lines` of a sheet that are not empty, and the numbers of its `hidden` rows. Raises InvalidArgument."""

    def __init__(self, data: bytes, name: str, title: str | None) -> None:
        """Read the sheet with this title from the bytes of a file. Without a title, read the only one with contents."""
        self._name = name
        try:
            archive = zipfile.ZipFile(io.BytesIO(data))
            if sum(member.file_size for member in archive.infolist()) > UNPACKED_MAX:
                raise InvalidArgument(f"{name} unpacks to more than 2 GiB", "split it into several files")
            parts = [archive.read(member) for member in archive.namelist() if member.endswith("workbook.xml")]
            with warnings.catch_warnings(action="ignore", category=UserWarning):  # These concern styles.
                with closing(load_workbook(io.BytesIO(data), read_only=True)) as book:
                    title, filled_cells = self._select_sheet(book, title)
                sheet = load_workbook(io.BytesIO(data), data_only=True)[title]
        except InvalidArgument:
            raise
        except Exception as error:  # openpyxl passes on whatever its ZIP and XML parsers raise.
            problem = f"{name} is not a readable Excel workbook: {error}"
            raise InvalidArgument(problem, "save it as .xlsx or CSV") from error

        self._is_calculated = not any(map(UNCALCULATED.search, parts))
        self._merged = sheet.merged_cells.ranges
        self._columns = sorted({column for _, column, _ in filled_cells})
        indexes = {column: index for index, column in enumerate(self._columns)}
        self._rows = dict[int, list[str]]()
        for row, column, is_formula in filled_cells:
            if text := self._format_cell(sheet.cell(row, column), is_formula):
                self._rows.setdefault(row, [""] * len(indexes))[indexes[column]] = text
        self.lines = [Line(*row) for row in self._rows.items()]
        self.hidden = [row for row, layout in sheet.row_dimensions.items() if layout.hidden and row in self._rows]

    def fill_merged(self, header: Line) -> None:
        """Copy the value of each merged cell below the header into the rows and the named columns that it spans."""
        for area in self._merged:
            indexes = [index for index, column in enumerate(self._columns) if area.min_col <= column <= area.max_col]
            rows = [self._rows[row] for row in range(area.min_row, area.max_row + 1) if row in self._rows]
            if area.min_row <= header.number or not rows or not indexes:
                continue
            value = rows[0][indexes[0]]
            indexes = [index for index in indexes if header.cells[index] or index == indexes[0]]
            if value and len(indexes) >= max(2, sum(map(bool, header.cells))):
                problem = f"the merged cell {area.coord} spans all columns, as a heading or a footnote does"
                raise InvalidArgument(f"{self._name}: {problem}", "delete its row")
            for cells in rows:
                for index in indexes:
                    cells[index] = value

    def _select_sheet(self, book: Any, title: str | None) -> tuple[str, list[tuple[int, int, bool]]]:
        """Return the sheet's title. For each filled cell, also return its row, its column and if it is a formula."""
        if title is not None and title not in book.sheetnames:
            titles = ", ".join(map(repr, book.sheetnames))
            raise InvalidArgument(f"{self._name} has no sheet {title!r}", f"its sheets are {titles}")

        filled_sheets = {}
        for sheet in book.worksheets:
            if sheet.title == title or (title is None and sheet.sheet_state == "visible"):
                sheet.reset_dimensions()
                cells = (cell for row in sheet.iter_rows() for cell in row if cell.value is not None)
                if positions := [(cell.row, cell.column, cell.data_type == "f") for cell in cells]:
                    filled_sheets[sheet.title] = positions

        title = next(iter(filled_sheets), book.worksheets[0].title)
        if len(filled_sheets) > 1:
            raise InvalidArgument(
                f"{self._name} has the sheets {', '.join(map(repr, filled_sheets))}",
                f"choose one with --sheet {title!r} if the command has that option, or save it as CSV",
            )
        return title, filled_sheets.get(title, [])

    def _format_cell(self, cell: Any, is_formula: bool) -> str:
        """Return the value of a cell as a string. The subclasses `Number` and `Text` tell how the file stores it."""
        value = cell.value
        if cell.data_type == "e" and value != "#N/A":
            raise InvalidArgument(f"{self._name}, cell {cell.coordinate} is {value}", "fix or empty the cell")
        is_empty = value is None and cell.data_type != "str"  # "str" marks a formula whose result is "".
        if is_formula and (is_empty or (not self._is_calculated and type(value) is int and value == 0)):
            raise InvalidArgument(
                f"{self._name}, cell {cell.coordinate} has a formula without a result",
                "open the file in a spreadsheet, recalculate it, and save it again",
            )

        if value is None or cell.data_type == "e":
            return ""
        if type(value) is int and value >= 0 and re.fullmatch("00+", cell.number_format):
            return str(value).zfill(len(cell.number_format))  # The sheet shows 007.
        if type(value) in (int, float):
            return Number(value)
        if isinstance(value, datetime) and value.time() == time():  # Midnight stands for a date without a time.
            value = value.date()
        if isinstance(value, (date, time)):
            return value.isoformat()
        if isinstance(value, str):
            return Text(CONTROL.sub(lambda match: chr(int(match[1], 16)), value).strip())
        return str(value)

"""Reads one sheet of an Excel workbook as rows of strings.

openpyxl's read-only mode reads the cells quickly, without visiting the area that is only formatted. Only its slow
normal mode has the merged cells, so that mode reads a copy of the workbook whose sheets are empty.
"""

import io
import re
import warnings
import zipfile
from datetime import date, datetime, time
from itertools import chain
from typing import Any, Final

from openpyxl import load_workbook

from ..errors import InvalidArgument
from .csv_rows import Line
from .csv_writer import Text
from .numerals import Number

UNPACKED_MAX: Final = 2 << 30
# A program that writes formulas without calculating them asks the spreadsheet to do so. XlsxWriter then stores 0.
UNCALCULATED: Final = re.compile(rb"""fullCalcOnLoad=["'](1|true)""")
FORMULA: Final = re.compile(rb"[/:]f>|[<:]f [^>]*/>")  # The end of a formula in the XML of a sheet.
NO_RESULT: Final = re.compile(rb"(?:%s)(?!<v>[^<])" % FORMULA.pattern)
SHEET_DATA: Final = re.compile(rb"<(\w+:)?sheetData>.*sheetData>", re.DOTALL)
CONTROL: Final = re.compile(r"_x(00[01][0-9A-F])_")  # A workbook stores a carriage return like this.


class Sheet:
    """The `lines` of a sheet that are not empty. Raises InvalidArgument."""

    def __init__(self, data: bytes, name: str, title: str | None) -> None:
        """Read the sheet with this title from the bytes of a file. Without a title, read the only one with contents."""
        self._name = name
        try:
            with warnings.catch_warnings(action="ignore", category=UserWarning):  # These concern styles.
                cells, self._merged = self._load(data, title)
        except InvalidArgument:
            raise
        except Exception as error:  # openpyxl passes on whatever its ZIP and XML parsers raise.
            problem = f"{name} is not a readable Excel workbook: {error}"
            raise InvalidArgument(problem, "save it as .xlsx or CSV, or unpack it if it is an archive") from error

        self._columns = sorted({cell.column for cell in cells})
        indexes = {column: index for index, column in enumerate(self._columns)}
        self._rows = dict[int, list[str]]()
        for cell in cells:
            if text := self._format_cell(cell):
                self._rows.setdefault(cell.row, [""] * len(indexes))[indexes[cell.column]] = text
        self.lines = [Line(*row) for row in self._rows.items()]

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

    def _load(self, data: bytes, title: str | None) -> tuple[list[Any], list[Any]]:
        """Return the filled cells and the merged areas of the sheet, and check that each formula has a result."""
        archive = zipfile.ZipFile(io.BytesIO(data))
        if sum(member.file_size for member in archive.infolist()) > UNPACKED_MAX:
            raise InvalidArgument(f"{self._name} unpacks to more than 2 GiB", "split it into several files")
        parts = {member: archive.read(member) for member in archive.namelist()}
        title, cells = self._read_cells(data, title, has_results=True)

        # Reading the formulas takes as long again, so do it only if one of them may lack its result.
        is_uncalculated = any(map(UNCALCULATED.search, parts.values()))
        if any(map((FORMULA if is_uncalculated else NO_RESULT).search, parts.values())):
            results = {(cell.row, cell.column) for cell in cells if cell.value != 0 or not is_uncalculated}
            for cell in self._read_cells(data, title, has_results=False)[1]:
                if cell.data_type == "f" and (cell.row, cell.column) not in results:
                    problem = f"{self._name}, cell {cell.coordinate} has a formula without a result"
                    raise InvalidArgument(problem, "open the file in a spreadsheet, recalculate it, and save it again")

        with zipfile.ZipFile(empty_book := io.BytesIO(), "w") as copy:
            for member, part in parts.items():
                copy.writestr(member, SHEET_DATA.sub(b"", part))
        return cells, load_workbook(empty_book)[title].merged_cells.ranges

    def _read_cells(self, data: bytes, title: str | None, has_results: bool) -> tuple[str, list[Any]]:
        """Return the title and the filled cells of the sheet, with either the formulas or their results."""
        book = load_workbook(io.BytesIO(data), read_only=True, data_only=has_results)
        if title is not None and title not in book.sheetnames:
            titles = ", ".join(map(repr, book.sheetnames))
            raise InvalidArgument(f"{self._name} has no sheet {title!r}", f"its sheets are {titles}")

        filled_sheets = {}
        for sheet in book.worksheets:
            if sheet.title == title or (title is None and sheet.sheet_state == "visible"):
                sheet.reset_dimensions()
                cells = chain.from_iterable(sheet.iter_rows())
                # The type "str" marks the result of a formula, which is None in place of "".
                if filled_cells := [cell for cell in cells if cell.value is not None or cell.data_type == "str"]:
                    filled_sheets[sheet.title] = filled_cells

        title = next(iter(filled_sheets), title or book.worksheets[0].title)
        if len(filled_sheets) > 1:
            raise InvalidArgument(
                f"{self._name} has the sheets {', '.join(map(repr, filled_sheets))}",
                f"choose one with --sheet {title!r} if the command has that option, or save it as CSV",
            )
        return title, filled_sheets.get(title, [])

    def _format_cell(self, cell: Any) -> str:
        """Return the value of a cell as a string. The subclasses `Number` and `Text` tell how the file stores it."""
        value = cell.value
        if cell.data_type == "e" and value != "#N/A":
            raise InvalidArgument(f"{self._name}, cell {cell.coordinate} is {value}", "fix or empty the cell")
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

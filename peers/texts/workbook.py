"""Reads one sheet of an Excel workbook as rows of strings."""

from __future__ import annotations

import io
import re
import warnings
import zipfile
from collections.abc import Iterator
from contextlib import closing
from datetime import date, datetime, time
from typing import Any, Final

from openpyxl import load_workbook

from ..errors import InvalidArgument

UNPACKED_MAX: Final = 2 << 30

Rows = list[tuple[int, list[str]]]


def read_sheet(data: bytes, name: str, sheet: str | None) -> tuple[Rows, set[tuple[int, int]]]:
    """Return the numbered rows of a sheet, and the row number and column index of each cell that holds text.

    Without `sheet`, only one visible sheet may have contents. Raises InvalidArgument.
    """
    try:
        if sum(each.file_size for each in zipfile.ZipFile(io.BytesIO(data)).infolist()) > UNPACKED_MAX:
            raise InvalidArgument(
                f"{name} unpacks to more than {UNPACKED_MAX >> 30} GiB", "split it into several files"
            )
        with warnings.catch_warnings(action="ignore", category=UserWarning):  # These concern styles and extensions.
            return _read(data, name, sheet)
    except InvalidArgument:
        raise
    except Exception as error:  # openpyxl passes on whatever its ZIP and XML parsers raise.
        raise InvalidArgument(f"{name} is not a readable Excel workbook: {error}", "save it as .xlsx or CSV") from error


def _read(data: bytes, name: str, wanted: str | None) -> tuple[Rows, set[tuple[int, int]]]:
    rows: Rows = []
    texts: set[tuple[int, int]] = set()
    empty: set[tuple[int, int]] = set()
    with closing(load_workbook(io.BytesIO(data), read_only=True, data_only=True)) as book:
        sheet = _sheet(book, name, wanted)
        for cells in _rows(sheet):
            row = [""] * cells[-1].column
            for cell in cells:
                if cell.data_type == "e":
                    raise InvalidArgument(f"{name}, cell {cell.coordinate} is {cell.value}", "fix or empty the cell")
                row[cell.column - 1] = _text(cell.value)
                if type(cell.value) is int and cell.value >= 0 and re.fullmatch("00+", cell.number_format or ""):
                    row[cell.column - 1] = str(cell.value).zfill(len(cell.number_format))  # The sheet shows 007.
                if isinstance(cell.value, str):
                    texts.add((cell.row, cell.column - 1))
                elif cell.value is None and cell.data_type != "str":  # "str" marks a formula whose result is "".
                    empty.add((cell.row, cell.column))
            rows.append((cells[0].row, row))
    if empty:
        _check_formulas(data, name, sheet.title, empty)
    width = max((len(row) for _, row in rows), default=0)
    return [(number, row + [""] * (width - len(row))) for number, row in rows], texts


def _rows(sheet: Any) -> Iterator[list[Any]]:
    """Yield the cells that the file has for each row."""
    sheet.reset_dimensions()  # Some programs store a wrong size, which would hide rows.
    return filter(None, ([cell for cell in row if hasattr(cell, "column")] for row in sheet.iter_rows()))


def _sheet(book: Any, name: str, wanted: str | None) -> Any:
    if wanted is not None:
        if wanted not in (titles := [sheet.title for sheet in book.worksheets]):
            raise InvalidArgument(f"{name} has no sheet {wanted!r}", f"its sheets are {', '.join(map(repr, titles))}")
        return book[wanted]
    used = [
        sheet
        for sheet in book.worksheets
        if sheet.sheet_state == "visible" and any(cell.value is not None for row in _rows(sheet) for cell in row)
    ]
    if len(used) > 1:
        raise InvalidArgument(
            f"{name} has the sheets {', '.join(repr(sheet.title) for sheet in used)}",
            f"choose one with --sheet {used[0].title!r} if the command has that option, or save it as CSV",
        )
    return (used or book.worksheets)[0]


def _check_formulas(data: bytes, name: str, title: str, empty: set[tuple[int, int]]) -> None:
    """Raise InvalidArgument if a cell that looks empty has a formula that no spreadsheet has calculated."""
    with closing(load_workbook(io.BytesIO(data), read_only=True)) as book:
        for cell in (cell for row in _rows(book[title]) for cell in row):
            if cell.data_type == "f" and (cell.row, cell.column) in empty:
                raise InvalidArgument(
                    f"{name}, cell {cell.coordinate} has a formula without a result",
                    "open the file in a spreadsheet, and save it again",
                )


def _text(value: Any) -> str:
    if isinstance(value, datetime) and value.time() == time():
        value = value.date()
    if isinstance(value, (date, time)):
        return value.isoformat()
    return "" if value is None else str(value).strip()

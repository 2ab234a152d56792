"""Finds the time series in a table: the numeric columns, with the oldest row first.

An index, dates, remarks and totals are left out.
"""

import re
from typing import Any, Final

from ...common.errors import InvalidArgument
from ...common.spreadsheets.csv_rows import Line
from ...common.spreadsheets.dates import FORMATS, parse_date
from ...common.spreadsheets.numerals import POINT, is_number, parse_number
from ...common.spreadsheets.table_file import INDEX, TableFile
from ...common.spreadsheets.totals import find_totals

# Only the order of the rows matters here, so a date may lack its day or its century.
SHORT_FORMATS: Final = ("%Y-%m", "%m/%Y", "%b-%y", "%b %Y", "%B %Y", "%d.%m.%y", "%d/%m/%y", "%m/%d/%y")
# The names of columns that tell the time even if they hold plain numbers. A period may be a series too.
DATE_NAME: Final = re.compile(r"dat(e|um|etime)|timestamp", re.IGNORECASE)
PERIOD_NAME: Final = re.compile(r"time|day|tag|month|monat|year|jahr|week|period", re.IGNORECASE)


def find_series(table: TableFile) -> tuple[list[Line], list[int]]:
    """Return the rows in the order of time, and the indexes of the numeric columns. Raises InvalidArgument."""
    # Whole numbers, such as years, are accepted as names.
    if all(map(is_number, table.names)) and not any(map(str.isdecimal, table.names)):
        problem = f"{table.name}, line {table.header_line}: the header has numbers instead of names"
        raise InvalidArgument(problem, "the first line names the columns")
    lines = [*table]
    totals = find_totals(lines, 0) if lines else {}
    lines = [line for line in lines if not line.cells[0] or line.number not in totals]  # A gap is no total.

    series_indexes = []
    is_ordered = False
    for index, name in enumerate(table.names):
        column = [line.cells[index] for line in lines]
        is_index = index == 0 and bool(INDEX.fullmatch(name)) and all(map(str.isdecimal, column))
        readings = _read_dates(column)
        is_date = bool(readings or DATE_NAME.fullmatch(name))
        if (is_date or is_index or PERIOD_NAME.fullmatch(name)) and all(map(is_number, column)):
            readings = [[parse_number(cell.replace(",", POINT), POINT) for cell in column]]

        if readings and not is_ordered:  # The first column that may tell the time decides the order.
            is_ordered = True
            is_rising = any(sorted(moments) == moments for moments in readings)
            if not is_rising and any(sorted(moments, reverse=True) == moments for moments in readings):
                lines.reverse()
            elif not is_rising and is_date:
                problem = f"{table.name}: the dates in the column {name!r} are out of order"
                raise InvalidArgument(problem, "sort the rows by date, and write dates as 2026-03-01")
        if not ((is_date and readings) or is_index or _is_remark(column)):
            series_indexes.append(index)

    table.check_names(series_indexes)
    return lines, series_indexes


def _read_dates(column: list[str]) -> list[list[Any]]:
    """Return the column as dates, once for each format that reads all its cells."""
    readings = list[list[Any]]()
    if all(map(is_number, column)):  # 20260301 would pass for a date.
        return readings
    for date_format in (*FORMATS, *SHORT_FORMATS):
        if parse_date(column[0], date_format) and all(dates := [parse_date(cell, date_format) for cell in column]):
            readings.append([date.replace(tzinfo=None) for date in dates if date])
    return readings


def _is_remark(column: list[str]) -> bool:
    """Return whether this column holds text. Empty cells and short cells like `nan` count as missing numbers."""
    return any(len(cell) > 3 for cell in column) and not any(char.isdigit() for cell in column for char in cell)

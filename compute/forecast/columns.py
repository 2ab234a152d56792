"""Finds the time series in a table: the numeric columns, with the oldest row first.

An index, dates, remarks and a final row of totals are left out.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from typing import Final

from ...common.errors import InvalidArgument
from ...common.spreadsheets.numerals import is_number
from ...common.spreadsheets.table_file import INDEX, TableFile
from ...common.spreadsheets.totals import is_summary

_TIME: Final = r"(?:[T ,]+(\d\d?):(\d\d)(?::(\d\d(?:\.\d+)?))? ?([ap])?.*|\D.*)?"
YEAR_FIRST: Final = re.compile(rf"(\d{{4}})[-/.](\d\d?)[-/.](\d\d?){_TIME}", re.ASCII | re.IGNORECASE)
YEAR_LAST: Final = re.compile(rf"(\d\d?)[-/.](\d\d?)[-/.](\d{{4}}|\d\d){_TIME}", re.ASCII | re.IGNORECASE)
PERIOD: Final = re.compile(r"(\d{4})(?:[-/]|[- ]?[QWM])(\d\d?)", re.ASCII)  # A month, quarter or week.
MONTH_FIRST: Final = re.compile(r"Q?(\d\d?)[-/ ](\d{4})", re.ASCII)
MONTHS: Final = ("jan", "feb", "m[aä]r", "apr", "ma[iy]", "jun", "jul", "aug", "sep", "o[ck]t", "nov", "de[cz]")
# The names of columns that tell the time, even if they hold plain numbers such as Excel's serial dates.
TIME_NAME: Final = re.compile(r"dat(e|um|etime)|time(stamp)?|day|tag|month|monat|year|jahr|week|period", re.IGNORECASE)
DATE_NAME: Final = re.compile(r"dat(e|um|etime)|timestamp", re.IGNORECASE)
CENTURY_STARTS: Final = 69  # As in POSIX, two-digit years from here on are in the twentieth century.

Moment = tuple[float, ...]  # A sortable point in time, such as (year, month, day, hour, minute, second).


def series_of(table: TableFile) -> tuple[TableFile, list[int]]:
    """Return the table in the order of time, and the indexes of its numeric columns. Raises InvalidArgument."""
    lines = [*table.lines]
    if len(lines) > 1 and is_summary(lines[-1]):
        lines.pop()
    table = table._replace(lines=lines)

    series_indexes = []
    is_ordered = False
    has_index = _has_index(table)
    for index, name in enumerate(table.header.cells):
        column = table.column(index)
        is_unnamed_first = index == 0 and not name
        # `readings` has the column as moments, once for each way to read it. `is_time` means that it surely tells the
        # time.
        readings, is_time = _read_moments(name, column, is_unnamed_first)

        if readings and not is_ordered:  # The first column that may tell the time decides the order.
            if _is_newest_first(readings, table, index, must_know=is_time):
                table = table._replace(lines=lines[::-1])
            is_ordered = True

        # Every column is a series, unless it holds times, row labels or text.
        is_index = (index == 0 and has_index) or (is_unnamed_first and all(map(str.isdecimal, column)))
        if not (is_time or is_index or _is_remark(column)):
            series_indexes.append(index)

    table.check_names(series_indexes)
    return table, series_indexes


def _read_moments(name: str, column: list[str], is_unnamed_first: bool) -> tuple[list[list[Moment]], bool]:
    """Return the ways to read a column as moments, and whether it is certain that the column tells the time."""
    if column and (dates := [*_parse_dates(column)]):
        return dates, True
    if (TIME_NAME.fullmatch(name) or is_unnamed_first) and (numbers := _parse_numbers(column)):
        return numbers, DATE_NAME.fullmatch(name) is not None
    return [], False


def _has_index(table: TableFile) -> bool:
    """Return whether the first column is an index that pandas wrote, with labels or increasing integers."""
    column = table.column(0)
    if not column or len(table.header.cells) == 1 or INDEX.fullmatch(table.header.cells[0]) is None:
        return False
    if not all(map(str.isdecimal, column)):
        return not all(map(is_number, column))
    return all(int(a[:20]) < int(b[:20]) for a, b in pairwise(column))


def _parse_numbers(column: list[str]) -> list[list[Moment]]:
    with suppress(ValueError):
        return [[(float(cell.replace(",", ".")),) for cell in column]] if column else []
    return []


def _parse_dates(column: list[str]) -> Iterator[list[Moment]]:
    """Yield the column as sortable moments, once for each way in which all its cells can be read as dates."""
    # Each order lists the indexes of the pattern's groups for the year, the month and perhaps the day. With the year
    # last, either the month or the day may come first.
    for pattern, orders in (
        (YEAR_FIRST, [(0, 1, 2)]), (YEAR_LAST, [(2, 0, 1), (2, 1, 0)]), (PERIOD, [(0, 1)]), (MONTH_FIRST, [(1, 0)]),
    ):  # fmt: skip
        matches = [match.groups() for match in map(pattern.fullmatch, column) if match]
        if len(matches) == len(column):
            for order in orders:
                # The groups after the third hold the time of day.
                moments = [_make_moment([parts[index] for index in order], parts[3:]) for parts in matches]
                # Reject a reading with a month above 12. A date of two parts may have a week instead of a month.
                if len(order) == 2 or all(moment[1] <= 12 for moment in moments):
                    yield moments

    # Also try dates with the name of a month.
    month_moments = [moment for moment in map(_parse_named_month, column) if moment]
    if len(month_moments) == len(column):
        yield month_moments


def _make_moment(date: list[str], time: tuple[str | None, ...]) -> Moment:
    hour, minute, second, am_pm = time or (None,) * 4
    hours = int(hour or 0) if am_pm is None else int(hour or 0) % 12 + 12 * (am_pm.lower() == "p")
    return _parse_year(date[0]), *map(int, date[1:]), hours, int(minute or 0), float(second or 0)


def _parse_year(text: str) -> int:
    year = int(text)
    return year if len(text) > 2 else year + (1900 if year >= CENTURY_STARTS else 2000)


def _parse_named_month(cell: str) -> Moment | None:
    """Parse a date such as "Mar-26", "March 2026", "3 Mar 2026" or "Mar 3, 2026".

    Return (year, month) or (year, month, day), with months counted from 0. Return None if the cell is no such date.
    """
    # A date is short, so only the start of the cell is searched for words and numbers.
    names = re.findall(r"[^\W\d]+", cell[:40])
    numbers = re.findall(r"\d+", cell[:40])
    if len(names) != 1 or not 1 <= len(numbers) <= 2:
        return None
    month = next((index for index, name in enumerate(MONTHS) if re.match(name, names[0], re.IGNORECASE)), None)
    # Put the year last, since it may also come first, as in "2026 Mar 3".
    if len(numbers[0]) == 4:
        numbers.reverse()
    return None if month is None else (_parse_year(numbers[-1]), month, *map(int, numbers[:-1]))


def _is_newest_first(readings: list[list[Moment]], table: TableFile, column_index: int, must_know: bool) -> bool:
    """Return whether the moments descend. With `must_know`, raise InvalidArgument if they are in no order.

    `readings` has the column's moments once for each way to read them, such as day first and month first.
    """
    if any(sorted(moments) == moments for moments in readings):
        return False
    if any(sorted(moments, reverse=True) == moments for moments in readings):
        return True
    if not must_know:
        return False

    # For the error message, find the first row that goes against the overall direction.
    moments = readings[0]
    is_rising = moments[0] <= moments[-1]
    row = next(
        row
        for row in range(1, len(moments))
        if moments[row] != moments[row - 1] and (moments[row] > moments[row - 1]) != is_rising
    )
    line = [*table.lines][row]
    raise InvalidArgument(
        f"{table.describe_position(line.number, column_index)}: {line.cells[column_index]!r} is out of order",
        "sort the rows by date, and write dates as 2026-03-01",
    )


def _is_remark(column: list[str]) -> bool:
    """Return whether this column holds text. Empty cells and short cells like `nan` count as missing numbers."""
    return any(len(cell) > 3 for cell in column) and not any(char.isdigit() for cell in column for char in cell)

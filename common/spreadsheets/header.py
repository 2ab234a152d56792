"""Finds the header of a table, below its titles and comments."""

import calendar
import re
from collections.abc import Collection, Iterable
from itertools import dropwhile, islice
from typing import Final

from ..errors import InvalidArgument
from .csv_rows import Line
from .numerals import MISSING_MARKERS, NOT_FINITE, is_number

TOP_LINES: Final = 1_000  # The header is sought among this many rows.
NAME: Final = re.compile(r"[^\W\d][\w.-]*")
VALUE: Final = re.compile(r"[\d\W]+|\S+@\S+|\w+://\S+")  # A number, a date or an address, which names no column.


def fold_name(name: str) -> str:
    """Return a name in lower case, with underscores in place of spaces and hyphens."""
    return re.sub(r"[\s_-]+", "_", name.casefold())


def find_header(name: str, rows: Iterable[Line], number: int | None, names: Collection[str], raw: list[str]) -> Line:
    """Return the line with this number, or with all `names`, or else the first that is neither title nor comment.

    `raw` has the first lines of a CSV file as they were typed. Raises InvalidArgument if two lines could be the header.
    """
    lines = [*islice(dropwhile(lambda line: line.number < (number or 1), rows), TOP_LINES)]
    if not lines or number not in (None, lines[0].number):
        raise InvalidArgument(f"{name}, line {number or 1}: there is no header", "the first line names the columns")
    if number:
        return lines[0]

    width = max(map(_count_filled, [line for line in lines if line.cells[0][:1] != "#"] or lines))
    folded_names = {*map(fold_name, names)}
    for line in lines if names else ():
        if _count_filled(line) >= min(2, width) and folded_names <= {fold_name(cell[:200]) for cell in line.cells}:
            return line

    for index in range(len(lines) - 1):
        line, below, *later_lines = lines[index:]
        if line.cells[0].startswith("#") and line.cells[0] != "#":
            if _count_filled(line) == width and _is_commented_header(name, line, below, later_lines):
                return line
        elif _is_data(below):
            return line
        elif not _is_title(line, below, width, is_first=index == 0):
            if later_lines and _count_filled(below) == width and _may_be_title(line, below, later_lines, raw):
                raise _make_header_error(name, line, below, "a title")
            return line
    return lines[-1]


def _is_commented_header(name: str, line: Line, below: Line, later_lines: list[Line]) -> bool:
    """Return whether a line that starts with # is the header, as in the files of numpy.savetxt and in #SampleID."""
    if _is_data(below):
        return True
    has_names = len(line.cells) > 1 and all(map(NAME.fullmatch, line.cells[1:]))
    if has_names and NAME.match(line.cells[0], 1):
        return True
    if has_names and NAME.fullmatch(line.cells[0][2:]) and not any(map(_is_data, later_lines)):
        raise _make_header_error(name, line, below, "a comment")
    return False


def _is_title(line: Line, below: Line, width: int, is_first: bool) -> bool:
    """Return whether a line fills one cell, or is narrower than the table and followed by an empty line."""
    has_unnamed_index = is_first and width == 2 and not line.cells[0]  # The header `,x` fills one cell too.
    if _count_filled(line) == 1 < width and not has_unnamed_index:
        return True
    return _is_set_apart(line, below) and not any(line.cells[width - 1 :])


def _may_be_title(line: Line, below: Line, later_lines: list[Line], raw: list[str]) -> bool:
    """Return whether the table shows that a line of its full width may be a title, with the header below it."""
    if below.cells[0].startswith("#") or all(cell.isidentifier() and cell.islower() for cell in line.cells):
        return False
    raw_line, raw_below = ("".join(raw[row.number - 1 : row.number]) for row in (line, below))
    is_prose = ", " in raw_line and "," in raw_below and ", " not in raw_below and '"' not in raw_line
    if is_prose or (_is_set_apart(line, below) and not _is_set_apart(below, later_lines[0])):
        return True

    # Otherwise the line must start as a title does, and the line below must have nothing but different names.
    names = [cell for cell in below.cells if cell[:1].isalpha() and not VALUE.fullmatch(cell)]
    names = [cell for cell in names if cell.lower() not in MISSING_MARKERS and not NOT_FINITE.fullmatch(cell)]
    if not line.cells[0][:1].isupper() or len({*names}) < max(2, _count_filled(below)):
        return False

    # A title often names one month. A header stands out from the cells below it, which are values or have capitals.
    month_count = sum(word in calendar.month_name for word in " ".join(line.cells).split())
    rows = [row.cells for row in later_lines if len(row.cells) == len(below.cells) and row.cells != below.cells]
    columns = [[*filter(None, column)] for column in zip(below.cells, *rows, strict=True) if column[0]]
    is_above_values = any(len(cells) > 1 and all(map(VALUE.fullmatch, cells)) for _, *cells in columns)
    is_only_lower = all(top.islower() and cells and not any(map(str.islower, cells)) for top, *cells in columns)
    return month_count == 1 or is_above_values or is_only_lower


def _is_set_apart(line: Line, below: Line) -> bool:
    return below.number > line.number + 1 and not any("\n" in cell for cell in line.cells)


def _is_data(line: Line) -> bool:
    return any(map(is_number, line.cells)) and not line.cells[0].startswith("#")


def _count_filled(line: Line) -> int:
    return sum(map(bool, line.cells))


def _make_header_error(name: str, line: Line, below: Line, alternative: str) -> InvalidArgument:
    return InvalidArgument(
        f"{name}, line {line.number} could be {alternative} or the header",
        f"give --header-line {line.number} or --header-line {below.number}",
    )

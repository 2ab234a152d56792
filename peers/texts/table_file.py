"""Reads a table from a CSV, TSV or Excel file that was written by hand, by a spreadsheet or by pandas.

The reader finds the delimiter and the header. It skips titles and comments above the header, empty rows and empty
columns. It returns every cell as a string, and leaves its meaning to the caller.
"""

from __future__ import annotations

import csv
import io
import re
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from ..errors import InvalidArgument
from .decoding import text_of
from .numerals import COMMA, POINT, Doubtful, decimal_mark, is_number

BYTES_MAX: Final = 256 << 20
DELIMITERS: Final = (";", "\t", ",")
# The delimiter for a file with a single column. It is a control character that does not occur in the data.
NOTHING: Final = "\x1f"
SAMPLE_CHARS: Final = 20_000  # The number of characters from which the delimiter is guessed.
SAYS: Final = re.compile(r"sep=(.)\r?\n")  # The optional first line with which Excel declares the delimiter.
# The header of an index column that pandas has written, or has read back and written again.
INDEX: Final = re.compile(r"(Unnamed: \d+)?")
SUMMARY: Final = re.compile(
    r"((grand )?totals?|sum|summe|somme|gesamt(summe|ergebnis)?|insgesamt|ergebnis|mean|average|mittelwert):?", re.I
)
ZIP, OLD_EXCEL = b"PK\x03\x04", b"\xd0\xcf\x11\xe0"


class Line(NamedTuple):
    """The cells of a row, and its line number in the file."""

    number: int
    cells: list[str]


class TableFile(NamedTuple):
    """The header and rows of a file. All rows have as many cells as the header.

    `delimiter` is empty for a workbook. `titles` has the rows above the header, and `texts` has the line number and
    column index of each cell that a workbook stores as text. `repeats` has the numbers of the lines that were skipped
    because they repeat the header. Cells have no spaces around them. If such spaces were inside quotation marks,
    `padded` has the whole string, by line number and column index.
    """

    name: str
    header: Line
    lines: list[Line]
    delimiter: str
    titles: list[Line]
    texts: frozenset[tuple[int, int]]
    repeats: list[int]
    padded: dict[tuple[int, int], str]

    def column(self, place: int) -> list[str]:
        return [line.cells[place] for line in self.lines]

    def where(self, line: int, place: int) -> str:
        """Describe the position of a cell for an error message."""
        return f"{self.name}, line {line}, column {self.header.cells[place]!r}"

    def decimal_mark(self, places: Iterable[int], hint: str) -> str:
        """Return the decimal separator of the numbers in these columns, or raise InvalidArgument with `hint`."""
        cells = [(line.number, line.cells[place], place) for place in places for line in self.lines]
        try:
            return decimal_mark((cell[:2] for cell in cells), self.delimiter not in (";", "\t"))
        except Doubtful as error:
            marked = (cell for cell in cells if cell[0] == error.lines[-1] and (POINT in cell[1] or COMMA in cell[1]))
            _, text, place = next(marked)
            raise InvalidArgument(
                f"{self.name}, line {' and '.join(map(str, error.lines))}: a comma or point there could be a decimal "
                f"mark or a thousands separator, as in {text!r} in the column {self.header.cells[place]!r}",
                hint,
            ) from error

    def has_index(self) -> bool:
        """Return whether the first column is an index that pandas wrote, with labels or increasing integers."""
        column = self.column(0)
        if not column or len(self.header.cells) == 1 or INDEX.fullmatch(self.header.cells[0]) is None:
            return False
        if not all(map(str.isdecimal, column)):
            return not all(map(is_number, column))
        return all(int(a[:20]) < int(b[:20]) for a, b in pairwise(column))

    def has_summary(self) -> bool:
        """Return whether the last row starts with a word such as Total."""
        cells = self.lines[-1].cells if len(self.lines) > 1 else []
        return SUMMARY.fullmatch(next(filter(None, cells), "")) is not None

    def check_names(self, places: Iterable[int], hint: str = "") -> None:
        """Raise InvalidArgument if one of these columns has no name or a repeated name, or if the names are numbers."""
        where, seen = f"{self.name}, line {self.header.number}", set[str]()
        for place in places:
            if not (name := self.header.cells[place]):
                raise InvalidArgument(f"{where}: column {place + 1} has no name", f"name each column{hint}")
            if name in seen:
                raise InvalidArgument(f"{where}: two columns are called {name!r}", f"give each a unique name{hint}")
            seen.add(name)
        if seen and all(is_number(name) and not name.isdecimal() for name in seen):
            raise InvalidArgument(
                f"{where}: the header has numbers instead of names", f"the first line names the columns{hint}"
            )


def read_table(path: Path) -> TableFile:
    """Read a file with the default settings of `table_of`. Raises OSError or InvalidArgument."""
    with path.open("rb") as file:
        return table_of(file, str(path))


def table_of(
    file: BinaryIO,
    name: str,
    delimiter: str | None = None,
    header_line: int | None = None,
    sheet: str | None = None,
    hint: str = "",
) -> TableFile:
    """Read a table, and guess each setting that is None. Raises InvalidArgument, with the line number.

    `hint` is appended to the hints of errors that the right delimiter or header would fix.
    """
    data, texts, padded = file.read(BYTES_MAX + 1), set[tuple[int, int]](), dict[tuple[int, int], str]()
    if len(data) > BYTES_MAX:
        raise InvalidArgument(f"{name} is larger than {BYTES_MAX >> 20} MiB", "split it into several files")
    if data.startswith(OLD_EXCEL):
        raise InvalidArgument(f"{name} is an old or encrypted Excel file", "save it as .xlsx or CSV without a password")
    if data.startswith(ZIP):
        from .workbook import read_sheet  # It imports openpyxl, which is slow.

        rows, texts = read_sheet(data, name, sheet)
        lines, delimiter = [*map(Line._make, rows)], ""
    elif sheet is not None:
        raise InvalidArgument(f"{name} is not a workbook, so it has no sheet {sheet!r}", "leave out the sheet")
    else:
        text = text_of(data, name)
        said = SAYS.match(text)
        delimiter = delimiter or (_delimiter(text) if said is None else said[1])
        lines, padded = _lines(name, text, delimiter)
        lines = lines[0 if said is None else 1 :]
    lines = [line for line in lines if any(line.cells)]
    at = _header(lines) if header_line is None else sum(line.number < header_line for line in lines)
    if at == len(lines) or header_line not in (None, lines[at].number):
        raise InvalidArgument(
            f"{name}, line {header_line or 1}: there is no header", "the first line names the columns"
        )
    titles, header = lines[:at], lines[at]
    lines, repeats = _without_repeats(header, lines[at + 1 :])
    used = sorted({place for line in (header, *lines) for place, cell in enumerate(line.cells) if cell})
    names = [*header.cells]
    if names[0].startswith("#") and names[0][1:].strip().isidentifier():  # numpy.savetxt writes such a header.
        names[0] = names[0][1:].strip()
    for line in lines:
        filled = max(place for place, cell in enumerate(line.cells, 1) if cell)
        if filled > len(names) or len(line.cells) < min(len(names), used[-1] + 1):
            raise InvalidArgument(
                f"{name}, line {line.number}: {len(line.cells)} values",
                f"there are {len(names)} columns: {', '.join(names[:20])}{hint}",
            )
    return TableFile(
        name,
        Line(header.number, [" ".join(names[place].split()) for place in used]),
        [Line(line.number, [line.cells[place] for place in used]) for line in lines],
        delimiter,
        titles,
        frozenset((number, used.index(place)) for number, place in texts if number > header.number and place in used),
        repeats,
        {(number, used.index(place)): cell for (number, place), cell in padded.items() if place in used},
    )


def _without_repeats(header: Line, lines: list[Line]) -> tuple[list[Line], list[int]]:
    """Remove the rows that repeat the header, as in joined files. Return the other rows, and the removed line numbers.

    In a single column of words, nothing is removed, because the column's name can be one of the words.
    """
    others = [line for line in lines if line.cells != header.cells]
    if len(others) == len(lines):
        return lines, []
    cells = [cell for line in others for cell in line.cells if cell]
    if sum(map(bool, header.cells)) == 1 and not (cells and all(map(is_number, cells))):
        return lines, []
    return others, [line.number for line in lines if line.cells == header.cells]


def _delimiter(text: str) -> str:
    """Guess the delimiter: the candidate that splits the most lines into the same number of cells."""
    sample = [line for line in text[:SAMPLE_CHARS].splitlines(keepends=True) if line.strip()]
    sample = [line for line in sample if not line.startswith("#")] or sample
    best, most = NOTHING, 0
    for delimiter in (*DELIMITERS, "|"):
        widths: list[int] = []
        with suppress(csv.Error):  # Reading the whole file reports the error with its line.
            widths += map(len, csv.reader(sample, delimiter=delimiter))
        count = max((count for width, count in Counter(widths).items() if width > 1), default=0)
        splits_all = count == len(widths)
        if count > most and (splits_all or (delimiter != "|" and (2 * count >= len(widths) or widths[0] > 1))):
            best, most = delimiter, count
    # Commas do not separate columns if the file has one column with decimal commas, as in "EUR", "1,08", "1,09".
    if best == "," and "," not in sample[0] and all(is_number(line.strip()) for line in sample[1:-1] or sample[1:]):
        return NOTHING
    return best


def _lines(name: str, text: str, delimiter: str) -> tuple[list[Line], dict[tuple[int, int], str]]:
    """Return the rows of a CSV file, and the strings for `TableFile.padded`."""
    written = io.StringIO(text, newline="").readlines()
    rows = csv.reader(written, delimiter=delimiter, skipinitialspace=delimiter != " ")
    lines, padded, start = [], {}, 1
    try:
        for row in rows:
            lines.append(line := Line(start, [cell.strip() for cell in row]))
            if line.cells != row:  # The reader does not say which cells were quoted.
                raw = "".join(written[start - 1 : rows.line_num])
                for place, cell in enumerate(row):
                    if cell != line.cells[place] and '"{}"'.format(cell.replace('"', '""')) in raw:
                        padded[start, place] = cell
            start = rows.line_num + 1
    except csv.Error as error:
        raise InvalidArgument(
            f"{name}, line {start}: this is not valid CSV: {error}", "save the file as CSV"
        ) from error
    if '"' in text and any("\n" in cell for line in lines for cell in line.cells):
        _check_quotes(name, text, delimiter)
    return lines, padded


def _check_quotes(name: str, text: str, delimiter: str) -> None:
    """Raise InvalidArgument if a stray quotation mark has merged several lines into one cell."""
    rows, start = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, strict=True), 1
    try:
        for _ in rows:
            start = rows.line_num + 1
    except csv.Error as error:
        raise InvalidArgument(
            f"{name}, line {start}: a quotation mark is not closed", 'write a " within a cell as "", in a quoted cell'
        ) from error


def _header(lines: list[Line]) -> int:
    """Return the index of the header, which is the first line that is neither a title nor a comment."""
    filled = [sum(map(bool, line.cells)) for line in lines[:1000]]
    width = max((count for count, line in zip(filled, lines, strict=False) if line.cells[0][:1] != "#"), default=0)
    for at, (line, below) in enumerate(pairwise(lines[:1000])):
        has_values_below = any(map(is_number, below.cells)) and not below.cells[0].startswith("#")
        if line.cells[0].startswith("#") and line.cells[0] != "#":
            if filled[at] != width or not has_values_below:
                continue
        elif filled[at] == 1 and width > 1 and not has_values_below and (line.cells[0] or width > 2 or at):
            continue
        return at
    return max(0, len(filled) - 1)

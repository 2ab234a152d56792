"""Reads a table from a CSV, TSV or Excel file that was written by hand, by a spreadsheet, by R or by pandas.

The reader finds the header. It skips titles above the header, comments, repeated headers, empty rows and empty columns.
It returns every cell as a string, and leaves its meaning to the caller.
"""

import re
from bisect import bisect
from collections.abc import Collection, Iterable, Iterator
from itertools import dropwhile
from typing import BinaryIO, Final, NamedTuple

from ..errors import InvalidArgument, shown
from ..text.decoding import UTF8_BOM, text_of
from .csv_rows import CsvRows, Line
from .csv_writer import CUT_SUFFIX, Text, strip_apostrophe
from .header import find_header
from .numerals import COMMA, POINT, guess_decimal_mark, is_number

BYTES_MAX: Final = 256 << 20
LINE_BYTES_MAX: Final = 64 << 20
# The header of an index column that pandas has written, or has read back and written again.
INDEX: Final = re.compile(r"(Unnamed: \d+(\.\d+)?)?")
ZIP: Final = b"PK\x03\x04"
ENCODING_HINT: Final = 'save it as "CSV UTF-8", or name its encoding if the command has the option: --encoding cp1252'


class Cell(NamedTuple):
    """The string in a cell, with its line number and the index of its column."""

    line: int
    column: int
    text: str


class Layout(NamedTuple):
    """What is known about a file in advance. The header has all `names`, and `hint` ends the hints about the layout."""

    delimiter: str | None = None
    header_line: int | None = None
    sheet: str | None = None
    encoding: str | None = None
    names: Collection[str] = ()
    hint: str = ""


class TableFile:
    """A CSV file or a workbook. Iterating yields the rows, each with a cell for each of the `names`.

    `skipped` maps the number of each line that is left out to what the line holds, and callers may add to it. `merged`
    maps each line in which stray quotation marks may have merged rows to the column of that cell. `remarks` has the
    rows that may be remarks: each row with a gap or one cell that starts with #, and the last row.
    """

    def __init__(self, data: bytes, name: str, layout: Layout) -> None:
        """Parse the contents of the file that is called `name`. Raises InvalidArgument, with the line number."""
        self.name = name
        self.delimiter = ""  # A workbook has none.
        self.skipped = dict[int, str]()
        self.remarks = list[Line]()
        self._hint = layout.hint
        self._rows: Iterable[Line]
        merged = dict[int, int]()

        if data.startswith(ZIP):
            from .workbook import Sheet  # It imports openpyxl, which is slow.

            if layout.delimiter or layout.encoding:
                raise InvalidArgument(f"{name} is a workbook", "leave out --delimiter and --encoding")
            sheet = Sheet(data, name, layout.sheet)
            self._rows = sheet.lines
            header = find_header(name, sheet.lines, layout.header_line, layout.names, [])
            sheet.fill_merged(header)
        elif layout.sheet is not None:
            raise InvalidArgument(f"{name} is not a workbook, so it has no sheet {layout.sheet!r}", "leave out --sheet")
        else:
            self._rows = rows = CsvRows(text_of(data, name, layout.encoding, ENCODING_HINT), name, layout.delimiter)
            header = rows.add_row_names(find_header(name, rows, layout.header_line, layout.names, rows.first_lines))
            self.delimiter = rows.delimiter
            merged = rows.merged

        self.header_line = header.number
        self.has_title = next(iter(self._rows)).number < header.number
        self._columns, repeats = self._check_rows(header.cells)
        self.merged = {line: bisect(self._columns, index) - 1 for line, index in merged.items() if line > header.number}

        self.names = [" ".join(header.cells[index].split()) for index in self._columns]
        if self.names[0].startswith("#") and self.names[0][1:].strip().isidentifier():
            self.names[0] = self.names[0][1:].strip()
        # The file may come from `job result --csv` if it has a byte order mark or starts with that command's columns.
        self._may_be_export = data.startswith(UTF8_BOM) or self.names[:2] == ["id", "status"]
        if self._may_be_export:
            self.names = [strip_apostrophe(name) or name for name in self.names]

        # The name of a single column of words can be one of the words.
        other_cells = (cells[0] for _, cells in self if cells[0] not in header.cells)
        if len(self.names) > 1 or (repeats and {*map(is_number, other_cells)} == {True}):
            self.skipped |= dict.fromkeys(repeats, "its header again")

    def __iter__(self) -> Iterator[Line]:
        for line in self._rows:
            number, cells = line
            if number <= self.header_line or number in self.skipped:
                continue
            if len(cells) != len(self._columns):
                line = Line(number, [cells[index] for index in self._columns])
            if self._may_be_export and any(text[:1] == "'" or text[-3:] == "out" for text in cells):
                line = Line(number, [self._restore_exported(number, *cell) for cell in enumerate(line.cells)])
            yield line

    def describe_position(self, line: int, column: int) -> str:
        """Describe the position of a cell for an error message."""
        return f"{self.name}, line {line}, column {self.names[column]!r}"

    def find_decimal_mark(self, cells: Iterable[Cell], hint: str) -> str:
        """Return the decimal separator of the numbers in these cells.

        Raises InvalidArgument with `hint` if the cells contradict each other, or are all ambiguous, as 1,234 is.
        """
        # For each separator, the first cell that proves it, and the first cell that only suggests it.
        certain = dict[str, Cell]()
        uncertain = dict[str, Cell]()
        for cell in cells:
            if guess := guess_decimal_mark(cell.text):
                mark, is_certain = guess
                (certain if is_certain else uncertain).setdefault(mark, cell)

        if len(certain) == 1:
            return next(iter(certain))
        # Without proof, assume a point, unless a cell has a comma or the delimiter goes with decimal commas.
        if not certain and COMMA not in uncertain and not (uncertain and self.delimiter in (";", "\t")):
            return POINT

        # Report the two cells that contradict each other, or else the first ambiguous cell.
        cells = sorted(certain.values()) or [min(uncertain.values())]
        lines = " and ".join(dict.fromkeys(str(cell.line) for cell in cells))
        examples = " and ".join(f"{cell.text!r} in the column {self.names[cell.column]!r}" for cell in cells)
        problem = f"a comma or point there could be a decimal mark or a thousands separator, as in {examples}"
        raise InvalidArgument(f"{self.name}, line {lines}: {problem}", hint)

    def check_names(self, columns: Iterable[int]) -> None:
        """Raise InvalidArgument if one of these columns has no name, or the name of another one."""
        position = f"{self.name}, line {self.header_line}"
        seen = set[str]()
        for column in columns:
            if not (name := self.names[column]):
                raise InvalidArgument(f"{position}: column {column + 1} has no name", f"name each column{self._hint}")
            if name in seen:
                raise InvalidArgument(f"{position}: two columns are called {name!r}", f"rename one{self._hint}")
            seen.add(name)

    def _check_rows(self, names: list[str]) -> tuple[list[int], list[int]]:
        """Check the width of each row, and skip comments. Return the columns in use and the repeated headers' lines."""
        width = len(names)
        unused_columns = {index for index in range(width) if not names[index]}
        repeats = list[int]()
        odd_line = Line(self.header_line, names)  # The shortest row, or the first that is too long.
        last_row = odd_line

        for line in dropwhile(lambda line: line.number <= self.header_line, self._rows):
            cells = line.cells
            if cells[0] in names and self._repeats_header(line, names):  # The first test rules out most rows quickly.
                repeats.append(line.number)
            elif cells[0][:1] == "#" and _is_comment(cells, width):
                self.skipped[line.number] = "a comment"
            elif any(cells[width:]):
                odd_line = line
                break
            else:
                last_row = line
                if (width == 1 or "" in cells) and "".join(cells).startswith("#"):
                    self.remarks.append(line)
                if len(cells) < len(odd_line.cells):
                    odd_line = line
                if unused_columns:
                    unused_columns -= {index for index, cell in enumerate(cells) if cell}

        columns = [index for index in range(width) if index not in unused_columns]
        if not columns[-1] < len(odd_line.cells) <= width:
            problem = f"{self.name}, line {odd_line.number}: {len(odd_line.cells)} values, {shown(odd_line.cells)}"
            raise InvalidArgument(problem, f"there are {width} columns: {', '.join(names[:20])}{self._hint}")
        self.remarks = [Line(number, [cells[i] for i in columns]) for number, cells in [*self.remarks, last_row]]
        return columns, repeats

    def _repeats_header(self, line: Line, names: list[str]) -> bool:
        """Return whether a row repeats the header. Raises InvalidArgument if it does so in another order."""
        if line.cells != names and sorted(line.cells) == sorted(names):
            problem = f"{self.name}, line {line.number} repeats the header with its columns in another order"
            raise InvalidArgument(problem, "submit the joined files one by one")
        return names in (line.cells, ["", *line.cells])  # The header may have an empty name for R's row names.

    def _restore_exported(self, line: int, column: int, text: str) -> str:
        """Remove the apostrophe with which `job result --csv` marks a string. Raise InvalidArgument for a cut cell."""
        if len(text) > 1_000 and CUT_SUFFIX.search(text[-50:]):
            problem = f"{self.describe_position(line, column)} was cut off when it was saved"
            raise InvalidArgument(problem, "restore its value")
        original = strip_apostrophe(text)
        return text if original is None else Text(original)


def read_data(file: BinaryIO, name: str) -> bytes:
    """Return the contents of a file. Raises InvalidArgument as soon as the file or one of its lines is too long."""
    data = bytearray()
    line_start = 0
    while part := file.read(1 << 20):
        data += part
        line_start = max(line_start, *(data.rfind(ending, -len(part)) + 1 for ending in b"\r\n"))
        if len(data) - line_start > LINE_BYTES_MAX:
            problem = f"{name} has a line of more than {LINE_BYTES_MAX >> 20} MiB"
            raise InvalidArgument(problem, "write one row on each line, and pass large values as paths of files")
        if len(data) > BYTES_MAX:
            problem = f"{name} holds more than {BYTES_MAX >> 20} MiB"
            raise InvalidArgument(problem, "split it into several files, or use JSON Lines")
    return bytes(data)


def _is_comment(cells: list[str], width: int) -> bool:
    """Return whether a row that starts with # is a comment. "#q2:" starts a directive of QIIME 2."""
    if len(cells) == width:
        return cells[0].startswith("#q2:")
    return len(cells) == 1 or cells[0].startswith(("# ", "##", "#q2:"))

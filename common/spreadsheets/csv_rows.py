"""Splits a CSV file into rows of strings, and guesses its delimiter.

The file stays in memory as bytes, and is parsed again for each pass, because its cells would take twenty times as much.
"""

import csv
import io
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from ..errors import InvalidArgument
from ..text.decoding import UTF16_BOMS, text_of
from .numerals import is_number

DELIMITERS: Final = (";", "\t", ",")
# The delimiter for a file with a single column. It is a control character that does not occur in the data.
NO_DELIMITER: Final = "\x1f"
SAMPLE_CHARS: Final = 20_000  # The number of characters from which the delimiter is guessed.
SEP_LINE: Final = re.compile(r"sep=(.)\r?\n")  # The optional first line with which Excel declares the delimiter.
R_TABLE_HEADER: Final = re.compile(r'"[^"]*"( "[^"]*")+\s*')  # The header that R's write.table writes by default.
ESCAPED: Final = re.compile(r'"[^"\\]*(\\"[^"\\]*)+"')  # It also escapes quotation marks with backslashes.
BOM: Final = "\ufeff"
CELL_CHARS_MAX: Final = 2**31 - 1


class Line(NamedTuple):
    """The cells of a row, and its line number in the file."""

    number: int
    cells: list[str]


class Padded(str):
    """A cell that had spaces at its ends inside quotation marks. `whole` is the string with those spaces."""

    whole: str


class CsvRows:
    """The rows of a CSV file that are not empty. Cells have no spaces around them. Raises InvalidArgument.

    `bom_lines` has the numbers of the lines that start with a byte order mark, and so were the first line of a file.
    `quoted_lines` has the numbers of the first lines that start with a quotation mark. `empty_lines` has the numbers of
    the rows whose cells are all empty, except those that a spreadsheet leaves at the end.
    """

    def __init__(self, data: bytes, name: str, delimiter: str | None) -> None:
        """Check that `data` is text, choose the delimiter unless one is given, and compile the patterns for rows.

        `name` is the file's name, for error messages.
        """
        self._data = data
        self._name = name
        self.empty_lines: set[int] = set()
        self._encoding = "utf-16" if data.startswith(UTF16_BOMS) else "utf-8"
        self.bom_lines = set[int]()
        self.quoted_lines = set[int]()
        csv.field_size_limit(max(CELL_CHARS_MAX, csv.field_size_limit()))

        sample = self._check_text().removeprefix(BOM)
        sep_match = SEP_LINE.match(sample)
        self._has_sep = sep_match is not None  # Whether the first line only declares the delimiter.
        self.delimiter = delimiter or (_guess_delimiter(sample) if sep_match is None else sep_match[1])
        self._well_formed, self._fields = _compile_patterns(self.delimiter)

    def _check_text(self) -> str:
        """Decode the whole file, and return its start as a sample. Raises InvalidArgument if it is not valid text."""
        try:
            with self._open_text() as file:
                sample = chunk = file.read(SAMPLE_CHARS)
                while chunk and "\0" not in chunk:
                    chunk = file.read(1 << 20)
            is_valid = not chunk  # The loop has reached the end without finding a NUL character.
        except UnicodeError:
            is_valid = False
        if not is_valid:
            text_of(self._data, self._name)  # This raises the error, with its line number.
        return sample

    def _open_text(self) -> io.TextIOWrapper:
        return io.TextIOWrapper(io.BytesIO(self._data), self._encoding, newline="")

    def __iter__(self) -> Iterator[Line]:
        """Yield the rows that are not empty, and fill in `bom_lines`, `quoted_lines` and `empty_lines` on the way."""
        raw_lines = list[str]()  # The lines of the file that make up the current row.
        trailing_empty = list[int]()  # The empty rows since the last row with contents. They count only if one follows.

        def read_lines() -> Iterator[str]:
            """Yield the file's lines for the csv module, without byte order marks, and keep them in `raw_lines`."""
            for number, line in enumerate(self._open_text(), 1):
                if line[0] == BOM and not raw_lines:
                    self.bom_lines.add(number)
                    line = line.lstrip(BOM)
                raw_lines.append(line)
                yield line

        rows = csv.reader(read_lines(), delimiter=self.delimiter, skipinitialspace=self.delimiter != " ")
        line_number = 1  # The line on which the current row starts. A quoted cell may span several lines.
        for row in rows:
            cells = [*map(str.strip, row)]
            if '"' in raw_lines[0]:
                cells = self._correct_quoted_cells(line_number, raw_lines, row, cells)

            if any(cells) and not (line_number == 1 and self._has_sep):
                yield Line(line_number, cells)
                self.empty_lines.update(trailing_empty)
                trailing_empty.clear()
            elif not any(cells) and raw_lines[0].strip(" \r\n"):
                # The row has only empty cells, but is not a blank line. With quotation marks, it goes into
                # `empty_lines` at once. Otherwise it waits, because spreadsheets leave rows such as ",,," at the end.
                (self.empty_lines.add if '"' in raw_lines[0] else trailing_empty.append)(line_number)

            line_number = rows.line_num + 1
            raw_lines.clear()

    def _correct_quoted_cells(self, number: int, raw_lines: list[str], row: list[str], cells: list[str]) -> list[str]:
        """Return the corrected cells of a row that has quotation marks, of which the csv module drops some silently.

        `number` is the row's line number, `row` is what the csv module has read, and `cells` is `row` without
        surrounding spaces. Also updates `quoted_lines`. Raises InvalidArgument if a quotation mark is not closed.
        """
        raw = "".join(raw_lines)

        # Only the rows near the top are needed, to recognize a file from R. SAMPLE_CHARS serves as a generous limit.
        if number < SAMPLE_CHARS and raw[0] == '"':
            self.quoted_lines.add(number)

        if not self._well_formed.fullmatch(raw):
            # A malformed row that spans several lines means that an open quotation mark has swallowed a line break.
            if len(raw_lines) > 1:
                raise InvalidArgument(
                    f"{self._name}, line {number}: a quotation mark is not closed",
                    'write a " within a cell as "", in a quoted cell',
                )
            # Split the line again, and keep the stray quotation marks as part of their cells.
            literal_cells = [
                (unquoted or quoted.replace('""', '"')).strip() for quoted, unquoted in self._fields.findall(raw)
            ]
            # Unquote the cells whose inner quotation marks are escaped with backslashes, as R writes them.
            return [cell[1:-1].replace('\\"', '"') if ESCAPED.fullmatch(cell) else cell for cell in literal_cells]

        # If stripping has changed any cell, look for cells that have lost spaces inside their quotation marks. Such a
        # cell appears in `raw` in quoted form. Remember its spaces in a `Padded`.
        for index, cell in enumerate(row if cells != row else ()):
            if cell != cells[index] and '"{}"'.format(cell.replace('"', '""')) in raw:
                cells[index] = padded = Padded(cells[index])
                padded.whole = cell
        return cells


def _compile_patterns(delimiter: str) -> tuple[re.Pattern[str], re.Pattern[str]]:
    """Return the two patterns with which `_correct_quoted_cells` checks and splits a row.

    The first matches a row in which each cell that starts with a quotation mark is properly quoted. The second finds
    each cell of a row, as the pair (quoted contents, unquoted contents).
    """
    separator = re.escape(delimiter)
    # Spaces may surround a quoted cell, unless the delimiter is a space. In that case, `space` is empty.
    space = "" if delimiter == " " else rf"[^\S\r\n{separator}]*+"
    # A quoted cell, in which "" stands for a quotation mark. A delimiter or the end of the row must follow it.
    quoted = rf'{space and " *+"}"((?:[^"]++|"")*+)"{space}(?={separator}|[\r\n]*\Z)'
    # Either a quoted cell, or a cell that does not start with a quotation mark.
    field = rf'(?:{quoted}|(?! *")[^{separator}]*+)' if space else rf'(?:{quoted}|(?!")[^ ]*+)'

    well_formed = re.compile(rf"{field}(?:{separator}{field})*+[\r\n]*")
    fields = re.compile(rf"(?:\A|{separator})(?:{quoted}|([^{separator}]*+))")
    return well_formed, fields


def _guess_delimiter(text: str) -> str:
    """Guess the delimiter: the candidate that splits the most lines into the same number of cells.

    Return NO_DELIMITER if the file seems to have a single column.
    """
    # Ignore blank lines, and also comments unless there is nothing else.
    sample = [line for line in io.StringIO(text, newline="") if line.strip()]
    sample = [line for line in sample if not line.startswith("#")] or sample
    if sample and R_TABLE_HEADER.fullmatch(sample[0]):
        return " "

    best_delimiter = NO_DELIMITER
    best_count = 0
    for delimiter in (*DELIMITERS, "|"):
        widths: list[int] = []  # The number of cells in each row.
        with suppress(csv.Error):  # Reading the whole file reports the error with its line.
            widths += map(len, csv.reader(sample, delimiter=delimiter))

        # Count the rows that have the most common width, apart from rows with a single cell.
        split_count = max((split_count for width, split_count in Counter(widths).items() if width > 1), default=0)
        splits_all = split_count == len(widths)
        # "|" must split all rows alike. For the others, it is enough to split half of the rows, or the first row.
        if split_count > best_count and (
            splits_all or (delimiter != "|" and (2 * split_count >= len(widths) or widths[0] > 1))
        ):
            best_delimiter = delimiter
            best_count = split_count

    # Commas do not separate columns if the file has one column with decimal commas, as in "EUR", "1,08", "1,09".
    # The last line of the sample may be cut off, so it is checked only if it is the only line below the header.
    if (
        best_delimiter == ","
        and "," not in sample[0]
        and all(is_number(line.strip()) for line in sample[1:-1] or sample[1:])
    ):
        return NO_DELIMITER
    return best_delimiter

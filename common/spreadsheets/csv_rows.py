"""Splits a CSV file into rows of strings, and guesses its delimiter.

The file stays in memory as bytes, and is parsed again for each pass, because its cells would take twenty times as much.
"""

import csv
import io
import re
from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from ..errors import InvalidArgument
from .numerals import MISSING_MARKERS, is_number

NO_DELIMITER: Final = "\x1f"  # The delimiter of a single column. This control character does not occur in the data.
SAMPLE_CHARS: Final = 20_000  # The number of characters from which the delimiter is guessed.
SEP_LINE: Final = re.compile(r'"?sep=(.)"?(?=[\r\n])')  # The first line with which Excel may declare the delimiter.
R_TABLE_HEADER: Final = re.compile(r'"[^"]*"( "[^"]*")+\s*')  # The header that R's write.table writes by default.


class Line(NamedTuple):
    """The cells of a row, and its line number in the file."""

    number: int
    cells: list[str]


class CsvRows:
    """The rows of a CSV file that are not empty. Spaces outside quotation marks are removed. Raises InvalidArgument.

    `first_lines` has the start of the file as it was typed. Iterating fills `merged`, which maps the line number of
    each row whose lines could all be rows to the index of its cell with the line breaks.
    """

    def __init__(self, text: str, name: str, delimiter: str | None) -> None:
        csv.field_size_limit(2**31 - 1)
        self._name = name
        self.merged = dict[int, int]()

        if sep_match := SEP_LINE.match(text):
            delimiter = delimiter or sep_match[1]
            text = text[sep_match.end() :]
        self.first_lines = [*io.StringIO(text[:SAMPLE_CHARS], newline="")] or [""]
        self.delimiter = delimiter or _guess_delimiter(self.first_lines)
        # A byte order mark at the start of a later line shows that files were joined, each with its header.
        self._data = text.replace("\n\ufeff" + self.first_lines[0], "\n\n").replace("\n\ufeff", "\n").encode()

        # `_cell` matches a cell, as its quoted or its unquoted contents.
        separator = re.escape(self.delimiter)
        space = rf"[^\S\r\n{separator}]*+"
        quoted = rf'{space}"((?:[^"]++|"")*+)"{space}(?={separator}|[\r\n]*\Z)'
        self._cell = re.compile(rf"(?:\A|{separator}) *+(?:{quoted}|([^{separator}]*+))")

    def __iter__(self) -> Iterator[Line]:
        raw_lines = list[str]()  # The lines of the file that make up the current row.

        def read_lines() -> Iterator[str]:
            for line in io.TextIOWrapper(io.BytesIO(self._data), "utf-8", newline=""):
                raw_lines.append(line)
                yield line
            raw_lines.append("")  # Only a row with an open quotation mark reads past the end.

        rows = csv.reader(read_lines(), delimiter=self.delimiter, skipinitialspace=True)
        line_number = 1
        for row in rows:
            cells = self._split_quoted(line_number, raw_lines) if '"' in raw_lines[0] else [*map(str.strip, row)]
            if any(cells):
                yield tuple.__new__(Line, (line_number, cells))  # This is twice as fast as calling `Line`.
            line_number = rows.line_num + 1
            raw_lines.clear()

    def add_row_names(self, header: Line) -> Line:
        """Return the header with an empty first name if R's row names make the next row one cell longer."""
        number, cells = next((line for line in self if line.number > header.number), header)
        # R separates cells with whitespace, or quotes them.
        is_quoted = all(line[:1] == '"' for line in self.first_lines[header.number - 1 : number])
        has_extra_cell = len(cells) == len(header.cells) + 1 and cells[-1] != "" and cells[0][:1] != "#"
        if has_extra_cell and (is_quoted or self.delimiter in " \t"):
            return Line(header.number, ["", *header.cells])
        return header

    def _split_quoted(self, number: int, raw_lines: list[str]) -> list[str]:
        """Split a row with quotation marks. The csv module does not tell which spaces are inside of them."""
        cells = []
        for quoted, unquoted in self._cell.findall("".join(raw_lines)):
            # A cell such as `"big" one` stays as it is, unless it runs on into other lines or has backslashes.
            if unquoted[:1] == '"' and (len(raw_lines) > 1 or '\\"' in unquoted):
                raise InvalidArgument(
                    f"{self._name}, line {number}: a quotation mark is not closed, or is escaped with a backslash",
                    'write a " within a cell as "", in a quoted cell',
                )
            cells.append(unquoted.strip() or quoted.replace('""', '"'))

        if len(raw_lines) > 1 and self._could_be_rows(cells):
            self.merged[number] = next(index for index, cell in enumerate(cells) if "\n" in cell or "\r" in cell)
        return cells

    def _could_be_rows(self, row: list[str]) -> bool:
        """Return whether each line of a row has the row's width, and no text where the row has numbers."""
        # In an address, a space follows each comma, unlike in the file's first line.
        text = "".join(cell for cell in row if "\n" in cell or "\r" in cell)
        spaced = self.delimiter + " "
        if 0 < text.count(self.delimiter) == text.count(spaced) and spaced not in self.first_lines[0]:
            return False

        numeric_columns = [index for index, cell in enumerate(row) if is_number(cell.strip())]
        # A delimiter in a cell of a single line is properly quoted, and so does not count.
        parts = [cell if "\n" in cell or "\r" in cell else cell.replace(self.delimiter, "") for cell in row]
        lines = [line.split(self.delimiter) for line in self.delimiter.join(parts).splitlines() if line]
        if len(lines) < 2 or any(len(cells) != len(row) for cells in lines):
            return False
        # Only the lines in the middle may have gaps, because the first line of an address may end with a comma.
        outer, inner = (
            [cells[index].strip() for cells in part for index in numeric_columns]
            for part in ([lines[0], lines[-1]], lines[1:-1])
        )
        return all(is_number(cell) for cell in outer + [it for it in inner if it and it.lower() not in MISSING_MARKERS])


def _guess_delimiter(lines: list[str]) -> str:
    """Return the delimiter that splits the most lines into the same number of cells, or NO_DELIMITER."""
    sample = [line for line in lines if line.strip()]
    sample = [line for line in sample if not line.startswith("#")] or sample
    if sample and R_TABLE_HEADER.fullmatch(sample[0]):
        return " "

    best_delimiter = NO_DELIMITER
    best_count = 0
    for delimiter in ";\t,|":
        widths = [*map(len, csv.reader(sample, delimiter=delimiter))]
        count = max(Counter(width for width in widths if width > 1).values(), default=0)
        is_common = 2 * count >= len(widths)  # A few cells of a single column may contain a delimiter.
        if delimiter == "|" and count and widths[0] == 1:
            # A title is no bare name, and a header has no spaces around its bars, unlike commands with pipes.
            is_name = sample[0].strip().isidentifier() and sample[0].islower()
            is_common = is_common and not is_name and " | " not in "".join(sample[:3])
        if count > best_count and (is_common or widths[0] > 1):
            best_delimiter = delimiter
            best_count = count

    # A single column may have decimal commas, as in "EUR", "1,08", "1,09". The sample's last line may be cut off.
    has_only_numbers = all(is_number(line.strip()) for line in sample[1:-1] or sample[1:])
    if best_delimiter == "," and "," not in sample[0] and has_only_numbers:
        return NO_DELIMITER
    return best_delimiter

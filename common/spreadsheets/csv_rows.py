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
from ..text.decoding import UTF16_BOMS
from .numerals import is_number

NO_DELIMITER: Final = "\x1f"  # The delimiter of a single column. This control character does not occur in the data.
SAMPLE_CHARS: Final = 20_000  # The number of characters from which the delimiter is guessed.
SEP_LINE: Final = re.compile(r'"?sep=(.)"?(?=[\r\n])')  # The first line with which Excel may declare the delimiter.
R_TABLE_HEADER: Final = re.compile(r'"[^"]*"( "[^"]*")+\s*')  # The header that R's write.table writes by default.
ESCAPED: Final = re.compile(r'"[^"\\]*(\\"[^"\\]*)+"')  # It also escapes quotation marks with backslashes.
ENCODING_HINT: Final = 'save it as "CSV UTF-8", or name its encoding if the command has the option: --encoding cp1252'


class Line(NamedTuple):
    """The cells of a row, and its line number in the file."""

    number: int
    cells: list[str]


class Padded(str):
    """A cell that had spaces at its ends inside quotation marks. `whole` is the string with those spaces."""

    whole: str


def decode_table(data: bytes, name: str, encoding: str | None) -> str:
    """Decode a file with `encoding`, or as its byte order mark says, or else as UTF-8. Raises InvalidArgument."""
    codec = encoding or ("utf-16" if data.startswith(UTF16_BOMS) else "utf-8")
    try:
        text = data.decode(codec)
    except LookupError:
        raise InvalidArgument(f"there is no encoding {codec!r}", "give a name such as cp1252 or utf-16") from None
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        problem = f"{name}, line {line}: the byte 0x{data[error.start]:02x} is no {codec.upper()}"
        raise InvalidArgument(problem, ENCODING_HINT) from error
    if "\0" in text:
        raise InvalidArgument(f"{name} has null bytes, as in UTF-16 or a binary file", ENCODING_HINT)
    return text.removeprefix("\ufeff")


class CsvRows:
    """The rows of a CSV file that are not empty. Cells have no spaces around them. Raises InvalidArgument.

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

        # `_cell` matches a cell, as its quoted or its unquoted contents. Spaces may surround the quotation marks.
        separator = re.escape(self.delimiter)
        space = rf"[^\S\r\n{separator}]*+"
        quoted = rf'{space}"((?:[^"]++|"")*+)"{space}(?={separator}|[\r\n]*\Z)'
        self._cell = re.compile(rf"(?:\A|{separator})(?:{quoted}|([^{separator}]*+))")
        valid_cell = rf'(?:{quoted}|(?!{space}")[^{separator}]*+)'
        self._valid_row = re.compile(rf"{valid_cell}(?:{separator}{valid_cell})*+[\r\n]*")

    def __iter__(self) -> Iterator[Line]:
        raw_lines = list[str]()  # The lines of the file that make up the current row.

        def read_lines() -> Iterator[str]:
            for line in io.TextIOWrapper(io.BytesIO(self._data), "utf-8", newline=""):
                raw_lines.append(line)
                yield line
            raw_lines.append("")  # Only a row with an open quotation mark reads past the end.

        rows = csv.reader(read_lines(), delimiter=self.delimiter, skipinitialspace=self.delimiter != " ")
        line_number = 1
        for row in rows:
            cells = [*map(str.strip, row)]
            if '"' in raw_lines[0]:
                cells = self._correct_quoted_cells(line_number, raw_lines, row, cells)
            if any(cells):
                yield tuple.__new__(Line, (line_number, cells))  # This is twice as fast as calling `Line`.
            line_number = rows.line_num + 1
            raw_lines.clear()

    def _correct_quoted_cells(self, number: int, raw_lines: list[str], row: list[str], cells: list[str]) -> list[str]:
        """Restore the quotation marks and spaces that were lost in `cells`, which are the stripped cells of `row`."""
        raw = "".join(raw_lines)
        if not self._valid_row.fullmatch(raw):
            if len(raw_lines) > 1:
                raise InvalidArgument(
                    f"{self._name}, line {number}: a quotation mark is not closed",
                    'write a " within a cell as "", in a quoted cell',
                )
            # The csv module drops the marks of a cell such as `"big" one`, so split the line again.
            cells = [(unquoted or quoted.replace('""', '"')).strip() for quoted, unquoted in self._cell.findall(raw)]
            return [cell[1:-1].replace('\\"', '"') if ESCAPED.fullmatch(cell) else cell for cell in cells]

        if len(raw_lines) > 1 and len(row) > 1 and self._could_be_rows(row):
            self.merged[number] = next(index for index, cell in enumerate(row) if "\n" in cell or "\r" in cell)
        for index, cell in enumerate(row):
            if cell != cells[index] and '"{}"'.format(cell.replace('"', '""')) in raw:
                cells[index] = padded = Padded(cells[index])
                padded.whole = cell
        return cells

    def _could_be_rows(self, row: list[str]) -> bool:
        """Return whether each line of a row has the row's width, and numbers where the row has them."""
        numeric_columns = [index for index, cell in enumerate(row) if is_number(cell.strip())]
        # A delimiter in a cell of a single line is properly quoted, and so does not count.
        parts = [cell if "\n" in cell or "\r" in cell else cell.replace(self.delimiter, "") for cell in row]
        lines = [line.split(self.delimiter) for line in self.delimiter.join(parts).splitlines() if line]
        return len(lines) > 1 and all(
            len(cells) == len(row) and all(is_number(cells[index].strip()) for index in numeric_columns)
            for cells in lines
        )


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
            # Below a title, a header has no spaces around its bars, unlike a column of commands with pipes.
            is_common = is_common and " | " not in "".join(sample[:3])
        if count > best_count and (is_common or widths[0] > 1):
            best_delimiter = delimiter
            best_count = count

    # A single column may have decimal commas, as in "EUR", "1,08", "1,09". The sample's last line may be cut off.
    has_only_numbers = all(is_number(line.strip()) for line in sample[1:-1] or sample[1:])
    if best_delimiter == "," and "," not in sample[0] and has_only_numbers:
        return NO_DELIMITER
    return best_delimiter

"""Reads a table from a CSV, TSV or Excel file that was written by hand, by a spreadsheet, by R or by pandas.

The reader finds the header. It skips titles above the header, comments, repeated headers, empty rows and empty columns.
It returns every cell as a string, and leaves its meaning to the caller.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import dropwhile, islice, pairwise
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from ..errors import InvalidArgument
from .csv_rows import CsvRows, Line
from .numerals import COMMA, POINT, guess_decimal_mark, is_number

BYTES_MAX: Final = 256 << 20
TOP_LINES: Final = 1_000  # The header is sought among this many rows.
# The header of an index column that pandas has written, or has read back and written again.
INDEX: Final = re.compile(r"(Unnamed: \d+(\.\d+)?)?")
SUMMARY: Final = re.compile(
    r"((grand )?totals?|sum|summe|somme|gesamt(summe|ergebnis)?|insgesamt|ergebnis|mean|average|mittelwert):?", re.I
)
NAME: Final = re.compile(r"[^\W\d][\w.-]*")
ZIP = b"PK\x03\x04"
OLD_EXCEL = b"\xd0\xcf\x11\xe0"

Cell = tuple[int, int, str]  # A line number, a column index and a string.


class Lines:
    """Rows that are read again for each iteration."""

    def __init__(self, read: Callable[[], Iterator[Line]]) -> None:
        self._read = read

    def __iter__(self) -> Iterator[Line]:
        return self._read()


class TableFile(NamedTuple):
    """The header and rows of a file. All rows have as many cells as the header.

    `delimiter` is empty for a workbook, and `titles` has the rows above the header. `repeats` and `comments` have the
    numbers of the lines that were skipped, and `hidden` those of the rows that a workbook hides. `is_marked` says that
    the file starts with a byte order mark. `empty` has the numbers of the lines whose cells are all empty.
    """

    name: str
    header: Line
    lines: Iterable[Line]
    delimiter: str
    titles: list[Line]
    repeats: list[int]
    comments: list[int]
    hidden: list[int]
    is_marked: bool
    empty: list[int]

    def column(self, index: int) -> list[str]:
        return [line.cells[index] for line in self.lines]

    def describe_position(self, line: int, index: int) -> str:
        """Describe the position of a cell for an error message."""
        return f"{self.name}, line {line}, column {self.header.cells[index]!r}"

    def find_decimal_mark(self, cells: Iterable[Cell], hint: str) -> str:
        """Return the decimal separator of the numbers in these cells.

        Raises InvalidArgument with `hint` if the cells contradict each other, or if they are all ambiguous, as 1,234
        is.
        """
        # For each separator, the first cell that proves it, and the first cell that only suggests it.
        certain = dict[str, Cell]()
        uncertain = dict[str, Cell]()
        for cell in cells:
            if mark_and_certainty := guess_decimal_mark(cell[2]):  # The last item of a cell is its string.
                (certain if mark_and_certainty[1] else uncertain).setdefault(mark_and_certainty[0], cell)

        if len(certain) == 1:
            return next(iter(certain))
        # Without proof, assume a point, unless an ambiguous cell has a comma or the file's delimiter is one that goes
        # with decimal commas.
        if not certain and COMMA not in uncertain and not (uncertain and self.delimiter in (";", "\t")):
            return POINT

        # Report the two cells that contradict each other, or else the first ambiguous cell.
        ambiguous_cells = sorted(certain.values()) or [min(uncertain.values())]
        line_numbers = " and ".join(dict.fromkeys(str(cell[0]) for cell in ambiguous_cells))
        raise InvalidArgument(
            f"{self.name}, line {line_numbers}: a comma or point there could be a decimal mark or a thousands "
            "separator, as in "
            + " and ".join(
                f"{text!r} in the column {self.header.cells[index]!r}" for _, index, text in ambiguous_cells
            ),
            hint,
        )

    def check_names(self, indexes: Iterable[int], hint: str = "") -> None:
        """Raise InvalidArgument if one of these columns has no name or a repeated name, or if the names are numbers."""
        position = f"{self.name}, line {self.header.number}"
        seen = set[str]()
        for index in indexes:
            if not (name := self.header.cells[index]):
                raise InvalidArgument(f"{position}: column {index + 1} has no name", f"name each column{hint}")
            if name in seen:
                raise InvalidArgument(f"{position}: two columns are called {name!r}", f"give each a unique name{hint}")
            seen.add(name)

        # Whole numbers, such as years, are accepted as names.
        if seen and all(is_number(name) and not name.isdecimal() for name in seen):
            raise InvalidArgument(
                f"{position}: the header has numbers instead of names", f"the first line names the columns{hint}"
            )


def is_summary(line: Line) -> bool:
    """Return whether a row starts with a word such as Total."""
    return SUMMARY.fullmatch(next(filter(None, line.cells), "")) is not None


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
    """Read a table from a CSV file or a workbook. Raises InvalidArgument, with the line number.

    `name` is the file's name, for error messages. The delimiter, the header's line and the sheet are guessed if they
    are None. `hint` is appended to the hints of errors that the right delimiter or header would fix.
    """
    data = _read_data(file, name)
    bom_lines = set[int]()  # The lines of a text file that start with a byte order mark.
    hidden = list[int]()  # The rows that a workbook hides.

    # Read the rows of a workbook (a ZIP file) or of a text file, and find the header.
    rows: Iterable[Line]
    if data.startswith(ZIP):
        from .workbook import read_sheet  # It imports openpyxl, which is slow.

        worksheet = read_sheet(data, name, sheet)
        titles, header = _split_at_header(name, worksheet.lines, header_line)
        worksheet.fill_merged(header)
        rows = worksheet.lines
        delimiter = ""
        hidden = [number for number in worksheet.hidden if number > header.number]
    elif sheet is not None:
        raise InvalidArgument(f"{name} is not a workbook, so it has no sheet {sheet!r}", "leave out the sheet")
    else:
        rows = csv_rows = CsvRows(data, name, delimiter)
        titles, header = _split_at_header(name, rows, header_line)
        delimiter = csv_rows.delimiter
        bom_lines = csv_rows.bom_lines
        header, rows = _align_columns(header, csv_rows)

    # Check the rows, and find out which rows and columns to leave out.
    used_columns, repeats, comments = _check_rows(name, header, _rows_below(header, rows), bom_lines, hint)
    lines = Lines(partial(_select_cells, header, rows, {*repeats, *comments}, used_columns))

    # Only a text file has a delimiter, and keeps track of its empty lines.
    empty = sorted(number for number in csv_rows.empty_lines if number > header.number) if delimiter else []
    is_marked = 1 in bom_lines  # The file starts with a byte order mark.
    return TableFile(
        name, _clean_header(header, used_columns), lines, delimiter, titles, repeats, comments, hidden, is_marked, empty
    )


def _read_data(file: BinaryIO, name: str) -> bytes:
    """Return the contents of a file. Raises InvalidArgument if it is too large, or is an old Excel file."""
    data = file.read(BYTES_MAX + 1)
    if len(data) > BYTES_MAX:
        raise InvalidArgument(f"{name} is larger than {BYTES_MAX >> 20} MiB", "split it into several files")
    if data.startswith(OLD_EXCEL):
        raise InvalidArgument(f"{name} is an old or encrypted Excel file", "save it as .xlsx or CSV without a password")
    return data


def _clean_header(header: Line, columns: list[int]) -> Line:
    """Return the names of these columns, with one space in place of each run of whitespace."""
    names = [*header.cells]
    if names[0].startswith("#") and names[0][1:].strip().isidentifier():  # numpy.savetxt writes such a header.
        names[0] = names[0][1:].strip()
    return Line(header.number, [" ".join(names[index].split()) for index in columns])


def _select_cells(header: Line, rows: Iterable[Line], skipped: set[int], columns: list[int]) -> Iterator[Line]:
    """Yield the rows below the header with only these columns, except the rows whose line numbers are in `skipped`."""
    width = len(columns)
    for line in _rows_below(header, rows):
        if line.number not in skipped:
            yield line if len(line.cells) == width else Line(line.number, [line.cells[index] for index in columns])


def _rows_below(header: Line, rows: Iterable[Line]) -> Iterator[Line]:
    return dropwhile(lambda line: line.number <= header.number, rows)


def _split_at_header(name: str, rows: Iterable[Line], header_line: int | None) -> tuple[list[Line], Line]:
    """Return the rows above the header, and the header."""
    lines = [*islice(rows, header_line or TOP_LINES)]
    index = _find_header(name, lines) if header_line is None else sum(line.number < header_line for line in lines)
    if index == len(lines) or header_line not in (None, lines[index].number):
        raise InvalidArgument(
            f"{name}, line {header_line or 1}: there is no header", "the first line names the columns"
        )
    return lines[:index], lines[index]


def _align_columns(header: Line, csv_rows: CsvRows) -> tuple[Line, Iterable[Line]]:
    """Return the header and the rows, adjusted so that their columns line up.

    If spaces separate the columns, a run of spaces counts as one delimiter. If R has written row names, which have no
    cell in the header, the header gets an empty name for them.
    """
    rows: Iterable[Line] = csv_rows
    if csv_rows.delimiter == " ":
        # A run of spaces produces empty cells, which are dropped. But if the header has no such runs, a row of the same
        # width keeps its empty cells, because there they are missing values. A width of 0 matches no row.
        width = len(header.cells) if all(header.cells) else 0
        header = Line(header.number, [*filter(None, header.cells)])
        rows = Lines(
            lambda: (line if len(line.cells) == width else Line(line[0], [*filter(None, line[1])]) for line in csv_rows)
        )

    # R separates cells with whitespace or quotes them, and its row names make each row one cell longer than the header.
    # The extra cell must not come from a trailing delimiter, and the row must not be a comment.
    first_row = next(_rows_below(header, rows), header)
    is_from_r = csv_rows.delimiter in " \t" or {header.number, first_row.number} <= csv_rows.quoted_lines
    if (
        is_from_r
        and len(first_row.cells) == len(header.cells) + 1
        and first_row.cells[-1]
        and first_row.cells[0][:1] != "#"
    ):
        header = Line(header.number, ["", *header.cells])
    return header, rows


def _check_rows(
    name: str, header: Line, rows: Iterable[Line], bom_lines: set[int], hint: str
) -> tuple[list[int], list[int], list[int]]:
    """Check the width of each row, and find the rows and columns to leave out.

    Returns the indexes of the columns in use, the line numbers of repeated headers, and the line numbers of comments. A
    row that equals the header is normally a repeat. In a single column of words it is kept, because the name can be one
    of the words. `name` and `hint` are for the error about a row that is too long or too short.
    """
    column_names = header.cells
    name_set = {*column_names}
    width = len(column_names)
    repeats = list[int]()
    comments = list[int]()

    # The columns with no name, and no value so far.
    unused_columns = {index for index in range(width) if not column_names[index]}
    worst_row = header  # The first row that is too long, or else the shortest row.
    # These two tell a single column of words from one of numbers. With several named columns, they do not matter, so
    # `has_words` starts as true, which skips the test.
    has_rows = False  # Whether there is any data row.
    has_words = width - len(unused_columns) > 1  # Whether any data row has a cell that is not a number.

    for line in rows:
        cells = line.cells
        # Testing the first and the last cell rules out most rows quickly.
        if cells[0] in name_set and cells[-1] in name_set and _repeats_header(name, line, column_names):
            repeats.append(line.number)
        # "#q2:" starts a directive in a metadata file of QIIME 2. It can be as wide as the header.
        elif cells[0][:1] == "#" and (len(cells) != width or cells[0].startswith("#q2:")) and _is_comment(cells, width):
            comments.append(line.number)
        elif any(cells[width:]):  # The row is too long. `_check_used_columns` reports that.
            worst_row = line
            break
        else:
            # This is a data row.
            if len(cells) < len(worst_row.cells):
                worst_row = line
            if unused_columns:
                unused_columns = {index for index in unused_columns if index >= len(cells) or not cells[index]}
            if not has_words:
                has_rows = True
                has_words = not all(map(is_number, filter(None, cells)))

    used_columns = _check_used_columns(name, header, unused_columns, worst_row, hint)
    is_column_of_words = len(used_columns) == 1 and (has_words or not has_rows)
    if is_column_of_words:
        # Skip a repeated header only if it has a byte order mark, which shows that it was the first line of a file.
        repeats = [number for number in repeats if number in bom_lines]
    return used_columns, repeats, comments


def _repeats_header(name: str, line: Line, names: list[str]) -> bool:
    """Return whether a row repeats the header. Raises InvalidArgument if it does so in another order."""
    # The header may have an extra empty name at its start, for R's row names.
    if line.cells == names or ["", *line.cells] == names:
        return True
    if len(names) > 1 and sorted(line.cells) == sorted(names):
        raise InvalidArgument(
            f"{name}, line {line.number} repeats the header with its columns in another order",
            "submit the joined files one by one",
        )
    return False


def _check_used_columns(name: str, header: Line, unused: set[int], row: Line, hint: str) -> list[int]:
    """Return the columns in use. Raises InvalidArgument if `row` lacks one of them, or is longer than the header."""
    width = len(header.cells)
    used = [index for index in range(width) if index not in unused]
    if not (used[-1] < len(row.cells) and len(row.cells) <= width):
        raise InvalidArgument(
            f"{name}, line {row.number}: {len(row.cells)} values",
            f"there are {width} columns: {', '.join(header.cells[:20])}{hint}",
        )
    return used


def _is_comment(cells: list[str], width: int) -> bool:
    """Return whether a row that starts with # and does not fit the header is a comment rather than damaged data."""
    return len(cells) == 1 or cells[0].startswith(("# ", "##", "#q2:"))


def _find_header(name: str, lines: list[Line]) -> int:
    """Return the index of the header, which is the first line that is neither a title nor a comment.

    Return the index of the last line if no earlier line qualifies. Raises InvalidArgument if a line could be either a
    comment or the header.
    """
    # The table's width is the largest number of filled cells in a line that does not start with #.
    filled_counts = [sum(map(bool, line.cells)) for line in lines]
    uncommented = [line_index for line_index, line in enumerate(lines) if line.cells[0][:1] != "#"]
    width = max((filled_counts[line_index] for line_index in uncommented), default=0)

    # If all lines start with # and fill the same number of cells (two or more), the # is part of the data.
    if not uncommented and len(lines) > 1 and len({*filled_counts}) == 1 and filled_counts[0] > 1:
        return 0

    # Go down the lines, and skip comments and titles. Numbers in the next line suggest that this line is the header.
    for line_index, (line, below) in enumerate(pairwise(lines)):
        has_numbers_below = any(map(is_number, below.cells)) and not below.cells[0].startswith("#")
        if line.cells[0].startswith("#") and line.cells[0] != "#":
            # The line is a comment, unless it is as wide as the table and looks like the header of the rows below.
            rows = [lines[row_index] for row_index in uncommented if row_index > line_index]
            if filled_counts[line_index] != width or not (
                has_numbers_below or _is_commented_header(name, line, below, rows)
            ):
                continue
        elif (
            filled_counts[line_index] == 1
            and width > 1
            and not has_numbers_below
            and (line.cells[0] or width > 2 or line_index)
        ):
            # The line is a title: it fills only one cell of a wider table, and no numbers follow. The test in
            # parentheses makes one exception: if the very first line of a table with two columns fills only its
            # second cell, it is a header with an unnamed index column.
            continue
        return line_index
    return max(0, len(filled_counts) - 1)


def _is_commented_header(name: str, line: Line, below: Line, rows: list[Line]) -> bool:
    """Return whether a line that starts with # is the header of the `rows` after it, as #SampleID is.

    `below` is the next line, and `rows` has the later lines that do not start with #. Raises InvalidArgument if the
    line could equally be a comment.
    """
    cells = [line.cells[0][1:].strip(), *line.cells[1:]]  # The line's cells, without the #.
    # A header has several cells, and all of them look like names.
    if len(cells) < 2 or not rows or not NAME.match(cells[0]) or not all(map(NAME.fullmatch, cells[1:])):
        return False
    # If the first row has no numbers but later rows do, the first row is the header.
    if not any(map(is_number, rows[0].cells)) and any(is_number(cell) for row in rows[1:] for cell in row.cells):
        return False
    # "#name" is a header, whereas "# name" may be a comment.
    if line.cells[0][1] != " ":
        return True
    # With a single word after "# " and data directly below, both readings are plausible.
    if NAME.fullmatch(cells[0]) and below is rows[0]:
        raise InvalidArgument(
            f"{name}, line {line.number} could be a comment or the header",
            f"give --header-line {line.number} or --header-line {below.number}",
        )
    return False

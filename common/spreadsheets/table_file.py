"""Reads a table from a CSV, TSV or Excel file that was written by hand, by a spreadsheet, by R or by pandas.

The reader finds the header. It skips titles above the header, comments, repeated headers, empty rows and empty columns.
It returns every cell as a string, and leaves its meaning to the caller.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import dropwhile, islice
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from ..errors import InvalidArgument
from ..text.decoding import UTF8_BOM, UTF16_BOMS
from .csv_rows import CsvRows, Line, decode_table
from .numerals import COMMA, POINT, guess_decimal_mark, is_number

BYTES_MAX: Final = 256 << 20
LINE_BYTES_MAX: Final = 64 << 20
TOP_LINES: Final = 1_000  # The header is sought among this many rows.
# The header of an index column that pandas has written, or has read back and written again.
INDEX: Final = re.compile(r"(Unnamed: \d+(\.\d+)?)?")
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


class Layout(NamedTuple):
    """What is known about a file in advance. The header has all `names`, and `hint` ends the hints about the layout."""

    delimiter: str | None = None
    header_line: int | None = None
    sheet: str | None = None
    encoding: str | None = None
    names: Collection[str] = ()
    hint: str = ""


class TableFile(NamedTuple):
    """The header and rows of a file. All rows have as many cells as the header."""

    name: str
    header: Line
    lines: Iterable[Line]
    delimiter: str  # Empty for a workbook.
    has_title: bool
    has_empty_cells: bool
    repeats: list[int]  # The lines that repeat the header.
    comments: list[int]
    hidden: list[int]  # The rows that a workbook hides.
    is_marked: bool  # Whether the file starts with a byte order mark.
    merged: dict[int, int]  # For each line in which stray quotation marks may have merged rows, the cell's column.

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


def fold_name(name: str) -> str:
    """Return a name in lower case, with underscores in place of spaces and hyphens."""
    return re.sub(r"[\s_-]+", "_", name.casefold())


def read_table(path: Path) -> TableFile:
    """Read a file whose layout is not known. Raises OSError or InvalidArgument."""
    with path.open("rb") as file:
        return parse_table(read_data(file, str(path)), str(path), Layout())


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


def parse_table(data: bytes, name: str, layout: Layout) -> TableFile:
    """Parse a CSV file or a workbook, whose file is called `name`. Raises InvalidArgument, with the line number."""
    if data.startswith(OLD_EXCEL):
        raise InvalidArgument(f"{name} is an old or encrypted Excel file", "save it as .xlsx or CSV without a password")

    rows: Iterable[Line]
    delimiter = ""
    hidden = list[int]()
    merged = dict[int, int]()
    if data.startswith(ZIP):
        from .workbook import Sheet  # It imports openpyxl, which is slow.

        sheet = Sheet(data, name, layout.sheet)
        rows = sheet.lines
        header = _find_header(name, rows, layout, [])
        sheet.fill_merged(header)
        hidden = [number for number in sheet.hidden if number > header.number]
    elif layout.sheet is not None:
        raise InvalidArgument(f"{name} is not a workbook, so it has no sheet {layout.sheet!r}", "leave out the sheet")
    else:
        csv_rows = CsvRows(decode_table(data, name, layout.encoding), name, layout.delimiter)
        header, rows = _align_columns(_find_header(name, csv_rows, layout, csv_rows.first_lines), csv_rows)
        delimiter = csv_rows.delimiter
        merged = csv_rows.merged

    columns, repeats, comments, has_empty_cells = _check_rows(name, header, rows, layout.hint)
    skipped = {*repeats, *comments}

    def select_cells() -> Iterator[Line]:
        for line in rows:
            if line.number > header.number and line.number not in skipped:
                yield line if len(line.cells) == len(columns) else Line(line.number, [line.cells[i] for i in columns])

    names = [" ".join(header.cells[index].split()) for index in columns]
    if names[0].startswith("#") and names[0][1:].strip().isidentifier():  # numpy.savetxt writes such a header.
        names[0] = names[0][1:].strip()
    has_title = next(iter(rows)).number < header.number
    is_marked = data.startswith((UTF8_BOM, *UTF16_BOMS))
    merged = {line: columns.index(index) for line, index in merged.items() if line > header.number and index in columns}
    lines = Lines(select_cells)
    return TableFile(
        name,
        Line(header.number, names),
        lines,
        delimiter,
        has_title,
        has_empty_cells,
        repeats,
        comments,
        hidden,
        is_marked,
        merged,
    )


def _find_header(name: str, rows: Iterable[Line], layout: Layout, raw_lines: list[str]) -> Line:
    """Return the line that has the expected names, or else the first line that is neither a title nor a comment."""
    first_number = layout.header_line or 1
    lines = [*islice(dropwhile(lambda line: line.number < first_number, rows), TOP_LINES)]
    if not lines or layout.header_line not in (None, lines[0].number):
        raise InvalidArgument(f"{name}, line {first_number}: there is no header", "the first line names the columns")
    if layout.header_line:
        return lines[0]

    width = max(map(_count_filled, [line for line in lines if line.cells[0][:1] != "#"] or lines))
    names = {*map(fold_name, layout.names)}
    for line in lines if names else ():
        if _count_filled(line) >= min(2, width) and names <= {fold_name(cell[:200]) for cell in line.cells}:
            return line

    for index, line in enumerate(lines[:-1]):
        if line.cells[0].startswith("#") and line.cells[0] != "#":
            if _count_filled(line) == width and _is_commented_header(name, lines[index:]):
                return line
        elif not _is_title(name, lines, index, width, raw_lines):
            return line
    return lines[-1]


def _is_title(name: str, lines: list[Line], index: int, width: int, raw_lines: list[str]) -> bool:
    """Return whether the line at `index` is a title. Raises InvalidArgument if it could equally be the header."""
    line, below, *later_lines = lines[index:]
    if _is_data(below):
        return False

    is_set_apart = below.number > line.number + 1 and not any("\n" in cell for cell in line.cells)
    # The header `,x` has an unnamed index, and so is no title although it fills one cell.
    fills_one_cell = _count_filled(line) == 1 < width and bool(line.cells[0] or width > 2 or index)
    is_narrow = not any(line.cells[width - 1 :])
    if fills_one_cell or (is_narrow and is_set_apart):
        return True

    # A title as wide as the table differs from the rows by the empty line below it, or by a space after its comma.
    if later_lines and _count_filled(below) == width and below.cells[0][:1] != "#":
        raw_line, raw_below = ("".join(raw_lines[row.number - 1 : row.number]) for row in (line, below))
        is_prose = ", " in raw_line and "," in raw_below and ", " not in raw_below and '"' not in raw_line
        if is_prose or (is_set_apart and later_lines[0].number == below.number + 1):
            raise _make_header_error(name, line, below, "a title")
    return False


def _is_data(line: Line) -> bool:
    return any(map(is_number, line.cells)) and not line.cells[0].startswith("#")


def _count_filled(line: Line) -> int:
    return sum(map(bool, line.cells))


def _is_commented_header(name: str, lines: list[Line]) -> bool:
    """Return whether the first line, which starts with #, is the header of the others, as #SampleID is."""
    if _is_data(lines[1]):
        return True

    line = lines[0]
    rows = [row for row in lines[1:] if row.cells[0][:1] != "#"]
    cells = [line.cells[0][1:].strip(), *line.cells[1:]]
    if len(cells) < 2 or not NAME.match(cells[0]) or not all(map(NAME.fullmatch, cells[1:])):
        return False
    # If only the first row lacks numbers, that row is the header.
    has_numbers = [any(map(is_number, row.cells)) for row in rows]
    if any(has_numbers) and not has_numbers[0]:
        return False
    if line.cells[0][1] == " " and NAME.fullmatch(cells[0]) and rows[:1] == lines[1:2]:
        raise _make_header_error(name, line, lines[1], "a comment")
    return line.cells[0][1] != " "


def _make_header_error(name: str, line: Line, below: Line, alternative: str) -> InvalidArgument:
    return InvalidArgument(
        f"{name}, line {line.number} could be {alternative} or the header",
        f"give --header-line {line.number} or --header-line {below.number}",
    )


def _align_columns(header: Line, csv_rows: CsvRows) -> tuple[Line, Iterable[Line]]:
    """Return the header and the rows, with runs of spaces as one delimiter, and an empty name for R's row names."""
    rows: Iterable[Line] = csv_rows
    if csv_rows.delimiter == " ":
        # If the header has no runs of spaces, the empty cells in a row of its width are missing values.
        width = len(header.cells) if all(header.cells) else 0
        header = Line(header.number, [*filter(None, header.cells)])
        rows = Lines(
            lambda: (line if len(line.cells) == width else Line(line[0], [*filter(None, line[1])]) for line in csv_rows)
        )

    # R separates cells with whitespace or quotes them, and its row names make each row one cell longer than the header.
    number, cells = next((line for line in rows if line.number > header.number), header)
    is_quoted = all(line[:1] == '"' for line in csv_rows.first_lines[header.number - 1 : number])
    has_extra_cell = len(cells) == len(header.cells) + 1 and cells[-1] != "" and cells[0][:1] != "#"
    if has_extra_cell and (is_quoted or csv_rows.delimiter in " \t"):
        header = Line(header.number, ["", *header.cells])
    return header, rows


def _check_rows(
    name: str, header: Line, rows: Iterable[Line], hint: str
) -> tuple[list[int], list[int], list[int], bool]:
    """Check the width of each row.

    Returns the columns in use, the lines of repeated headers, the lines of comments, and whether any cell is empty.
    """
    names = header.cells
    name_set = {*names}
    width = len(names)
    repeats = list[int]()
    comments = list[int]()
    unused_columns = {index for index in range(width) if not names[index]}
    has_words = width - len(unused_columns) > 1  # Only a single column needs the test for words.
    has_numbers = False
    has_empty_cells = False
    shortest = header

    for line in dropwhile(lambda line: line.number <= header.number, rows):
        cells = line.cells
        if cells[0] in name_set and _repeats_header(name, line, names):  # The first test rules out most rows quickly.
            repeats.append(line.number)
        elif cells[0][:1] == "#" and _is_comment(cells, width):
            comments.append(line.number)
        else:
            if len(cells) < len(shortest.cells) or any(cells[width:]):
                shortest = line
                if len(cells) > width:
                    break
            has_empty_cells |= "" in cells
            if unused_columns:
                unused_columns -= {index for index, cell in enumerate(cells) if cell}
            if not has_words:
                has_numbers = True
                has_words = not all(map(is_number, filter(None, cells)))

    columns = [index for index in range(width) if index not in unused_columns]
    if not columns[-1] < len(shortest.cells) <= width:
        raise InvalidArgument(
            f"{name}, line {shortest.number}: {len(shortest.cells)} values",
            f"there are {width} columns: {', '.join(names[:20])}{hint}",
        )
    if len(columns) == 1 and (has_words or not has_numbers):
        repeats = []  # The name of a single column of words can be one of the words.
    return columns, repeats, comments, has_empty_cells


def _repeats_header(name: str, line: Line, names: list[str]) -> bool:
    """Return whether a row repeats the header. Raises InvalidArgument if it does so in another order."""
    if names in (line.cells, ["", *line.cells]):  # The header may have an empty name for R's row names.
        return True
    if sorted(line.cells) == sorted(names):
        problem = f"{name}, line {line.number} repeats the header with its columns in another order"
        raise InvalidArgument(problem, "submit the joined files one by one")
    return False


def _is_comment(cells: list[str], width: int) -> bool:
    """Return whether a row that starts with # is a comment. "#q2:" starts a directive of QIIME 2."""
    if len(cells) == width:
        return cells[0].startswith("#q2:")
    return len(cells) == 1 or cells[0].startswith(("# ", "##", "#q2:"))

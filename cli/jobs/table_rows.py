"""Decides which rows and columns of a table are jobs and values, and refuses the rows that may not be jobs."""

import re
from collections.abc import Callable, Collection, Iterator
from itertools import islice
from typing import Final

from ...common.errors import InvalidArgument, shown
from ...common.spreadsheets.csv_rows import NO_DELIMITER, Line
from ...common.spreadsheets.csv_writer import CUT_SUFFIX, Text, strip_apostrophe
from ...common.spreadsheets.numerals import is_number
from ...common.spreadsheets.table_file import INDEX, Lines, TableFile
from ...common.spreadsheets.totals import find_totals

LAYOUT_HINT: Final = "; if the header or the delimiter is wrong, give --header-line or --delimiter"
SAMPLE_ROWS: Final = 1_000  # The number of rows that show what a table's rows look like.
FOOTNOTE: Final = re.compile(
    r"[*\u2020\u2021\xb9\xb2\xb3]+( |[^\W\d_]+ )|\(?\d\) |(notes?|sources?|quelle|anmerkung|hinweis)\s*:", re.I
)
Note = Callable[[str], None]


def select_columns(table: TableFile, has_header: bool, warn: Note) -> tuple[TableFile, list[int], list[str]]:
    """Check the header, and return the table, the indexes of its columns of values, and its columns of row names.

    `has_header` says that the user has named the header line. Raises InvalidArgument.
    """
    names = [*table.header.cells]
    location = f"{table.name}, line {table.header.number}"
    sample = [*islice(table.lines, SAMPLE_ROWS)]
    if not sample:
        raise InvalidArgument(f"{location}: the header has no rows below it", f"add a row for each job{LAYOUT_HINT}")

    # pandas and R write an index or row names into leading columns that have no name.
    columns = [*range(len(names))]
    row_names = list[str]()
    for column, name in enumerate(names[:-1]):
        cells = [line.cells[column] for line in sample]
        is_index = all(cell.lstrip("-").isdecimal() for cell in cells)
        if not INDEX.fullmatch(name) or (not is_index and all(map(is_number, cells))):
            break
        if is_index:
            columns.remove(column)
            warn(f"column {column + 1} of {table.name} has no name, so it is skipped as an index")
        elif not any(sample[0].cells[column + 1 :]):
            raise InvalidArgument(f"{location}: the header has several rows", "give each column one name, in one row")
        else:
            names[column] = "row"
            while names.count(names[column]) > 1:
                names[column] += "_"
            row_names.append(names[column])

    table = table._replace(header=Line(table.header.number, names))
    table.check_names(columns, LAYOUT_HINT)
    if not has_header:
        _check_header(table, sample, warn)
    # The file may come from `job result --csv` if it has a byte order mark or starts with that command's columns.
    if table.is_marked or names[:2] == ["id", "status"]:
        table = _remove_apostrophes(table, warn)
    return table, columns, row_names


def select_rows(
    table: TableFile, first_column: int, string_columns: Collection[str], skip_totals: bool, warn: Note
) -> TableFile:
    """Return the table with only the rows that are jobs. Raises InvalidArgument if a row may not be a job.

    A cell in one of the `string_columns` never makes its row doubtful.
    """
    names = table.header.cells
    for number, column in table.merged.items():
        if names[column] not in string_columns:
            raise InvalidArgument(
                f"{table.describe_position(number, column)}: a stray quotation mark may have merged several rows",
                f"remove the mark, or give {_format_type_option(table, column)} if the cell has several lines",
            )

    comments = set[int]()
    totals = dict[int, int]()
    if names[first_column] not in string_columns:
        comments = _find_comments(table, first_column)
        table = _drop_lines(table, comments)
        totals = find_totals(table.lines, first_column)
        totals = {number: column for number, column in totals.items() if names[column] not in string_columns}
    if totals and not skip_totals:
        type_option = _format_type_option(table, max(first_column, *totals.values()))
        raise InvalidArgument(
            f"{table.name}, line {_format_line_numbers(totals)} may be a total of other rows",
            f"give --skip-totals to leave such rows out, or {type_option} to make them jobs",
        )

    for numbers, text in (
        (table.repeats, "{} repeats its header in line {}, which gives no job"),
        ({*table.comments, *comments}, "{} has a comment in line {}, which gives no job"),
        (totals, "{} has a total in line {}, which gives no job"),
        (table.hidden, "{} hides line {}, for example with a filter, but hidden rows give jobs too"),
    ):
        if numbers:
            warn(text.format(table.name, _format_line_numbers(numbers)))
    return _drop_lines(table, totals)


def _drop_lines(table: TableFile, numbers: Collection[int]) -> TableFile:
    if not numbers:
        return table
    return table._replace(lines=Lines(lambda: (line for line in table.lines if line.number not in numbers)))


def _format_line_numbers(numbers: Collection[int]) -> str:
    text = ", ".join(map(str, sorted(numbers)[:10]))
    return f"{text} and more" if len(numbers) > 10 else text


def _format_type_option(table: TableFile, column: int) -> str:
    return f"--type {table.header.cells[column] + '=str'!r}"


def _check_header(table: TableFile, sample: list[Line], warn: Note) -> None:
    """Raise InvalidArgument if the guessed header may be data, or if spaces seem to separate the columns."""
    if value := next(filter(is_number, table.header.cells), None):
        raise InvalidArgument(
            f"{table.name}, line {table.header.number}: the header has the number {value} instead of a name",
            "add a line that names the columns, or confirm the header with --header-line",
        )
    if table.has_title:
        warn(f"the header is line {table.header.number} of {table.name}, and the lines above it are skipped")

    width = len(table.header.cells[0].lstrip("# ").split())
    rows = [line.cells[0].split() for line in sample]
    if table.delimiter == NO_DELIMITER and width > 1 and all(len(row) == width for row in rows):
        numeric_columns = [column for column in zip(*rows, strict=True) if all(map(is_number, column))]
        # Numbers make several columns likely, except for a word with an integer, such as "run 1".
        is_numbered_word = width == 2 and len(numeric_columns) == 1 and all(map(str.isdecimal, numeric_columns[0]))
        if numeric_columns and not is_numbered_word:
            raise InvalidArgument(
                f"the columns of {table.name} seem to be separated by spaces",
                "give --delimiter ' ', or confirm the single column with --header-line",
            )


def _find_comments(table: TableFile, column: int) -> set[int]:
    """Return the lines of comments that are as wide as the table. Raise InvalidArgument for other possible remarks."""
    sample = [line.cells for line in islice(table.lines, SAMPLE_ROWS)]
    has_numbers = all(is_number(cells[0].lstrip("# ")) for cells in sample)
    word_count = max((len(cells[0].split()) for cells in sample if any(cells[1:])), default=0)
    hint = f"delete the line, or give {_format_type_option(table, column)} to make it a job"

    comments = set[int]()
    if not table.has_empty_cells:  # A complete row is a job, so this saves a pass.
        return comments
    footnote = None  # The first remark below the last row that has several cells.
    for line in table.lines:
        if all(line.cells):
            footnote = None
            continue
        first_cell, *other_cells = line.cells
        if first_cell.startswith("# ") and not any(other_cells):
            comments.add(line.number)
        elif first_cell.startswith("# ") or (has_numbers and first_cell.startswith("#")):
            problem = f"line {line.number} starts with {shown(first_cell)}, so it could be a comment or a job"
            raise InvalidArgument(f"{table.name}, {problem}", hint)
        elif any(other_cells):
            footnote = None
        elif FOOTNOTE.match(first_cell) or len(first_cell.split()) > word_count + 1:
            footnote = footnote or line

    if footnote:
        problem = f"line {footnote.number} looks like a footnote: {shown(footnote.cells[0])}"
        raise InvalidArgument(f"{table.name}, {problem}", hint)
    return comments


def _remove_apostrophes(table: TableFile, warn: Note) -> TableFile:
    """Remove the apostrophes with which `job result --csv` keeps spreadsheets from converting strings."""
    # A file that starts with the columns of `job result --csv` needs no warning. Other files get one.
    has_warned = table.header.cells[:2] == ["id", "status"]

    def strip_cell(number: int, column: int, text: str) -> str:
        """Return the cell at this line number and column without its apostrophe, and warn the first time.

        Raise InvalidArgument if `job result --csv` of an earlier release has shortened the cell.
        """
        nonlocal has_warned
        # A shortened cell is long, and ends with "... N characters left out".
        if CUT_SUFFIX.search(text, max(0, len(text) - 50)) and len(text) > SAMPLE_ROWS:
            raise InvalidArgument(
                f"{table.describe_position(number, column)} was cut off when it was saved", "restore its value"
            )
        if (stripped := strip_apostrophe(text)) is None:
            return text
        if not has_warned:
            has_warned = True
            warn(f"{table.describe_position(number, column)} has {shown(text)}, whose apostrophe only marks it as text")
        return Text(stripped)

    def strip_lines() -> Iterator[Line]:
        for line in table.lines:
            # Only a row with an apostrophe or with a cell that may end in "left out" needs a closer look.
            if any(text[:1] == "'" or text[-3:] == "out" for text in line.cells):
                line = Line(
                    line.number, [strip_cell(line.number, *indexed_cell) for indexed_cell in enumerate(line.cells)]
                )
            yield line

    names = [strip_apostrophe(name) or name for name in table.header.cells]
    return table._replace(header=Line(table.header.number, names), lines=Lines(strip_lines))

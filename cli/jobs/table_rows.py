"""Decides which rows and columns of a table are jobs and values, and refuses the rows that may not be jobs."""

import re
from collections.abc import Callable, Collection
from itertools import islice
from typing import Final

from ...common.errors import InvalidArgument, shown
from ...common.spreadsheets.csv_rows import NO_DELIMITER
from ...common.spreadsheets.numerals import is_number
from ...common.spreadsheets.table_file import INDEX, TableFile
from ...common.spreadsheets.totals import find_totals
from .cells import format_type_option

LAYOUT_HINT: Final = "; if the header or the delimiter is wrong, give --header-line or --delimiter"
SAMPLE_ROWS: Final = 1_000  # The number of rows that show what a table's rows look like.
FOOTNOTE: Final = re.compile(r"[*\u2020\u2021\xb9\xb2\xb3]+\w* |\(?\d\) |\w+ ?:( |$)")  # A sign, or a word and a colon.
Note = Callable[[str], None]


def select_columns(table: TableFile, has_header: bool, warn: Note) -> tuple[list[int], list[str]]:
    """Check the header, and return the indexes of the columns of values, and the names given to columns of row names.

    `has_header` says that the user has named the header line. Raises InvalidArgument.
    """
    sample = [line.cells for line in islice(table, SAMPLE_ROWS)]
    _check_has_rows(table)

    # pandas and R write an index or row names into leading columns that have no name.
    columns = [*range(len(table.names))]
    row_names = list[str]()
    for column, name in enumerate(table.names[:-1]):
        is_index = all(cells[column].lstrip("-").isdecimal() for cells in sample)
        if not INDEX.fullmatch(name) or (not is_index and all(is_number(cells[column]) for cells in sample)):
            break
        if is_index:
            columns.remove(column)
            warn(f"column {column + 1} of {table.name} has no name, so it is skipped as an index")
        elif not any(sample[0][column + 1 :]):
            problem = f"{table.name}, line {table.header_line}: the header has several rows"
            raise InvalidArgument(problem, "give each column one name, in one row")
        else:
            table.names[column] = "row"
            while table.names.count(table.names[column]) > 1:
                table.names[column] += "_"
            row_names.append(table.names[column])

    table.check_names(columns)
    if not has_header:
        _check_header(table, sample)
        if table.has_title:
            warn(f"the header is line {table.header_line} of {table.name}, and the lines above it are skipped")
    return columns, row_names


def skip_rows(table: TableFile, first_column: int, literal: Collection[int], skip_totals: bool, warn: Note) -> None:
    """Make the table skip the rows that are no jobs. Raises InvalidArgument if a row may or may not be a job.

    A cell in one of the `literal` columns never makes its row doubtful, but `skip_totals` applies to all columns.
    """
    for number, column in table.merged.items():
        if column not in literal:
            raise InvalidArgument(
                f"{table.describe_position(number, column)}: a stray quotation mark may have merged several rows",
                f"remove the mark, or give {format_type_option(table, column)} if the cell has several lines",
            )

    if first_column not in literal:
        _skip_comments(table, first_column)
        _check_has_rows(table)
    if skip_totals or first_column not in literal:
        found = find_totals(table, first_column)
        totals = {line: column for line, column in found.items() if skip_totals or column not in literal}
        if totals and not skip_totals:
            type_option = format_type_option(table, max(first_column, *totals.values()))
            raise InvalidArgument(
                f"{table.name}, line {_format_line_numbers(totals)} may be a total of other rows",
                f"give --skip-totals to leave such rows out, or {type_option} to make them jobs",
            )
        table.skipped |= dict.fromkeys(totals, "a total")

    for content in dict.fromkeys(table.skipped.values()):
        numbers = [number for number in table.skipped if table.skipped[number] == content]
        warn(f"{table.name} has {content} in line {_format_line_numbers(numbers)}, which gives no job")


def _check_has_rows(table: TableFile) -> None:
    if not any(table):
        problem = f"{table.name}, line {table.header_line}: the header has no rows below it"
        raise InvalidArgument(problem, f"add a row for each job{LAYOUT_HINT}")


def _format_line_numbers(numbers: Collection[int]) -> str:
    text = ", ".join(map(str, sorted(numbers)[:10]))
    return f"{text} and more" if len(numbers) > 10 else text


def _check_header(table: TableFile, sample: list[list[str]]) -> None:
    """Raise InvalidArgument if the guessed header may be data, or if spaces seem to separate the columns."""
    if value := next(filter(is_number, table.names), None):
        raise InvalidArgument(
            f"{table.name}, line {table.header_line}: the header has the number {value} instead of a name",
            "add a line that names the columns, or confirm the header with --header-line",
        )

    width = len(table.names[0].lstrip("# ").split())
    rows = [cells[0].split() for cells in sample]
    if table.delimiter == NO_DELIMITER and width > 1 and all(len(row) == width for row in rows):
        numeric_columns = [column for column in zip(*rows, strict=True) if all(map(is_number, column))]
        # Numbers make several columns likely, except for a word with an integer, such as "run 1".
        is_numbered_word = width == 2 and len(numeric_columns) == 1 and all(map(str.isdecimal, numeric_columns[0]))
        if numeric_columns and not is_numbered_word:
            raise InvalidArgument(
                f"the columns of {table.name} seem to be separated by spaces",
                "give --delimiter ' ', or confirm the single column with --header-line",
            )


def _skip_comments(table: TableFile, column: int) -> None:
    """Skip the comments that are as wide as the table. Raise InvalidArgument for other rows that may be remarks."""
    sample = [line.cells for line in islice(table, SAMPLE_ROWS)]
    has_numbers = all(is_number(cells[0].lstrip("#")) for cells in sample)
    word_count = max((len(cells[0].split()) for cells in sample if any(cells[1:])), default=0)
    for number, (text, *other_cells) in table.remarks:
        if text and all(other_cells) and (other_cells or not text.startswith("# ")):  # A complete row is a job.
            continue
        is_comment = text.startswith("#" if has_numbers else "# ")
        is_footnote = not any(other_cells) and (FOOTNOTE.match(text) or len(text.split()) > word_count + 1)
        if text.startswith("# ") and not any(other_cells):
            table.skipped[number] = "a comment"
        elif is_comment or is_footnote:
            raise InvalidArgument(
                f"{table.name}, line {number} could be a comment, a footnote or a job: {shown(text)}",
                f"delete the line, or give {format_type_option(table, column)} to make it a job",
            )

"""Decides which rows and columns of a table are jobs and values, and says what it leaves out or has doubts about."""

import math
import re
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, islice, takewhile
from typing import Final

from ...common.errors import InvalidArgument, shown
from ...common.spreadsheets.csv_rows import NO_DELIMITER, Line
from ...common.spreadsheets.csv_writer import CUT_SUFFIX, Text, strip_apostrophe
from ...common.spreadsheets.numerals import OTHER_MARK, is_number, parse_number
from ...common.spreadsheets.table_file import INDEX, Lines, TableFile, is_summary

LAYOUT_HINT: Final = "; if the header or the delimiter is wrong, give --header-line or --delimiter"
SAMPLE_ROWS: Final = 1_000  # The number of rows that show what a table's rows look like.
TAIL_ROWS: Final = 8  # The number of last rows that may be totals or footnotes.
_PAST_LAST_LINE: Final = 2**62  # A line number that is larger than the number of any real line.
MEAN_WORDS: Final = ("mean", "average", "mittel")
# If a column has such words, "mean" or "sum" in its last row is one more method.
METHOD: Final = re.compile(r"max(imum)?|min(imum)?|median|mode|avg|std|count|first|last|none|prod(uct)?|concat", re.I)
STATISTIC: Final = re.compile(r"(s\.?d|st\.?d?\.? ?dev|std|se|sem|median|min|max|count|n|var(iance)?)\.?:?", re.I)
SUBTOTAL: Final = re.compile(r"(.* |sub)total|.* ergebnis|zwischensumme", re.I)
FOOTNOTE: Final = re.compile(
    r"[*\u2020\u2021\xb9\xb2\xb3]+( |[^\W\d_]+ )|\(?\d\) |(notes?|sources?|quelle|anmerkung|hinweis)\s*:", re.I
)
Note = Callable[[str], None]


def select_job_rows(
    table: TableFile, has_header: bool, string_columns: Collection[str], warn: Note
) -> tuple[TableFile, list[int]]:
    """Return a table with only the rows that are jobs, and the indexes of its columns of values.

    `has_header` says that the user has named the header line. If the first column is among the columns that the user
    has declared as `string_columns`, no row is taken for a total, a comment or a footnote. Raises InvalidArgument.
    """
    header = table.header
    location = f"{table.name}, line {table.header.number}"
    sample = [*islice(table.lines, SAMPLE_ROWS)]

    if header.cells[0].startswith(("{", "[")):
        raise InvalidArgument(f"{location} looks like JSON", "write one object on each line, and nothing else")
    if not sample:
        raise InvalidArgument(f"{location}: the header has no rows below it", f"add a row for each job{LAYOUT_HINT}")

    # Skip the leading columns that have no name and hold an index, as pandas writes them.
    columns = [*range(len(header.cells))]
    while len(columns) > 1 and INDEX.fullmatch(header.cells[columns[0]]) and _is_index(sample, columns[0]):
        warn(f"column {columns.pop(0) + 1} of {table.name} has no name, so it is skipped as an index or as row names")
    table.check_names(columns, LAYOUT_HINT)
    if not has_header:
        _check_header(table, sample, len(columns) == 1, warn)

    for numbers, text in (
        (table.repeats, "{} repeats its header in line {}, which gives no job"),
        (table.comments, "{} has a comment in line {}, which gives no job"),
        (table.empty, "{} has only empty cells in line {}, which gives no job"),
        (table.hidden, "{} hides line {}, for example with a filter, but hidden rows give jobs too"),
    ):
        if numbers:
            warn(text.format(table.name, _format_line_numbers(numbers)))

    # Find the totals and comments among the rows, and warn of rows that may not be meant as jobs.
    skipped = (
        set[int]()
        if header.cells[columns[0]] in string_columns
        else _find_skipped_lines(table, sample, columns[0], warn)
    )
    if len(columns) == 1 and (header_copy := next((line for line in table.lines if line.cells == header.cells), None)):
        warn(f"line {header_copy.number} of {table.name} equals the header, and gives a job like any other row")
    _warn_of_odd_rows(table, warn)

    # `columns[0]` is the first column of values, so any columns before it are the skipped index. If the first row has
    # no values, and only words in the index, it continues the header.
    first_row = sample[0].cells
    if columns[0] and not any(first_row[columns[0] :]) and not any(map(is_number, first_row)):
        raise InvalidArgument(f"{location}: the header has several rows", "give each column one name, in a single row")

    rows = table.lines
    if skipped:
        table = table._replace(lines=Lines(lambda: (line for line in rows if line.number not in skipped)))
    # The file may come from `job result --csv` if it has a byte order mark or starts with that command's columns.
    may_be_saved_results = table.is_marked or header.cells[:2] == ["id", "status"]
    job_table = _remove_apostrophes(table, warn) if may_be_saved_results else table
    return job_table, columns


def _format_line_numbers(numbers: Sequence[int]) -> str:
    return ", ".join(map(str, numbers[:10])) + " and more" * (len(numbers) > 10)


def _is_index(sample: list[Line], column: int) -> bool:
    """Return whether a column without a name has integers or words in it, rather than measurements."""
    cells = [line.cells[column] for line in sample]
    return all(cell.lstrip("-").isdecimal() for cell in cells) or not all(map(is_number, cells))


def _check_header(table: TableFile, sample: list[Line], is_single_column: bool, warn: Note) -> None:
    """Raise InvalidArgument if the guessed header may be data or a title, or if spaces seem to separate the columns.

    `sample` holds the first rows. In less certain cases, only warn.
    """
    header = table.header
    location = f"{table.name}, line {table.header.number}"
    if value := next(filter(is_number, header.cells), None):
        raise InvalidArgument(
            f"{location}: the header has the number {value} instead of a name",
            "add a line that names the columns, or confirm the header with --header-line",
        )

    # An empty line follows the header, but not the first row.
    is_set_apart = len(sample) > 1 and header.number + 1 < sample[0].number and sample[0].number == sample[1].number - 1
    if is_single_column and is_set_apart and not is_number(sample[0].cells[0]):
        raise InvalidArgument(f"{location} could be a title or the header", "name the header with --header-line")
    if table.titles:
        warn(f"the header is line {header.number} of {table.name}, and the lines above it are skipped")

    # The table was read as a single column. Check whether spaces split all its rows into the same number of parts.
    names = header.cells[0].lstrip("# ").split()
    rows = [line.cells[0].split() for line in sample]
    if table.delimiter == NO_DELIMITER and len(names) > 1 and all(len(row) == len(names) for row in rows):
        numeric_columns = [column for column in zip(*rows, strict=True) if all(map(is_number, column))]
        problem = f"the columns of {table.name} seem to be separated by spaces"
        # Numbers make several columns likely, except for a word with an integer, such as "run 1".
        if len(numeric_columns) > 1 or (
            numeric_columns and not (len(names) == 2 and all(map(str.isdecimal, numeric_columns[0])))
        ):
            raise InvalidArgument(problem, "give --delimiter ' ', or confirm the single column with --header-line")
        warn(f"{problem}, but it is read as a single column; --delimiter ' ' splits it")


def _find_skipped_lines(table: TableFile, sample: list[Line], column: int, warn: Note) -> set[int]:
    """Return the line numbers of totals and comments. Raise InvalidArgument for a row that may or may not be a job.

    `sample` holds the first rows, and `column` is the index of the first column of values.
    """
    type_option = f"--type {table.header.cells[column] + '=str'!r}"
    skipped = set[int]()
    hash_lines = list[int]()
    tail = deque[Line](maxlen=TAIL_ROWS + 1)
    row_count = 0

    # If most rows start with "#", as colors do, it is part of the values and does not start a comment.
    most_start_with_hash = 2 * sum(line.cells[0][:1] == "#" for line in sample) > len(sample)
    are_hashes_data = most_start_with_hash and sample[0].cells[0][:2] != "# "
    has_numbers = all(is_number(line.cells[0].lstrip("# ")) for line in sample)

    # Skip the comments, and collect the last rows in `tail`, where totals and footnotes may be.
    for line in table.lines:
        if (first_cell := line.cells[0])[:1] == "#" and not are_hashes_data:
            # A row is certainly a comment if it starts with "# " and its other cells are empty.
            if first_cell.startswith("# ") and len(line.cells) > 1 and not any(line.cells[1:]):
                skipped.add(line.number)
                continue
            # A row that starts like a comment and has some empty cells could be either.
            if (first_cell.startswith("# ") or has_numbers) and not all(line.cells):
                raise InvalidArgument(
                    f"{table.name}, line {line.number} starts with {shown(first_cell)}, "
                    "so it could be a comment or a job",
                    f"delete the line, or give {type_option} to make it a job",
                )
            hash_lines.append(line.number)
        tail.append(line)
        row_count += 1

    if skipped:
        warn(f"{table.name} has a comment in line {_format_line_numbers(sorted(skipped))}, which gives no job")
    if hash_lines:
        warn(
            f"line {_format_line_numbers(hash_lines)} of {table.name} starts with #, and gives a job like any other row"
        )
    _check_footnotes(table, sample, [*tail], type_option, warn)

    def without_last(dropped_count: int) -> Lines:
        return Lines(
            lambda: islice((line for line in table.lines if line.number not in skipped), row_count - dropped_count)
        )

    return skipped | _find_totals(table, [*tail], without_last, type_option, warn)


def _find_totals(
    table: TableFile, tail: list[Line], without_last: Callable[[int], Lines], type_option: str, warn: Note
) -> set[int]:
    """Return the line numbers of the totals among the last rows, `tail`, and warn of each row that looks like a total.

    `without_last(n)` returns all but the last n rows of the table. `type_option` is the option that the messages
    suggest. Raise InvalidArgument if a total is next to a statistic, such as a median.
    """
    # Walk up from the last row while a row's first filled cell is a word for a total (`is_summary`) or a statistic,
    # such as Median. The slice reverses `tail` and omits `tail[0]`, so that at least one row remains above them.
    summary_rows = [
        *takewhile(lambda row: is_summary(row) or STATISTIC.fullmatch(next(filter(None, row.cells))), tail[:0:-1])
    ]
    totals = {
        line.number
        for line in summary_rows
        if is_summary(line) and _is_total_row(line, without_last(len(summary_rows)))
    }

    for line in reversed(summary_rows):
        location = f"line {line.number} of {table.name}"
        if line.number in totals:
            warn(f"{location} sums up the other rows, and is skipped; to keep it, give {type_option}")
        elif is_summary(line):
            warn(f"{location} is not known to sum up the other rows, so it gives a job")
        elif totals:
            raise InvalidArgument(
                f"{location} looks like a statistic", f"delete the line, or give {type_option} to make it a job"
            )

    # A total may also have an empty label or the label "All". Such a row is kept, with a warning.
    line = tail[-1]
    # The label is in the second column if the first column is an unnamed index.
    label_column = int(len(tail[-1].cells) > 2 and not table.header.cells[0])
    if not summary_rows and line.cells[label_column].lower() in ("", "all") and len(line.cells) > 1:
        as_total = Line(line.number, [*[""] * label_column, "total", *line.cells[label_column + 1 :]])
        if _is_total_row(as_total, without_last(1)):
            warn(f"line {line.number} of {table.name} has the sums of the other rows, but it gives a job too")
    return totals


def _warn_of_odd_rows(table: TableFile, warn: Note) -> None:
    """Point out subtotals, and cells into which a stray quotation mark may have merged rows."""
    subtotals = list[int]()
    merged = list[int]()
    previous = table.header
    # The extra line at the end lets the loop check the last row as `previous` too.
    for line in chain(table.lines, [Line(_PAST_LAST_LINE, [""])]):
        # The test of the last five letters is a quick way to rule out most rows.
        if line.cells[0][-5:].lower() in ("total", "ebnis", "summe") and SUBTOTAL.fullmatch(line.cells[0]):
            # Leave out plain totals, which `_find_totals` reports. Multiplying by False gives an empty list.
            subtotals += [line.number] * (not is_summary(line))
        # A gap in the line numbers means that the previous row may span several lines. It looks merged if a cell with a
        # line break has enough delimiters for a whole row.
        if line.number > previous.number + 1 and table.delimiter and len(previous.cells) > 1:
            # A cell whose outer spaces were stripped keeps its full text in `whole`.
            texts = (getattr(cell, "whole", cell) for cell in previous.cells)
            looks_merged = (text.count(table.delimiter) >= len(previous.cells) - 1 for text in texts if "\n" in text)
            merged += [previous.number] * any(looks_merged)
        previous = line

    if subtotals:
        warn(
            f"line {_format_line_numbers(subtotals)} of {table.name} looks like a subtotal, but gives a job like any "
            "other row"
        )
    if merged:
        warn(
            f"line {_format_line_numbers(merged)} of {table.name} has a quoted cell that may have swallowed the next "
            "rows"
        )


def _check_footnotes(table: TableFile, sample: list[Line], tail: list[Line], type_option: str, warn: Note) -> None:
    """Refuse or point out the last rows if they have text only in their first cell, unlike all other rows."""
    # Collect the last rows that have only text in their first cell, in the order of the file. The inner slice reverses
    # `tail` and omits `tail[0]`, so that each candidate has a row above it to be compared with.
    candidates = [*takewhile(lambda line: not any(line.cells[1:]) and not is_number(line.cells[0]), tail[:0:-1])][::-1]
    for line in candidates:
        earlier_rows = [row for row in sample if row.number < line.number] or tail[:1]
        lacks_usual_cells = len(line.cells) > 1 and all(any(row.cells[1:]) for row in earlier_rows)
        follows_gap = line.number > max(row.number for row in tail if row.number < line.number) + 1
        is_sentence = len(line.cells[0].split()) > 1 + max(len(row.cells[0].split()) for row in earlier_rows)
        has_footnote_mark = FOOTNOTE.match(line.cells[0]) and not any(
            FOOTNOTE.match(row.cells[0]) for row in earlier_rows
        )
        is_doubtful = has_footnote_mark or (is_sentence and (lacks_usual_cells or follows_gap))

        if is_doubtful and len(line.cells) == 1:  # The row is complete.
            warn(f"line {line.number} of {table.name} looks like a footnote, but gives a job like any other row")
        elif is_doubtful:
            raise InvalidArgument(
                f"{table.name}, line {line.number} looks like a footnote: {shown(line.cells[0])}",
                f"delete the line, or give {type_option} to make it a job",
            )
        if lacks_usual_cells:
            warn(f"line {line.number} of {table.name} has only its first cell, and gives a job like any other row")


def _is_total_row(candidate: Line, rows_above: Iterable[Line]) -> bool:
    """Return whether a row that starts with a word such as Total cannot be data, because of the rows above it."""
    # The label is the first cell that is not empty.
    label_column, label = next((column, cell.lower()) for column, cell in enumerate(candidate.cells) if cell)
    value_columns = [column for column, cell in enumerate(candidate.cells) if cell and column != label_column]
    # The decimal mark is unknown, so each column is summed once with a point and once with a comma.
    sums = {(column, decimal_mark): 0.0 for column in value_columns for decimal_mark in OTHER_MARK}
    varying = set[int]()  # The columns in which some row differs from the candidate.
    filled = {*range(len(candidate.cells))}  # The columns that have a value in every row above.
    row_count = 0
    is_method = False  # Whether the label's column has words such as "max", so that "sum" may be ordinary data.

    for line in rows_above:
        for column, decimal_mark in sums:
            sums[column, decimal_mark] += parse_number(line.cells[column] or "0", decimal_mark)
        varying.update(column for column in value_columns if line.cells[column] != candidate.cells[column])
        filled = {column for column in filled if line.cells[column]}
        is_method = is_method or bool(METHOD.fullmatch(line.cells[label_column])) or is_summary(line)
        row_count += 1

    # Find the columns in which the candidate has the sum, or the mean, of the rows above.
    divisor = row_count if label.startswith(MEAN_WORDS) else 1
    matching = {
        column
        for (column, decimal_mark), total in sums.items()
        if total and math.isclose(total / divisor, parse_number(candidate.cells[column], decimal_mark), rel_tol=1e-3)
    }
    # The candidate has gaps if it leaves a cell empty that all rows above fill, which speaks against data.
    has_gaps = any(not candidate.cells[column] for column in filled)
    # A match proves nothing with a single row above, or in a column that has the same value in every row.
    if row_count < 2 or not matching & varying or (is_method and not has_gaps):
        return False

    # It is a total if it has gaps, or if all varying columns match. If only some match, the others may hold a ratio or
    # a mean, so the label decides: it must not be lowercase, nor start with "sum" or a word for a mean.
    return (
        has_gaps
        or varying <= matching
        or not (label.startswith((*MEAN_WORDS, "sum")) or candidate.cells[label_column].islower())
    )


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

"""Decides which rows and columns of a table are jobs and values, and says what it leaves out or has doubts about."""

from __future__ import annotations

import math
import re
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, islice, takewhile
from typing import Final

from ...common.errors import InvalidArgument, shown
from ...common.spreadsheets.csv_rows import NOTHING, Line
from ...common.spreadsheets.csv_writer import CUT, Text, unguarded
from ...common.spreadsheets.numerals import OTHER, is_number, number
from ...common.spreadsheets.table_file import INDEX, Lines, TableFile, is_summary

LAYOUT_HINT: Final = "; if the header or the delimiter is wrong, give --header-line or --delimiter"
SAMPLE: Final = 1_000  # The number of rows that show what a table's rows look like.
TAIL: Final = 8  # The number of last rows that may be totals or footnotes.
MEANS: Final = ("mean", "average", "mittel")
# If a column has such words, "mean" or "sum" in its last row is one more method.
METHOD: Final = re.compile(r"max(imum)?|min(imum)?|median|mode|avg|std|count|first|last|none|prod(uct)?|concat", re.I)
STATISTIC: Final = re.compile(r"(s\.?d|st\.?d?\.? ?dev|std|se|sem|median|min|max|count|n|var(iance)?)\.?:?", re.I)
SUBTOTAL: Final = re.compile(r"(.* |sub)total|.* ergebnis|zwischensumme", re.I)
FOOTNOTE: Final = re.compile(
    r"[*\u2020\u2021\xb9\xb2\xb3]+( |[^\W\d_]+ )|\(?\d\) |(notes?|sources?|quelle|anmerkung|hinweis)\s*:", re.I
)
Note = Callable[[str], None]


def jobs_of(table: TableFile, has_header: bool, strings: Collection[str], note: Note) -> tuple[TableFile, list[int]]:
    """Return a table with only the rows that are jobs, and the indexes of its columns of values.

    `has_header` says that the user has named the header line. If the first column is among the columns that the user
    has declared as `strings`, no row is taken for a total, a comment or a footnote. Raises InvalidArgument.
    """
    header = table.header
    where = f"{table.name}, line {table.header.number}"
    sample = [*islice(table.lines, SAMPLE)]
    if header.cells[0].startswith(("{", "[")):
        raise InvalidArgument(f"{where} looks like JSON", "write one object on each line, and nothing else")
    if not sample:
        raise InvalidArgument(f"{where}: the header has no rows below it", f"add a row for each job{LAYOUT_HINT}")
    places = [*range(len(header.cells))]
    while len(places) > 1 and INDEX.fullmatch(header.cells[places[0]]) and _is_index(sample, places[0]):
        note(f"column {places.pop(0) + 1} of {table.name} has no name, so it is skipped as an index or as row names")
    table.check_names(places, LAYOUT_HINT)
    if not has_header:
        _check_header(table, sample, len(places) == 1, note)
    for numbers, text in (
        (table.repeats, "{} repeats its header in line {}, which gives no job"),
        (table.comments, "{} has a comment in line {}, which gives no job"),
        (table.empty, "{} has only empty cells in line {}, which gives no job"),
        (table.hidden, "{} hides line {}, for example with a filter, but hidden rows give jobs too"),
    ):
        if numbers:
            note(text.format(table.name, _listed(numbers)))
    skipped = set[int]() if header.cells[places[0]] in strings else _not_jobs(table, sample, places[0], note)
    if len(places) == 1 and (same := next((line for line in table.lines if line.cells == header.cells), None)):
        note(f"line {same.number} of {table.name} equals the header, and gives a job like any other row")
    _note_odd_rows(table, note)
    first = sample[0].cells
    if places[0] and not any(first[places[0] :]) and not any(map(is_number, first)):
        raise InvalidArgument(f"{where}: the header has several rows", "give each column one name, in a single row")
    rows = table.lines
    if skipped:
        table = table._replace(lines=Lines(lambda: (line for line in rows if line.number not in skipped)))
    return _unguarded(table, note) if table.is_marked or header.cells[:2] == ["id", "status"] else table, places


def _listed(numbers: Sequence[int]) -> str:
    return ", ".join(map(str, numbers[:10])) + " and more" * (len(numbers) > 10)


def _is_index(sample: list[Line], place: int) -> bool:
    """Return whether a column without a name has integers or words in it, rather than measurements."""
    cells = [line.cells[place] for line in sample]
    return all(cell.lstrip("-").isdecimal() for cell in cells) or not all(map(is_number, cells))


def _check_header(table: TableFile, sample: list[Line], is_single: bool, note: Note) -> None:
    header = table.header
    where = f"{table.name}, line {table.header.number}"
    if value := next(filter(is_number, header.cells), None):
        raise InvalidArgument(
            f"{where}: the header has the number {value} instead of a name",
            "add a line that names the columns, or confirm the header with --header-line",
        )
    # An empty line follows the header, but not the first row.
    is_set_apart = len(sample) > 1 and header.number + 1 < sample[0].number == sample[1].number - 1
    if is_single and is_set_apart and not is_number(sample[0].cells[0]):
        raise InvalidArgument(f"{where} could be a title or the header", "name the header with --header-line")
    if table.titles:
        note(f"the header is line {header.number} of {table.name}, and the lines above it are skipped")
    names = header.cells[0].lstrip("# ").split()
    rows = [line.cells[0].split() for line in sample]
    if table.delimiter == NOTHING and len(names) > 1 and all(len(row) == len(names) for row in rows):
        numeric = [column for column in zip(*rows, strict=True) if all(map(is_number, column))]
        doubt = f"the columns of {table.name} seem to be separated by spaces"
        if len(numeric) > 1 or (numeric and not (len(names) == 2 and all(map(str.isdecimal, numeric[0])))):
            raise InvalidArgument(doubt, "give --delimiter ' ', or confirm the single column with --header-line")
        note(f"{doubt}, but it is read as a single column; --delimiter ' ' splits it")


def _not_jobs(table: TableFile, sample: list[Line], place: int, note: Note) -> set[int]:
    """Return the line numbers of totals and comments. Raise InvalidArgument for a row that may or may not be a job."""
    keep = f"--type {table.header.cells[place] + '=str'!r}"
    skipped = set[int]()
    marked = list[int]()
    tail = deque[Line](maxlen=TAIL + 1)
    count = 0
    are_data = 2 * sum(line.cells[0][:1] == "#" for line in sample) > len(sample) and sample[0].cells[0][:2] != "# "
    has_numbers = all(is_number(line.cells[0].lstrip("# ")) for line in sample)
    for line in table.lines:
        if (first := line.cells[0])[:1] == "#" and not are_data:
            if first.startswith("# ") and len(line.cells) > 1 and not any(line.cells[1:]):
                skipped.add(line.number)
                continue
            if (first.startswith("# ") or has_numbers) and not all(line.cells):
                raise InvalidArgument(
                    f"{table.name}, line {line.number} starts with {shown(first)}, so it could be a comment or a job",
                    f"delete the line, or give {keep} to make it a job",
                )
            marked.append(line.number)
        tail.append(line)
        count += 1
    if skipped:
        note(f"{table.name} has a comment in line {_listed(sorted(skipped))}, which gives no job")
    if marked:
        note(f"line {_listed(marked)} of {table.name} starts with #, and gives a job like any other row")
    _check_footnotes(table, sample, [*tail], keep, note)

    def without_last(last: int) -> Lines:
        return Lines(lambda: islice((line for line in table.lines if line.number not in skipped), count - last))

    return skipped | _totals(table, [*tail], without_last, keep, note)


def _totals(
    table: TableFile, tail: list[Line], without_last: Callable[[int], Lines], keep: str, note: Note
) -> set[int]:
    """Return the line numbers of the totals among the last rows. `without_last(n)` has all but the last n rows."""
    last = [*takewhile(lambda it: is_summary(it) or STATISTIC.fullmatch(next(filter(None, it.cells))), tail[:0:-1])]
    totals = {line.number for line in last if is_summary(line) and _sums_up(line, without_last(len(last)))}
    for line in reversed(last):
        where = f"line {line.number} of {table.name}"
        if line.number in totals:
            note(f"{where} sums up the other rows, and is skipped; to keep it, give {keep}")
        elif is_summary(line):
            note(f"{where} is not known to sum up the other rows, so it gives a job")
        elif totals:
            raise InvalidArgument(
                f"{where} looks like a statistic", f"delete the line, or give {keep} to make it a job"
            )
    line = tail[-1]
    place = int(len(tail[-1].cells) > 2 and not table.header.cells[0])
    if not last and line.cells[place].lower() in ("", "all") and len(line.cells) > 1:
        named = Line(line.number, [*[""] * place, "total", *line.cells[place + 1 :]])
        if _sums_up(named, without_last(1)):
            note(f"line {line.number} of {table.name} has the sums of the other rows, but it gives a job too")
    return totals


def _note_odd_rows(table: TableFile, note: Note) -> None:
    """Point out subtotals, and cells into which a stray quotation mark may have merged rows."""
    subtotals = list[int]()
    merged = list[int]()
    before = table.header
    for line in chain(table.lines, [Line(2**62, [""])]):
        if line.cells[0][-5:].lower() in ("total", "ebnis", "summe") and SUBTOTAL.fullmatch(line.cells[0]):
            subtotals += [line.number] * (not is_summary(line))
        if line.number > before.number + 1 and table.delimiter and len(before.cells) > 1:
            texts = (getattr(it, "whole", it) for it in before.cells)
            counts = (text.count(table.delimiter) >= len(before.cells) - 1 for text in texts if "\n" in text)
            merged += [before.number] * any(counts)
        before = line
    if subtotals:
        note(f"line {_listed(subtotals)} of {table.name} looks like a subtotal, but gives a job like any other row")
    if merged:
        note(f"line {_listed(merged)} of {table.name} has a quoted cell that may have swallowed the next rows")


def _check_footnotes(table: TableFile, sample: list[Line], tail: list[Line], keep: str, note: Note) -> None:
    """Refuse or point out the last rows if they have text only in their first cell, unlike all other rows."""
    last = [*takewhile(lambda line: not any(line.cells[1:]) and not is_number(line.cells[0]), tail[:0:-1])][::-1]
    for line in last:
        before = [each for each in sample if each.number < line.number] or tail[:1]
        is_sparse = len(line.cells) > 1 and all(any(each.cells[1:]) for each in before)
        is_apart = line.number > max(each.number for each in tail if each.number < line.number) + 1
        is_sentence = len(line.cells[0].split()) > 1 + max(len(each.cells[0].split()) for each in before)
        is_marked = FOOTNOTE.match(line.cells[0]) and not any(FOOTNOTE.match(each.cells[0]) for each in before)
        is_doubtful = is_marked or (is_sentence and (is_sparse or is_apart))
        if is_doubtful and len(line.cells) == 1:  # The row is complete.
            note(f"line {line.number} of {table.name} looks like a footnote, but gives a job like any other row")
        elif is_doubtful:
            raise InvalidArgument(
                f"{table.name}, line {line.number} looks like a footnote: {shown(line.cells[0])}",
                f"delete the line, or give {keep} to make it a job",
            )
        if is_sparse:
            note(f"line {line.number} of {table.name} has only its first cell, and gives a job like any other row")


def _sums_up(last: Line, above: Iterable[Line]) -> bool:
    """Return whether a row that starts with a word such as Total cannot be data, because of the rows above it."""
    at, word = next((at, cell.lower()) for at, cell in enumerate(last.cells) if cell)
    others = [place for place, cell in enumerate(last.cells) if cell and place != at]
    sums = {(place, mark): 0.0 for place in others for mark in OTHER}
    varying = set[int]()
    filled = {*range(len(last.cells))}
    count = 0
    is_method = False
    for line in above:
        for place, mark in sums:
            sums[place, mark] += number(line.cells[place] or "0", mark)
        varying.update(place for place in others if line.cells[place] != last.cells[place])
        filled = {place for place in filled if line.cells[place]}
        is_method = is_method or bool(METHOD.fullmatch(line.cells[at])) or is_summary(line)
        count += 1
    divisor = count if word.startswith(MEANS) else 1
    fitting = {
        place
        for (place, mark), total in sums.items()
        if total and math.isclose(total / divisor, number(last.cells[place], mark), rel_tol=1e-3)
    }
    has_gaps = any(not last.cells[place] for place in filled)
    if count < 2 or not fitting & varying or (is_method and not has_gaps):
        return False
    # A table's total is usually capitalized, and may have a ratio or a mean beside its sums.
    return has_gaps or varying <= fitting or not (word.startswith((*MEANS, "sum")) or last.cells[at].islower())


def _unguarded(table: TableFile, note: Note) -> TableFile:
    """Remove the apostrophes with which `job result --csv` keeps spreadsheets from converting strings."""
    is_told = table.header.cells[:2] == ["id", "status"]

    def cell(number: int, place: int, text: str) -> str:
        nonlocal is_told
        if CUT.search(text, max(0, len(text) - 50)) and len(text) > SAMPLE:
            raise InvalidArgument(f"{table.where(number, place)} was cut off when it was saved", "restore its value")
        if (plain := unguarded(text)) is None:
            return text
        if not is_told:
            is_told = True
            note(f"{table.where(number, place)} has {shown(text)}, whose apostrophe only marks it as text")
        return Text(plain)

    def lines() -> Iterator[Line]:
        for line in table.lines:
            if any(text[:1] == "'" or text[-3:] == "out" for text in line.cells):
                line = Line(line.number, [cell(line.number, *each) for each in enumerate(line.cells)])
            yield line

    names = [unguarded(name) or name for name in table.header.cells]
    return table._replace(header=Line(table.header.number, names), lines=Lines(lines))

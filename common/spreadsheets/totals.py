"""Finds the rows of a table that may be totals.

A label such as "Total protein" proves nothing, and neither do numbers that happen to add up. It takes both signs,
except in a last row that is called Total.
"""

import math
import re
from array import array
from collections.abc import Collection, Iterable, Iterator
from decimal import Decimal
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from .csv_rows import Line
from .numerals import OTHER_MARK, Number, is_number, normalize_number, parse_number

CURRENCY_SIGNS: Final = "$€£¥ "
LABEL_COLUMNS: Final = 8  # A label is sought in this many leading columns.
_TOTAL: Final = "total(?:s|e|es)?|totaal|totalt|gesamt(?:summe|ergebnis)?|insgesamt|summe|合计|合計|итого"
_MEAN: Final = "mean|average|avg|mittelwert|durchschnitt|moyenne"
_SUM: Final = f"{_TOTAL}|subtotals?|sum|somme|suma|zwischensumme|ergebnis"
WORD: Final = re.compile(rf"\b(?:{_SUM}|(?P<mean>{_MEAN}))\b")
TOTAL: Final = re.compile(rf"(grand )?({_TOTAL})( général| general)? ?:?")
STATISTIC: Final = re.compile(r"(s\.?d|st\.?d?\.? ?dev|std|se|sem|median|min|max|count|n|var(iance)?)\.?:?")


class Candidate(NamedTuple):
    """A row with its position among the rows, its label's column, and whether the label suggests a sum or a mean."""

    position: int
    line: Line
    column: int
    may_be_sum: bool
    may_be_mean: bool


def find_totals(lines: Iterable[Line], first_column: int) -> dict[int, int]:
    """Map the line number of each possible total to its label's column. Columns before `first_column` are an index."""
    candidates = list[Candidate]()
    statistics = dict[int, tuple[int, int]]()  # The line and column of each row such as Median at the end, by position.
    for position, line in enumerate(lines):
        if word := WORD.search("\t".join(line.cells[:LABEL_COLUMNS]).lower()):
            column = next(index for index, cell in enumerate(line.cells) if word[0] in cell.lower())
            candidates.append(Candidate(position, line, column, not word["mean"], bool(word["mean"])))
        elif STATISTIC.fullmatch(line.cells[column := candidates[-1].column if candidates else first_column].lower()):
            statistics[position] = line.number, column
        elif statistics:
            statistics.clear()

    is_last_labelled = bool(candidates) and candidates[-1].line.number == line.number
    # pandas calls the totals of a pivot table "All".
    if not is_last_labelled and line.cells[first_column].lower() in ("", "all"):
        candidates.append(Candidate(position, line, first_column, True, True))
    if not candidates:
        return {}

    matches = [*_match_columns(lines, candidates, statistics)]
    if is_last_labelled and any(map(str.isdigit, "".join(line.cells[first_column:]))):
        label = " ".join(cell for cell in line.cells[: candidates[-1].column + 1] if cell and not is_number(cell))
        if TOTAL.fullmatch(label.lower()):
            matches.append((candidates[-1], True))

    # A match with a single row counts only if the table has another total.
    if not any(is_evident for _, is_evident in matches):
        return {}
    totals = {candidate.line.number: candidate.column for candidate, _ in matches}
    return totals | dict(statistics.values()) if candidates[-1].line.number in totals else totals


def _match_columns(
    lines: Iterable[Line], candidates: list[Candidate], statistics: Collection[int]
) -> Iterator[tuple[Candidate, bool]]:
    """Yield each candidate that sums up other rows in some column, and whether those are several rows.

    The rows at the positions `statistics` are no part of any sum.
    """
    labelled_cells = (item for candidate in candidates for item in enumerate(candidate.line.cells))
    columns = {index for index, cell in labelled_cells if is_number(_strip_currency(cell))}
    # The decimal separator is not known yet, so each column is read with both.
    readings = {(column, mark): array("d") for column in columns for mark in OTHER_MARK}
    for _, cells in lines:
        for (column, mark), values in readings.items():
            values.append(parse_number(_strip_currency(cells[column]), mark))

    for (column, mark), values in readings.items():
        if _proves_nothing([*filter(math.isfinite, values)], is_before_label=column < candidates[0].column):
            continue
        for position in statistics:
            values[position] = math.nan
        sums = array("d", accumulate((value if math.isfinite(value) else 0 for value in values), initial=0))
        counts = array("q", accumulate(map(math.isfinite, values), initial=0))
        labelled = [values[candidate.position] for candidate in candidates if math.isfinite(values[candidate.position])]
        unlabelled_rows = (sums[-1] - sum(labelled), counts[-1] - len(labelled))

        after_total = after_candidate = 0
        for candidate in candidates:
            end = candidate.position
            groups = [
                (sums[end] - sums[start], counts[end] - counts[start]) for start in (after_total, after_candidate)
            ]
            groups += [unlabelled_rows, (sums[-1] - values[end], counts[-1] - 1)]
            text = normalize_number(_strip_currency(candidate.line.cells[column]), mark)
            after_candidate = end + 1
            for total, count in groups:
                if text and count and _is_rounded_result(candidate, text, total, count):
                    after_total = end + 1
                    yield candidate, count > 1


def _strip_currency(cell: str) -> str:
    return cell if type(cell) is Number else cell.strip(CURRENCY_SIGNS)


def _proves_nothing(values: list[float], is_before_label: bool) -> bool:
    """Return whether a column is constant, or only counts its rows, although 1 + 2 = 3."""
    is_counter = all(second in (first + 1, values[0]) for first, second in pairwise(values))
    return len({*values}) < 2 or (is_counter and (is_before_label or len(values) > 3))


def _is_rounded_result(candidate: Candidate, number: str, total: float, count: int) -> bool:
    """Return whether `number` is the sum or the mean of `count` rows, to as many decimals as it has."""
    tolerance = 0.5 * 10.0 ** min(0, int(Decimal(number).as_tuple().exponent))
    # Each row with cents may have been rounded too.
    sum_tolerance = tolerance * (count + 1) if tolerance < 0.05 else tolerance
    is_sum = candidate.may_be_sum and math.isclose(float(number), total, abs_tol=min(sum_tolerance, 0.5))
    return is_sum or (candidate.may_be_mean and math.isclose(float(number), total / count, abs_tol=tolerance))

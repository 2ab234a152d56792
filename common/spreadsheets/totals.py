"""Finds the rows of a table that may be totals.

A label such as "Total protein" proves nothing, and neither do numbers that happen to add up. It takes both signs,
except in a last row that is called Total.
"""

import math
import re
from array import array
from collections.abc import Iterable, Iterator
from decimal import Decimal
from itertools import accumulate
from typing import Final, NamedTuple

from .csv_rows import Line
from .numerals import OTHER_MARK, is_number, normalize_number, parse_number

LABEL_COLUMNS: Final = 3  # A label is sought in this many leading columns.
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
    statistics = dict[int, int]()  # The rows such as Median that directly follow a candidate.
    for position, line in enumerate(lines):
        if word := WORD.search("\t".join(line.cells[:LABEL_COLUMNS]).lower()):
            column = next(index for index, cell in enumerate(line.cells) if word[0] in cell.lower())
            candidates.append(Candidate(position, line, column, not word["mean"], bool(word["mean"])))
            statistics.clear()
        elif candidates and STATISTIC.fullmatch(line.cells[candidates[-1].column].lower()):
            statistics[line.number] = candidates[-1].column
        elif statistics:
            statistics.clear()

    is_last_labelled = bool(candidates) and candidates[-1].line.number == line.number
    # pandas calls the totals of a pivot table "All".
    if not is_last_labelled and line.cells[first_column].lower() in ("", "all"):
        candidates.append(Candidate(position, line, first_column, True, True))
    if not candidates:
        return {}

    matches = [*_match_columns(lines, candidates)]
    if is_last_labelled and any(map(is_number, line.cells[first_column:])):
        label = " ".join(cell for cell in line.cells[: candidates[-1].column + 1] if cell and not is_number(cell))
        if TOTAL.fullmatch(label.lower()):
            matches.append((candidates[-1], True))

    # A match with a single row counts only if the table has another total.
    if not any(is_evident for _, is_evident in matches):
        return {}
    totals = {candidate.line.number: candidate.column for candidate, _ in matches}
    return totals | statistics if candidates[-1].line.number in totals else totals


def _match_columns(lines: Iterable[Line], candidates: list[Candidate]) -> Iterator[tuple[Candidate, bool]]:
    """Yield each candidate that sums up other rows in some column, and whether those are several rows."""
    columns = {index for candidate in candidates for index, cell in enumerate(candidate.line.cells) if is_number(cell)}
    # The decimal separator is not known yet, so each column is read with both.
    readings = {(column, mark): array("d") for column in columns for mark in OTHER_MARK}
    for _, cells in lines:
        for (column, mark), values in readings.items():
            values.append(parse_number(cells[column], mark))

    for (column, mark), values in readings.items():
        if min(filter(math.isfinite, values), default=0) == max(filter(math.isfinite, values), default=0):
            continue  # A constant column proves nothing.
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
            number = normalize_number(candidate.line.cells[column], mark)
            after_candidate = end + 1
            for total, count in groups:
                if number and count and _is_rounded_result(candidate, number, total, count):
                    after_total = end + 1
                    yield candidate, count > 1


def _is_rounded_result(candidate: Candidate, number: str, total: float, count: int) -> bool:
    """Return whether `number` is the sum or the mean of `count` rows, to as many decimals as it has."""
    tolerance = 0.5 * 10.0 ** min(0, int(Decimal(number).as_tuple().exponent))
    is_sum = candidate.may_be_sum and math.isclose(float(number), total, abs_tol=tolerance)
    return is_sum or (candidate.may_be_mean and math.isclose(float(number), total / count, abs_tol=tolerance))

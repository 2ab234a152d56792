"""Parses numbers in spreadsheet formats: with a decimal comma or point, thousands separators, or a percent sign.

The decimal separator is determined once for the whole file, because `1,950` alone could mean 1.95 or 1950.
"""

from __future__ import annotations

import math
import re
import unicodedata
from collections.abc import Iterable
from decimal import Decimal
from typing import Final

POINT, COMMA = ".", ","
OTHER: Final = {POINT: COMMA, COMMA: POINT}
# Swiss spreadsheets separate thousands with an apostrophe; French and Swedish spreadsheets use a space.
_GAP: Final = re.compile(r"(?<=\d)['\u2019\s](?=\d{3}(?!\d))")
_MARKED: Final = re.compile(r"[+-]?(\d*)([.,])(\d+)(?:([.,])\d+)*(?:[eE][+-]?\d+)?", re.ASCII)
_PLAIN: Final = re.compile(r"[+-]?(?:\d++\.?\d*+|\.\d++)(?:[eE][+-]?\d{1,3})?", re.ASCII)


class Doubtful(Exception):
    """The decimal separator is ambiguous. `lines` are the numbers of the lines that show the ambiguity."""

    def __init__(self, *lines: int) -> None:
        super().__init__(*lines)
        self.lines = lines


def decimal_mark(cells: Iterable[tuple[int, str]], is_plain: bool) -> str:
    """Return the decimal separator of a file, or raise Doubtful if it is ambiguous.

    `cells` yields the line number and text of each cell. If `is_plain` is true, a point is assumed to be the decimal
    separator unless the data contradicts that.
    """
    sure: dict[str, int] = {}
    perhaps: dict[str, int] = {}
    for line, text in cells:
        match = _MARKED.fullmatch(_digits(text)[0])
        if match is None:
            continue
        before, mark, after, last = match.groups()
        if last is not None:  # The number has several separators, as in 1.234,5 or 1.234.567.
            sure.setdefault(last if last != mark else OTHER[mark], line)
        elif len(after) == 3 and 0 < len(before) <= 3 and before[0] != "0":
            perhaps.setdefault(mark, line)
        else:
            sure.setdefault(mark, line)
    if len(sure) == 2:
        raise Doubtful(*sorted(sure.values()))
    if sure:
        return next(iter(sure))
    if COMMA in perhaps or (perhaps and not is_plain):
        raise Doubtful(min(perhaps.values()))
    return POINT


def plain_number(text: str, mark: str) -> str | None:
    """Return a number whose decimal separator is `mark` as Python would read it, or None if `text` is not a number."""
    digits, is_percent = _digits(text)
    whole, point, decimals = digits.partition(mark)
    if OTHER[mark] in whole:
        if not re.fullmatch(rf"[+-]?[1-9]\d{{0,2}}(?:{re.escape(OTHER[mark])}\d{{3}})+", whole):
            return None
        whole = whole.replace(OTHER[mark], "")
    plain = whole + (POINT + decimals if point else "")
    if not _PLAIN.fullmatch(plain):
        return None
    return repr(float(Decimal(plain).scaleb(-2))) if is_percent else plain


def is_number(text: str) -> bool:
    """Return whether `text` is a number with either decimal separator."""
    return plain_number(text, POINT) is not None or plain_number(text, COMMA) is not None


def number(text: str, mark: str) -> float:
    """Parse a number whose decimal separator is `mark`. Return NaN if `text` is not a number."""
    return float(plain_number(text, mark) or math.nan)


def _digits(text: str) -> tuple[str, bool]:
    """Return the number with spaces removed and Unicode normalized, and whether it had a percent sign."""
    if not text.isascii():
        text = unicodedata.normalize("NFKC", text).replace("\u2212", "-")
    text = _GAP.sub("", text.strip())
    return text.removesuffix("%").rstrip(), text.endswith("%")

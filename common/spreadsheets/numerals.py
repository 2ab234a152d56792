"""Parses numbers in spreadsheet formats: with a decimal comma or point, thousands separators, or a percent sign.

The decimal separator is determined once for the whole file, because `1,950` alone could mean 1.95 or 1950.
"""

import math
import re
from decimal import Decimal
from typing import Final

POINT = "."
COMMA = ","
OTHER_MARK: Final = {POINT: COMMA, COMMA: POINT}
MISSING_MARKERS: Final = frozenset(("n/a", "#n/a", "<na>", "na", "null"))  # In lower case.
NOT_FINITE: Final = re.compile(r"[+-]?inf(inity)?|nan", re.IGNORECASE)
# Swiss spreadsheets separate thousands with an apostrophe; French and Swedish spreadsheets use a space.
_GAPS: Final = "' "
# Full-width forms are the same digits and signs. Superscripts, fractions and circled digits are not.
_ASCII: Final = {
    **{code: code - 0xFEE0 for code in range(0xFF01, 0xFF5F)},
    **str.maketrans("\u2212\u2019\xa0\u2007\u2009\u202f\u3000", "-'     "),
}
_PLAIN: Final = re.compile(r"[+-]?(?:\d++\.?\d*+|\.\d++)(?:[eE][+-]?\d{1,3})?", re.ASCII)
_GROUPED: Final = {
    mark: re.compile(
        rf"([+-]?(?:[1-9]\d{{0,2}}([{other}{_GAPS}])\d{{3}}(?:\2\d{{3}})*|\d*+))"
        rf"(?:[{mark}]((?:\d{{3}} )*\d{{3}}|\d*+))?([eE][+-]?\d{{1,3}})? *(%?)",
        re.ASCII,
    )
    for mark, other in OTHER_MARK.items()
}
_AMBIGUOUS: Final = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}(?!\d)")
_OCTET: Final = r"(25[0-5]|2[0-4]\d|1\d\d)"
_IP_ADDRESS: Final = re.compile(rf"{_OCTET}(\.{_OCTET}){{3}}")


class Number(str):
    """A cell that its file stores as a number. It has a decimal point, whatever the other cells have."""

    __slots__ = ()


def normalize_number(text: str, mark: str) -> str | None:
    """Rewrite a number in Python's notation, or return None if `text` is not a number.

    `mark` is the decimal separator of `text`. With a comma, "1.234,5" becomes "1234.5", and "50 %" becomes "0.5".
    """
    if type(text) is Number or (mark == POINT and _PLAIN.fullmatch(text)):
        return str(text)

    match = _GROUPED[mark].fullmatch(_to_ascii_forms(text).strip())
    # An IP address such as 192.168.100.200 looks like a number with thousands separators.
    if match is None or _IP_ADDRESS.fullmatch(text):
        return None

    integer_part, group_separator, decimals, exponent, percent = match.groups()
    # Remove the separators between groups of digits, and use a decimal point.
    normalized = integer_part.replace(group_separator or " ", "") + (
        "" if decimals is None else POINT + decimals.replace(" ", "")
    )
    normalized = normalized + (exponent or "")
    if not _PLAIN.fullmatch(normalized):  # `_GROUPED` also matches strings without any digit.
        return None
    return repr(float(Decimal(normalized).scaleb(-2))) if percent else normalized  # scaleb(-2) divides by 100.


def guess_decimal_mark(text: str) -> tuple[str, bool] | None:
    """Return the decimal separator that a cell suggests and whether it is certain, or None if it suggests none."""
    ascii_text = _to_ascii_forms(text)
    if type(text) is Number or not (POINT in ascii_text or COMMA in ascii_text):
        return None
    marks = [mark for mark in OTHER_MARK if normalize_number(text, mark) is not None]
    if len(marks) == 2 and _AMBIGUOUS.match(ascii_text):
        return POINT if POINT in ascii_text else COMMA, False
    return (marks[0], True) if marks else None


def is_number(text: str) -> bool:
    """Return whether `text` is a number with either decimal separator."""
    return normalize_number(text, POINT) is not None or normalize_number(text, COMMA) is not None


def parse_number(text: str, mark: str) -> float:
    """Parse a number whose decimal separator is `mark`. Return NaN if `text` is not a number."""
    return float(normalize_number(text, mark) or math.nan)


def _to_ascii_forms(text: str) -> str:
    return text if text.isascii() else text.translate(_ASCII)

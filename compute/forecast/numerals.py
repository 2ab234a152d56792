"""Numbers as spreadsheets write them: with a decimal comma or point, groups of thousands, or a percent sign.

Whether a comma or a point begins the decimals is decided for a whole file: `1,950` alone may be both 1.95 and 1950.
"""

from __future__ import annotations

import math
import re
import unicodedata
from collections.abc import Iterable
from typing import Final

POINT, COMMA = ".", ","
OTHER: Final = {POINT: COMMA, COMMA: POINT}
# Between thousands, Swiss tables have an apostrophe, French and Swedish ones a space.
_GAP: Final = re.compile(r"(?<=\d)['\u2019\s](?=\d{3}(?!\d))")
_MARKED: Final = re.compile(r"[+-]?(\d*)([.,])(\d+)(?:([.,])\d+)*(?:[eE][+-]?\d+)?", re.ASCII)


class Doubtful(Exception):
    """Nobody can tell what begins the decimals. `lines`: those that show it."""

    def __init__(self, *lines: int) -> None:
        super().__init__(*lines)
        self.lines = lines


def decimal_mark(cells: Iterable[tuple[int, str]], is_plain: bool) -> str:
    """What begins the decimals in a file. `cells`: the line and the text of each. `is_plain`: a point does so, if
    nothing speaks against it. Raises Doubtful."""
    sure: dict[str, int] = {}
    perhaps: dict[str, int] = {}
    for line, text in cells:
        match = _MARKED.fullmatch(_digits(text)[0])
        if match is None:
            continue
        before, mark, after, last = match.groups()
        if last is not None:  # 1.234,5 or 1.234.567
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


def number(text: str, mark: str) -> float:
    """The value of a number whose decimals begin with `mark`; NaN: it is none."""
    digits, is_percent = _digits(text)
    whole, point, decimals = digits.partition(mark)
    if OTHER[mark] in whole:
        if not re.fullmatch(rf"[+-]?\d{{1,3}}(?:{re.escape(OTHER[mark])}\d{{3}})+", whole):
            return math.nan
        whole = whole.replace(OTHER[mark], "")
    try:
        value = float(whole + (POINT + decimals if point else ""))
    except ValueError:
        return math.nan
    return value / 100 if is_percent else value


def _digits(text: str) -> tuple[str, bool]:
    """A number without spaces, in plain characters, and whether it was a percentage."""
    if not text.isascii():
        text = unicodedata.normalize("NFKC", text).replace("\u2212", "-")
    text = _GAP.sub("", text.strip())
    return text.removesuffix("%").rstrip(), text.endswith("%")

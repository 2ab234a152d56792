"""Keeps the digits of numbers in JSON and other text, so that a `Decimal` gets them as they were written.

The submitter of such text does not know which numbers are decimals, and other readers of the job expect floats. So the
body has floats, and the header DIGITS has the text of each number that its float does not spell, such as `1.10`.
"""

import json
import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import count
from typing import Any, Final, Self

LONG_TEXT: Final = 10_000


class WrittenFloat(float):
    """A float whose `str` is the text from which it was read. It is packed as a plain float."""

    __slots__ = ("_text",)
    _text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number._text = text
        return number

    def __str__(self) -> str:
        return self._text


def parse_float(text: str) -> float:
    """Return the float of a number's text, as a `WrittenFloat` if it has other digits than the text."""
    number = float(text)
    return number if repr(number) == text else WrittenFloat(text)


def parse_exactly(text: str | bytes, **options: Any) -> Any:
    """Parse JSON like `json.loads`, which takes the `options`, but keep the digits of its numbers."""
    # The numbers of a long text often repeat, for example if they are rounded.
    parse = parse_float if len(text) < LONG_TEXT else lru_cache(maxsize=4096)(parse_float)
    return json.loads(text, parse_float=parse, **options)


def dump_exactly(value: Any, **options: Any) -> str:
    """Write parsed JSON like `json.dumps`, which takes the `options`, but with the digits of each `WrittenFloat`."""
    text = json.dumps(value, allow_nan=False, **options)
    if not has_digits(value):
        return text
    numbers = _iter_floats(value)
    string_or_float = r'("(?:[^"\\]|\\.)*")|-?\d+[.e][-+.e\d]*'
    return re.sub(string_or_float, lambda match: match[1] or str(next(numbers)), text)


def format_digits(value: Any) -> str:
    """Return the header DIGITS for a job's arguments, or "" if the job needs none.

    The header has a word POSITION:TEXT for each `WrittenFloat`. The position counts all floats of the arguments.
    """
    numbers = enumerate(_iter_floats(value))
    return " ".join([f"{position}:{number._text}" for position, number in numbers if type(number) is WrittenFloat])


def restore_digits(value: Any, header: Any) -> Any:
    """Return a job's arguments with a `WrittenFloat` for each number in their header DIGITS.

    A word that does not spell its number is ignored, because a copy of the job may have other arguments.
    """
    if type(header) is not str:
        return value
    texts = dict(word.partition(":")[::2] for word in header.split())
    positions = count()

    def restore(number: float) -> float:
        try:
            written = WrittenFloat(texts[str(next(positions))])
        except KeyError, ValueError:
            return number
        return written if written == number else number

    return _replace_floats(value, restore)


def drop_digits(value: Any) -> Any:
    """Return parsed JSON with a plain float in place of each `WrittenFloat`."""
    return _replace_floats(value, float) if has_digits(value) else value


def has_digits(value: Any) -> bool:
    """Return whether parsed JSON has a `WrittenFloat`."""
    return WrittenFloat in map(type, _iter_floats(value))


def _iter_floats(value: Any) -> Iterator[float]:
    """Yield the floats in lists and dictionaries, in the order of their text. JSON may be too deep for recursion."""
    pending = [value]
    while pending:
        item = pending.pop()
        if type(item) is dict:
            pending += reversed(item.values())
        elif type(item) is list:
            pending += reversed(item)
        elif type(item) in (float, WrittenFloat):
            yield item


def _replace_floats(value: Any, replace: Callable[[float], float]) -> Any:
    if type(value) is dict:
        return {key: _replace_floats(item, replace) for key, item in value.items()}
    if type(value) is list:
        return [_replace_floats(item, replace) for item in value]
    return replace(value) if type(value) in (float, WrittenFloat) else value

"""Reads stdin one line at a time, for passwords and addresses."""

import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import BinaryIO

from ...common.text.decoding import text_lines


def next_line() -> str:
    """Return the next line of stdin without its newline, or "" at EOF. Raise InvalidArgument if it is not text."""
    return next(_lines_of(sys.stdin.buffer), "")


@lru_cache(maxsize=1)
def _lines_of(file: BinaryIO) -> Iterator[str]:
    return text_lines(file)

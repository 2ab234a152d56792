"""What people give a command on stdin, line by line. Passwords and addresses are read here, also several of them."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import BinaryIO

from ...peers.texts.decoding import text_lines


def next_line() -> str:
    """The next line, without its end; "" if there is none. Raises InvalidArgument if it is no text."""
    return next(_lines_of(sys.stdin.buffer), "")


@lru_cache(maxsize=1)
def _lines_of(file: BinaryIO) -> Iterator[str]:
    return text_lines(file)

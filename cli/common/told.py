"""What a command that changes something prints: a sentence for people, and all properties for programs."""

from __future__ import annotations

import sys

from . import output


def told(sentence: str, row: output.Row, as_json: bool) -> None:
    """Print the sentence on a terminal. Scripts, which read a pipe or --json, get the properties in `row`."""
    if sys.stdout.isatty() and not as_json:
        output.print_line(sentence)
    else:
        output.one(row, as_json)

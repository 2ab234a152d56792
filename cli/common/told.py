"""Prints the outcome of a command that changes something: a sentence for people, or all properties for scripts."""

import sys

from . import output


def print_outcome(sentence: str, row: output.Row, as_json: bool) -> None:
    """Print `sentence` on a terminal. In a pipe or with --json, print the keys and values of `row` instead."""
    if sys.stdout.isatty() and not as_json:
        output.print_line(sentence)
    else:
        output.print_item(row, as_json)

"""The options and the output that `penstock queue dead` and `penstock group dead` share."""

from collections.abc import Callable
from typing import Any

import click

from ..common import output
from ..common.options import Options


def dead_letter_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add --causes, --cause and --limit to a command."""
    for option in (
        click.option(
            "--limit", type=click.IntRange(min=1), default=100, show_default=True, help="Show at most this many."
        ),
        click.option("--cause", help="Show only the dead letters with this cause, as --causes prints it."),
        click.option("--causes", is_flag=True, help="Count the dead letters by cause instead. Columns: count, cause."),
    ):
        function = option(function)
    return function


def print_dead_letters(
    options: Options, name: str, group: str | None, counts_causes: bool, cause: str | None, limit: int
) -> None:
    """Print the dead letters of a queue or group, or their number for each cause."""
    with options.connect_for_reading() as client:
        if counts_causes:
            counts = client.count_dead_letters(name, group)
            rows = [{"count": count, "cause": text} for text, count in counts.items() if cause in (None, text)]
            output.print_rows(rows[:limit], ("count", "cause"), options.json)
            return
        letters = client.dead_letters(name, group, cause=cause, limit=limit)

    rows = []
    for letter in letters:
        row = output.jsonable(letter)
        text = row["body"] = output.text_of(letter.body)
        if text.encode() != letter.body:  # `text_of` returns base64 for a body that is not valid UTF-8.
            row["body_base64"] = row.pop("body")
            if not options.json:
                row["body"] = f"({len(letter.body)} bytes)"
        rows.append(row)
    output.print_rows(rows, ("offset", "key", "error", "body"), options.json)

"""Commands that send many things and may be refused on the way: what is stored then, and how to go on."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import click

from ...peers.errors import Closed, InvalidArgument, NoQuorum, PenstockError, SessionExpired, Timeout

UNKNOWN: Final = (Closed, NoQuorum, SessionExpired, Timeout)  # nobody knows whether the last request was carried out

once_option = click.option(
    "--once",
    metavar="ID",
    help="If this command is repeated within 24 hours, with the same ID, it adds only what is missing.",
)


@contextmanager
def stored_lines(
    once: str | None, line_of: Callable[[int], int] = lambda count: count, before_tail: str = ""
) -> Iterator[None]:
    """If sending the lines of stdin is refused, say up to which line they are stored. `line_of`: in which line the last
    one of so many messages was. `before_tail`: a program that makes a text of the input that `tail` understands."""
    try:
        yield
    except InvalidArgument:
        raise
    except PenstockError as error:
        if error.stored:
            line = line_of(error.stored)
            said = f"lines 1 to {line} are stored"
            said += ", and perhaps more" if isinstance(error, UNKNOWN) and once is None else ""
            go_on(error, once, f"{said}: go on with `{before_tail}tail -n +{line + 1}`")
        elif once is not None:
            go_on(error, once, "")
        raise


def go_on(error: PenstockError, once: str | None, rest: str) -> None:
    """Add to the hint how to go on: by the same command if it has an id, and else by the `rest`."""
    if once is not None:
        rest = f"then repeat this command with --once {once}: it adds what is missing"
    error.hint = "; ".join(filter(None, (error.hint, rest)))

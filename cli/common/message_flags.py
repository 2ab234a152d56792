"""Flags for the properties of messages and jobs, made from the table in `peers/message_options.py`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta

import click

from ...peers.message_options import PROPERTIES
from ...peers.queue_options import BY_USER_NAME
from ...peers.texts.moments import distance_of, next_moment
from .flags import Decorated, Decorator, decorated, flag
from .options import named_by_click


def due_time(value: str | datetime | timedelta) -> datetime | timedelta:
    """A time from a text: 2030-01-31T08:00 (by default local time), 08:00 (the next one), or seconds since 1970. +15m
    is a delay (`given`): so a command that is repeated asks for the same."""
    if not isinstance(value, str):
        return value
    if (distance := distance_of(value)) is not None:
        return distance
    with named_by_click():
        return next_moment(value, datetime.now())


def header_pair(value: str) -> tuple[str, str]:
    """The name and the value of a header, from KEY=VALUE."""
    key, equals, text = value.partition("=")
    if not equals:
        raise click.BadParameter(f"{value!r} has no = (write KEY=VALUE)")
    return key, text


def message_flags(function: Decorated) -> Decorated:
    """Decorates a command that publishes messages or jobs."""
    header = click.option(
        "--header",
        "headers",
        multiple=True,
        type=header_pair,
        callback=lambda context, parameter, pairs: dict(pairs),
        metavar="KEY=VALUE",
        help="Header of the message. May be repeated.",
    )
    return decorated(function, [header, *_flags(PROPERTIES)])


def schedule_flags(function: Decorated) -> Decorated:
    """Decorates `schedule add`: jobs of a schedule have fewer properties."""
    return decorated(function, _flags(name for name, option in PROPERTIES.items() if option.repeats))


def _flags(names: Iterable[str]) -> Iterator[Decorator]:
    yield click.option("--key", help="Key of the message.")
    for name in names:
        option = PROPERTIES[name]
        if name == "due":
            yield click.option(
                "--at", name, type=due_time, metavar="TIME", help=f"{option.help[:-1]}: 2030-01-31T08:00, or 08:00."
            )
        elif name == "after":
            yield click.option("--after", multiple=True, metavar="ID", help=f"{option.help} May be repeated.")
        else:
            yield flag(name, option.of_one, option.help, "that of the queue" if name in BY_USER_NAME else "")

"""Builds the command-line flags for the properties of messages and jobs, such as --delay and --priority."""

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta

import click

from ...common.text.moments import next_moment, parse_relative_time
from ...protocol.message_options import PROPERTIES
from ...protocol.queue_options import RETRY_OPTIONS
from .flags import Decorated, Decorator, apply_decorators, make_flag
from .options import raise_as_bad_parameter


def due_time(value: str | datetime | timedelta) -> datetime | timedelta:
    """Parse a due time: 2030-01-31T08:00 (local time by default), 08:00 (the next occurrence), or a Unix timestamp.

    A relative time such as +15m is returned as a timedelta. It is sent as a delay, so that repeating the command sends
    the same request.
    """
    if not isinstance(value, str):
        return value
    if (distance := parse_relative_time(value)) is not None:
        return distance
    with raise_as_bad_parameter():
        return next_moment(value, datetime.now())


def header_pair(value: str) -> tuple[str, str]:
    """Parse KEY=VALUE into the name and value of a header."""
    key, equals, text = value.partition("=")
    if not equals:
        raise click.BadParameter(f"{value!r} has no = (write KEY=VALUE)")
    return key, text


def message_flags(function: Decorated, **defaults: str) -> Decorated:
    """Add the flags for message properties to a command that publishes messages or jobs.

    `defaults` has the default that the help shows for each property that the command treats in its own way.
    """
    return apply_decorators(function, _make_flags(PROPERTIES, **defaults))


def schedule_flags(function: Decorated) -> Decorated:
    """Add the flags for the subset of message properties that scheduled jobs support."""
    return apply_decorators(function, _make_flags(name for name, option in PROPERTIES.items() if option.repeats))


def _make_flags(names: Iterable[str], **defaults: str) -> Iterator[Decorator]:
    """Yield the click options --header and --key, and one option for each message property in `names`."""
    yield click.option(
        "--header",
        "headers",
        multiple=True,
        type=header_pair,
        callback=lambda context, parameter, pairs: dict(pairs),
        metavar="KEY=VALUE",
        help="Header of the message. May be repeated.",
    )
    yield click.option(
        "--key", help="Key of the message. A queue that is ordered by key delivers one message per key at a time."
    )

    for name in names:
        option = PROPERTIES[name]
        if name == "due":
            # `[:-1]` drops the help's final period, so that the examples can follow.
            yield click.option(
                "--at", name, type=due_time, metavar="TIME", help=f"{option.help[:-1]}: 2030-01-31T08:00, or 08:00."
            )
        elif name == "after":
            yield click.option("--after", multiple=True, metavar="ID", help=f"{option.help} May be repeated.")
        else:
            default = "the queue's setting" if option.name in RETRY_OPTIONS else ""
            yield make_flag(name, option.item_kind, option.help, defaults.get(name, default))

"""Flags for the options of queues and topics, made from the table in `peers/queue_options.py`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Final

import click

from ...peers.errors import InvalidArgument
from ...peers.kinds import Integer, Kind, Milliseconds, Nullable, OneOf
from ...peers.queue_options import OPTIONS, Option
from ...peers.units import duration_text, plain
from .options import duration, with_example

Decorated = Callable[..., Any]
Decorator = Callable[[Decorated], Decorated]

NONE: Final = "none"  # the word for "no limit" on the command line
NO_LIMIT: Final = object()  # what stands for it until `given` makes it None, since None means that a flag is missing


def flag(name: str, kind: Kind, help: str, default: str = "") -> Decorator:
    """The flag of a value. If the value may be nil, the flag accepts the word none: no limit. `default`: what the help
    says that holds without the flag."""
    if nullable := isinstance(kind, Nullable):
        kind = kind.kind
    words = f"{help[:-1]}, or none." if nullable and not isinstance(kind, OneOf) else help
    if kind.example and not default[:1].isdigit():  # a default is an example, too
        words = with_example(words, kind.example)
    words += f"  [default: {default}]" if default else ""

    def convert(text: str) -> Any:
        if nullable and plain(text).lower() == NONE:
            return NO_LIMIT
        if isinstance(kind, Milliseconds):
            duration(text)  # the error of `pack` would mention Python's timedelta
        value = int(text) if type(kind) is Integer and text.isdecimal() else text
        try:
            kind.pack(value, "value")
        except InvalidArgument as error:
            raise click.BadParameter(str(error)) from error
        return value

    if isinstance(kind, OneOf):
        choice = click.Choice([*kind.choices, NONE] if nullable else kind.choices)
        return click.option(flag_name(name), type=choice, callback=lambda _, __, word: _limit(word), help=words)
    return click.option(flag_name(name), type=convert, metavar=kind.metavar, help=words)


def _limit(word: str | None) -> Any:
    return NO_LIMIT if word == NONE else word


def flag_name(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def decorated(function: Decorated, decorators: Iterable[Decorator]) -> Decorated:
    """The function with these flags, in this order in --help."""
    for decorator in reversed([*decorators]):  # as if each stood above the function
        function = decorator(function)
    return function


def queue_flags(of: str, new: bool) -> Decorator:
    """Decorates a command with the options of a queue or topic (`of`). `new`: also with those that cannot be changed
    later."""
    flags = [
        flag(option.user_name, option.kind, option.help, _default(option) if new else "")
        for option in OPTIONS.values()
        if of in option.of and (new or not option.fixed)
    ]
    return lambda function: decorated(function, flags)


def _default(option: Option) -> str:
    if option.default is None:
        return NONE
    return duration_text(option.default) if isinstance(option.kind, Milliseconds) else str(option.default)


def given(values: dict[str, Any]) -> dict[str, Any]:
    """The options that were given, for the methods of `Client`."""
    found = {
        name: None if value is NO_LIMIT else value for name, value in values.items() if value not in (None, (), {})
    }
    if isinstance(found.get("due"), timedelta) and "delay" not in found:
        found["delay"] = found.pop("due")
    return found

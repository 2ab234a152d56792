"""Builds the command-line flags for the options of queues, topics and tables from their definitions in `OPTIONS`."""

from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Final

import click

from ...common.errors import InvalidArgument
from ...common.units import duration_text, normalize_text
from ...protocol.kinds import Integer, Kind, Milliseconds, Nullable, OneOf
from ...protocol.queue_options import OPTIONS, Option
from .options import duration, with_example

Decorated = Callable[..., Any]
Decorator = Callable[[Decorated], Decorated]

NONE: Final = "none"  # The word that means "no limit" on the command line.
# The value of a flag that was given as `none`. None itself cannot be used, because in click it means that the flag was
# omitted. `select_given_options` converts this value to None.
NO_LIMIT: Final = object()


def make_flag(name: str, kind: Kind, help: str, default: str = "") -> Decorator:
    """Return the click option for a value of type `kind`. `default` is the default to show in the help.

    A nullable option also accepts the word `none`, which means no limit.
    """
    # `Nullable` wraps the actual type. `OneOf` is a choice among fixed words, which click lists by itself.
    if is_nullable := isinstance(kind, Nullable):
        kind = kind.kind
    # Replace the help's final period.
    help_text = f"{help[:-1]}, or none." if is_nullable and not isinstance(kind, OneOf) else help
    # Add an example to the help text, unless a numeric default already serves as one.
    if kind.example and not default[:1].isdigit():
        help_text = with_example(help_text, kind.example)
    help_text += f"  [default: {default}]" if default else ""

    def convert(text: str) -> Any:
        """Validate the flag's text, and return the value for the client, or NO_LIMIT for the word `none`."""
        if is_nullable and normalize_text(text).lower() == NONE:
            return NO_LIMIT
        if isinstance(kind, Milliseconds):
            duration(text)  # Validate here first, because the error from `pack` would mention Python's timedelta.
        value = int(text) if type(kind) is Integer and text.isdecimal() else text
        try:
            # Pack the value only to validate it. The client packs it again when it sends the request.
            kind.pack(value, "value")
        except InvalidArgument as error:
            raise click.BadParameter(str(error)) from error
        return value

    if isinstance(kind, OneOf):
        choice = click.Choice([*kind.choices, NONE] if is_nullable else kind.choices)
        return click.option(
            flag_name(name), type=choice, callback=lambda _, __, word: _parse_limit(word), help=help_text
        )
    return click.option(flag_name(name), type=convert, metavar=kind.metavar, help=help_text)


def _parse_limit(word: str | None) -> Any:
    return NO_LIMIT if word == NONE else word


def flag_name(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def apply_decorators(function: Decorated, decorators: Iterable[Decorator]) -> Decorated:
    """Apply `decorators` to `function`, so that --help lists the flags in the given order."""
    for decorator in reversed([*decorators]):  # Stacked decorators are applied from the bottom up.
        function = decorator(function)
    return function


def queue_flags(kind: str, is_creating: bool) -> Decorator:
    """Return a decorator that adds the options of a queue, topic or table, as selected by `kind`.

    With `is_creating`, it also adds the options that can only be set at creation. Otherwise it adds `--unset`.
    """
    flags = [
        make_flag(option.user_name, option.kind, option.help, _format_default(option) if is_creating else "")
        for option in OPTIONS.values()
        # `of` names the types that have the option, and a `fixed` option can only be set at creation.
        if kind in option.of and (is_creating or not option.fixed)
    ]
    if not is_creating:
        help = "Return an option to its default. Can be repeated."
        flags.append(click.option("--unset", metavar="OPTION", multiple=True, help=help))
    return lambda function: apply_decorators(function, flags)


def _format_default(option: Option) -> str:
    if option.default is None:
        return NONE
    return duration_text(option.default) if isinstance(option.kind, Milliseconds) else str(option.default)


def select_given_options(values: dict[str, Any]) -> dict[str, Any]:
    """Return only the options that the user passed, as keyword arguments for `Client` methods."""
    options = {
        name: None if value is NO_LIMIT else value for name, value in values.items() if value not in (None, (), {})
    }
    if isinstance(options.get("due"), timedelta) and "delay" not in options:
        options["delay"] = options.pop("due")
    return options

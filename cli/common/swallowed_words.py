"""Finds options that are accepted, although the user meant something else by them or by the word that they took."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import click

DRY_RUN: Final = "--dry-run"
SEPARATOR: Final = "--"


class TakenWord(NamedTuple):
    """A value that is not joined to its option with `=`, and the word after it, or ""."""

    option: str
    value: str
    following: str


def list_options(ctx: click.Context) -> dict[str, click.Option]:
    """Return the options of a command by each of their spellings."""
    return {
        name: param for param in ctx.command.get_params(ctx) if isinstance(param, click.Option) for name in param.opts
    }


def find_taken_words(ctx: click.Context, argv: Sequence[str]) -> Iterator[TakenWord]:
    """Yield a `TakenWord` for each word in `argv` that the preceding option takes as its value."""
    options = list_options(ctx)
    index = 0
    # Options end at "--". Without `allow_interspersed_args`, they also end at the first argument.
    while (
        index + 1 < len(argv) and argv[index] != "--" and (ctx.allow_interspersed_args or argv[index].startswith("-"))
    ):
        if option := _find_option_with_value(argv[index], options):
            yield TakenWord(option, argv[index + 1], argv[index + 2] if index + 2 < len(argv) else "")
            index += 1
        index += 1


def _find_option_with_value(word: str, options: Mapping[str, click.Option]) -> str | None:
    """Return the option in `word` that takes the next word as its value, or None. It may end a group such as -0j."""
    is_group = word.startswith("-") and not word.startswith("--") and word not in options
    names = [f"-{letter}" for letter in word[1:]] if is_group else [word]
    if not names or not all(name in options for name in names):
        return None
    takes_value = [not (options[name].is_flag or options[name].count) for name in names]
    return names[-1] if takes_value[-1] and not any(takes_value[:-1]) else None


def refuse_swallowed_words(ctx: click.Context, argv: Sequence[str]) -> None:
    """Raise UsageError if an option would take `--` as its value, or --dry-run, which would then be lost."""
    if ctx.resilient_parsing:  # It is set during shell completion, which must refuse nothing.
        return

    options = list_options(ctx)
    for option, value, _ in find_taken_words(ctx, argv):
        if value == SEPARATOR or (value == DRY_RUN and DRY_RUN in options):
            metavar = options[option].metavar or "VALUE"
            raise click.UsageError(f"{option} needs a value: write {option} {metavar} {value}", ctx)

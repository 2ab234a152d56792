"""Finds options that are accepted, although the user meant something else by them or by the word that they took."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import click

DRY_RUN: Final = "--dry-run"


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
        if argv[index] in options and not options[argv[index]].is_flag:
            yield TakenWord(argv[index], argv[index + 1], argv[index + 2] if index + 2 < len(argv) else "")
            index += 1
        index += 1


def list_misread_options(ctx: click.Context) -> Iterator[str]:
    """Yield a warning for each option of `job run` that is accepted, but means something else in other tools."""
    values = ctx.params
    if values["ranks"]:
        from ...protocol.option_hints import translate_option  # Only mistakes need this table.

        yield f"--ranks makes the job fail, because {translate_option('--ranks', 'job run', ())}"
    has_typed_timeout = ctx.get_parameter_source("timeout") is click.core.ParameterSource.COMMANDLINE
    # Without --local, the option limits the wait for the broker.
    if has_typed_timeout and values["local"] and values["time_limit"] is None:
        yield "--timeout does not stop a command that runs too long: use --time-limit for that"


def refuse_swallowed_dry_run(ctx: click.Context, argv: Sequence[str]) -> None:
    """Raise UsageError if an option would take --dry-run as its value, because the command would then really run."""
    if DRY_RUN in list_options(ctx) and not ctx.resilient_parsing:
        for taken_word in find_taken_words(ctx, argv):
            if taken_word.value == DRY_RUN:
                raise click.UsageError(
                    f"{taken_word.option} needs a value: write {taken_word.option} VALUE {DRY_RUN}", ctx
                )

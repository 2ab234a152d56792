"""Accepts or explains arguments and options written in the style of other tools.

For example, `penstock job list --queue work` is treated as `penstock job list work`. Arguments in the wrong order and
unknown options get a hint that says what to type.
"""

import shlex
from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

import click

from ...protocol.kinds import NAME_PATTERN
from .other_words import list_argument_names, name_command

FREE_TEXT_ARGUMENTS: Final = ("body", "arguments")  # The names of the arguments that can be any string.
ARGUMENT_ALIASES: Final = {"arguments": ("args",), "body": ("message",)}
VERBOSE: Final = ("-v", "--verbose")


class OutOfOrder(click.UsageError):
    """Raised when arguments are in the wrong order. `hint` shows the right order."""

    def __init__(self, message: str, ctx: click.Context, hint: str) -> None:
        super().__init__(message, ctx)
        self.hint = hint


def move_options_to_positions(command: click.Command, ctx: click.Context, argv: Sequence[str]) -> list[str]:
    """Return `argv` with arguments that were written as options, such as --queue, moved to their positions.

    Raise UsageError if such an option is repeated although its argument takes only one value.
    """
    options = {name: param for param in command.params if isinstance(param, click.Option) for name in param.opts}
    position_by_flag = _map_flags_to_positions(command, ctx, options)
    # A command that ignores unknown options may take `--queue` as a literal argument.
    if ctx.ignore_unknown_options:
        return [*argv]
    moved, other_words = _extract_flags(argv, position_by_flag, options)
    if not moved:
        return [*argv]

    # Refuse repeats. Otherwise `push --queue a --queue b` would send the message "b".
    if all(param.nargs == 1 for param in command.params):
        for flag, position in position_by_flag.items():
            repeated = [value for moved_position, value in moved if moved_position == position]
            if len(repeated) > 1 and not ctx.resilient_parsing:
                raise click.UsageError(f"{flag[2:].upper()} takes one value, but got {shlex.join(repeated)}", ctx)

    values = [value for _, value in sorted(moved)]
    has_first_argument = any(position == 0 for position, _ in moved)
    return [*values, *other_words] if has_first_argument else [*other_words, *values]


def _map_flags_to_positions(command: click.Command, ctx: click.Context, real_options: Container[str]) -> dict[str, int]:
    """Return the flags that may stand for the command's arguments, such as --queue, with each argument's position."""
    arguments = [param.name or "" for param in command.params if isinstance(param, click.Argument)]
    # A job id can be given in two parts, as --queue and --id.
    names_by_position = (
        [("queue",), ("id",)]
        if arguments in (["id"], ["ids"])
        else [_list_option_names(ctx, name) for name in arguments]
    )
    return {
        f"--{name}": position
        for position, names in enumerate(names_by_position)
        for name in names
        if f"--{name}" not in real_options
    }


def _extract_flags(
    argv: Sequence[str], position_by_flag: Mapping[str, int], real_options: Mapping[str, click.Option]
) -> tuple[list[tuple[int, str]], list[str]]:
    """Return a (position, value) pair for each flag of `position_by_flag` in `argv`, and all other words.

    Raise UsageError if such a flag would take `--` as its value.
    """
    moved: list[tuple[int, str]] = []
    other_words: list[str] = []
    unread = iter(argv)
    for word in unread:
        name, equals, value = word.partition("=")
        # The value either follows "=" or is the next word.
        if name in position_by_flag and (equals or (value := next(unread, ""))):
            if value == "--" and not equals:
                raise click.UsageError(f"{name} needs a value: write {name} VALUE --")
            moved.append((position_by_flag[name], value))
            continue
        other_words.append(word)
        if word == "--":  # No options follow.
            break
        if word in real_options and not real_options[word].is_flag:
            # Keep the option's value, if any, without looking at it, because it may itself look like an option.
            other_words += islice(unread, 1)
    return moved, [*other_words, *unread]


def _list_option_names(ctx: click.Context, argument: str) -> Iterator[str]:
    """Yield the option names under which a positional argument is also accepted, such as `args` for ARGUMENTS."""
    yield argument
    yield from ARGUMENT_ALIASES.get(argument, ())
    # For a top-level command such as `push`, NAME can be a queue or a topic.
    if argument == "name" and ctx.parent is not None:
        yield from ("queue", "topic") if ctx.parent.parent is None else (ctx.parent.command.name or "",)


def check_order(command: click.Command, ctx: click.Context) -> None:
    """Raise OutOfOrder if the queue name and the body or job arguments appear to be swapped."""
    names = [param.name or "" for param in command.params if isinstance(param, click.Argument)]
    is_queue = names[:1] == ["queue"] or command.name == "push"
    if not is_queue or len(names) != 2 or names[1] not in FREE_TEXT_ARGUMENTS:
        return

    first, second = (ctx.params.get(name) for name in names)
    # They look swapped if only the second argument is a valid queue name.
    if first and second and NAME_PATTERN.fullmatch(second) and not NAME_PATTERN.fullmatch(first):
        corrected_line = f"`{ctx.command_path} {shlex.join([second, first])}`"
        raise OutOfOrder(f"{first!r} is not a valid queue name", ctx, f"the queue comes first: {corrected_line}")


def option_hint(error: click.NoSuchOption) -> str:
    """Return a hint that names the option to use instead of an unknown option, or ""."""
    from ...protocol.option_hints import translate_option  # Only errors need this table.

    if error.ctx is None:
        return ""

    option_names = {
        name for param in error.ctx.command.params if isinstance(param, click.Option) for name in param.opts
    }
    if error.option_name in VERBOSE:
        return f"--json prints all details, and `{error.ctx.command_path} --help` explains the command"
    if error.option_name == "--dead" and name_command(error.ctx) == "job retry":
        return f"to retry all dead jobs of a queue, type `{error.ctx.command_path} QUEUE --all`"
    # The option may be another tool's name for one of this command's options, or else for one of its arguments.
    if advice := translate_option(error.option_name, name_command(error.ctx), option_names):
        return f"{advice}; see {error.ctx.command_path} --help"
    for name in (param.opts[0] for param in error.ctx.command.params if isinstance(param, click.Argument)):
        if translate_option(error.option_name, name_command(error.ctx), [name]):
            form = " ".join([error.ctx.command_path, *list_argument_names(error.ctx.command)])
            return f"give {name.upper()} as an argument, without {error.option_name}: `{form}`"
    # click knows no similar option, so the user may have meant an argument of the task.
    if not error.possibilities and any(param.name == "arguments" for param in error.ctx.command.params):
        example = f'{{"{error.option_name.lstrip("-")}": 3}}'
        return f"give a task's arguments as JSON, such as '{example}', or see {error.ctx.command_path} --help"
    return ""


def arguments_hint(error: click.ClickException, context: click.Context) -> str:
    """Return a hint that shows the command's arguments if too few or too many were given, or ""."""
    path = context.command_path
    option_names = {name for param in context.command.params for name in param.opts}
    is_missing = isinstance(error, click.MissingParameter) and isinstance(error.param, click.Argument)
    # click raises a plain UsageError only for extra arguments.
    if not is_missing and type(error) is not click.UsageError:
        return ""

    # The command takes no arguments but has --tasks, so the user probably typed a module name, as in `penstock up
    # squares`.
    if not (names := list_argument_names(context.command)) and "--tasks" in option_names:
        return f"name the module with the tasks: `{path} --tasks MODULE`"
    # Braces among the extra arguments suggest that the shell has split unquoted JSON.
    quotes = ", with JSON in single quotes" if not is_missing and {*"{}"} & {*error.format_message()} else ""
    return f"type `{' '.join([path, *names])}`{quotes}, or see {path} --help"

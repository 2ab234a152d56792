"""What happens when an option that takes one value is given several times.

click keeps the last value. That is right for a setting, which aliases and scripts override in this way. But if you
repeat an input, such as a file or a filter, you mean all of its values. So the values of a list are joined with
commas, and any other input is refused.
"""

import shlex
from copy import copy
from typing import Final

import click

# An option whose value is a string or a path counts as an input, unless it is listed here and is not required.
SETTINGS: Final = {
    "--address", "--advertise", "--at", "--context", "--cwd", "--data", "--delimiter", "--ends", "--folder",
    "--launcher", "--log", "--memory", "--name", "--queue", "--root-path", "--state-dir", "--table", "--trace-url",
    "--tz", "--user",
}  # fmt: skip
# An option of any other type counts as a setting, unless it is listed here.
INPUTS: Final = {"--array", "--id", "--node", "--result-queue", "--status"}
# These inputs are lists with commas, unless their value is one of several choices.
LISTS: Final = {"--array", "--cases", "--hosts", "--nodes", "--status", "--tasks"}


def settle_repeats(ctx: click.Context, argv: list[str]) -> None:
    """Join the values of each repeated list in `ctx.params`. Raise UsageError if another input would lose a value.

    An "input" is an option that names a file, a filter or the like, in contrast to a setting.
    """
    # Parse `argv` again with copies of the options that collect all their values, since click has kept only the last.
    params = [*map(copy, ctx.command.get_params(ctx))]
    inputs = [*filter(_is_single_input, params)]
    for option in inputs:
        option.multiple = True
    # The first item that the parser returns has the values by option name.
    parsed = click.Command(None, params=params, add_help_option=False).make_parser(ctx).parse_args(argv)[0]

    for option in inputs:
        values = [*dict.fromkeys(parsed.get(option.name or "", ()))]
        if len(values) < 2:
            continue

        flag = max(option.opts, key=len)
        if flag not in LISTS or isinstance(option.type, click.Choice):
            first, *others = (shlex.join([flag, value]) for value in values)
            raise click.UsageError(
                f"{flag} takes one value, but got {len(values)}. Run the command with `{first}` alone, and if you need "
                f"{'both' if len(values) == 2 else 'all'}, again with `{'` and with `'.join(others)}`.",
                ctx,
            )
        option.multiple = False
        ctx.params[option.name or ""] = option.process_value(ctx, ",".join(filter(None, values)))


def _is_single_input(option: click.Parameter) -> bool:
    if not isinstance(option, click.Option) or option.is_flag or option.multiple:
        return False
    if isinstance(option.type, click.types.StringParamType | click.Path | click.File):
        return option.required or SETTINGS.isdisjoint(option.opts)
    return not INPUTS.isdisjoint(option.opts)

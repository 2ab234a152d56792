"""What happens when an option that takes one value is given several times.

click keeps the last value. That is right for a setting, which aliases and scripts override in this way. But if you
repeat an input, such as a file or a filter, you probably mean all of its values, so you get a warning. Refusing would
break command lines that work with earlier releases. The values of --tasks are joined with commas.
"""

from copy import copy
from typing import Final

import click

# An option whose value is a string or a path counts as an input, unless it is listed here.
SETTINGS: Final = {
    "--address", "--advertise", "--at", "--cwd", "--delimiter", "--ends", "--launcher", "--log", "--memory", "--name",
    "--root-path", "--state-dir", "--trace-url", "--tz", "--user",
}  # fmt: skip
# An option of any other type counts as a setting, unless it is listed here.
INPUTS: Final = {"--array", "--from", "--id", "--node", "--result-queue", "--since", "--status", "--until"}


def settle_repeats(ctx: click.Context, argv: list[str]) -> list[str]:
    """Join the values of --tasks in `ctx.params`, and return a warning for each other input that loses a value.

    An "input" is an option that names a file, a filter or the like, in contrast to a setting.
    """
    # Parse `argv` again with copies of the options that collect all their values, since click has kept only the last.
    params = [*map(copy, ctx.command.get_params(ctx))]
    inputs = [*filter(_is_single_input, params)]
    for option in inputs:
        option.multiple = True
    # The first item that the parser returns has the values by option name.
    parsed = click.Command(None, params=params, add_help_option=False).make_parser(ctx).parse_args(argv)[0]

    warnings = []
    for option in inputs:
        values = parsed.get(option.name or "", ())
        if len({*values}) < 2:
            continue
        if option.name == "tasks":
            ctx.params["tasks"] = ",".join(dict.fromkeys(filter(None, values)))
        else:
            ignored = ", ".join(repr(value) for value in values if value != values[-1])
            warnings.append(f"{max(option.opts, key=len)} takes one value: using {values[-1]!r}, ignoring {ignored}")
    return warnings


def _is_single_input(option: click.Parameter) -> bool:
    if not isinstance(option, click.Option) or option.is_flag or option.multiple:
        return False
    is_string = isinstance(option.type, click.types.StringParamType | click.Path | click.File)
    return SETTINGS.isdisjoint(option.opts) if is_string else not INPUTS.isdisjoint(option.opts)

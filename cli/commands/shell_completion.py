"""The `penstock completion` command, which prints a script that completes commands, options and queue names."""

import click
from click.shell_completion import get_completion_class

from ..common import output
from ..common.options import Command, Options

SHELLS = ("bash", "zsh", "fish")


@click.command(cls=Command)
@click.argument("shell", type=click.Choice(SHELLS))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print a completion script for bash, zsh or fish.

    \b
    bash, in ~/.bashrc:  eval "$(penstock completion bash)"
    zsh, in ~/.zshrc:    eval "$(penstock completion zsh)"
    fish, once:          penstock completion fish > ~/.config/fish/completions/penstock.fish
    """
    completion_class = get_completion_class(shell)
    if completion_class is None:
        raise click.UsageError(f"the installed version of click does not support {shell}")
    script = completion_class(ctx.find_root().command, {}, "penstock", "_PENSTOCK_COMPLETE").source()
    if isinstance(ctx.obj, Options) and ctx.obj.json:
        output.print_json({"shell": shell, "script": script})
    else:
        output.print_line(script)

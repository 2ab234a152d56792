"""Lets a variable such as PENSTOCK_JOB_LIST_ALL set the option that it is named after.

Click derives the variable's name from the Python parameter, such as `is_all`, which users do not know. That name keeps
working too.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import click


@contextmanager
def name_variables_after_options(ctx: click.Context) -> Iterator[None]:
    """Give each option of the context's command its variable within the block, unless it declares a variable."""
    if ctx.auto_envvar_prefix is None:
        yield
        return

    options = [param for param in ctx.command.params if isinstance(param, click.Option) and param.envvar is None]
    for option in options:
        long_name = max(option.opts, key=len).lstrip("-")
        option.envvar = f"{ctx.auto_envvar_prefix}_{long_name}".upper().replace("-", "_")
    try:
        yield
    finally:
        # The name depends on the command's path, which differs if the same command is called by an alias.
        for option in options:
            option.envvar = None

"""What a script can name at the command line: commands, their options and arguments, variables, exit codes."""

import importlib
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from .promises import Promise, default, one_module

COMMON = {"json", "endpoint", "user", "timeout"}  # `penstock` itself has them, and so has each command


def command_line() -> Iterator[Promise]:
    main = importlib.import_module("penstock.cli.main")
    yield from _command(main.cli, click.Context(main.cli, info_name="penstock"), "PENSTOCK")
    yield from _documented_variables()
    errors = importlib.import_module("penstock.peers.errors")
    exits = one_module("penstock.cli.common.exit_codes", "penstock.cli.exits")
    for name, error in vars(errors).items():
        if inspect.isclass(error) and issubclass(error, errors.PenstockError):
            yield Promise(f"exit code {name}", str(exits.exit_code(error.__new__(error))))


def _command(command: click.Command, context: click.Context, variable: str) -> Iterator[Promise]:
    path = context.command_path.removeprefix("penstock").strip()
    name = f"command {path}" if path else "command"
    params = command.get_params(context)
    has_common = context.parent is not None and {param.name for param in params} >= COMMON
    yield Promise(name, *["takes the common options"] * has_common)
    place = 0
    for param in params:
        if param.name == "help" or (has_common and param.name in COMMON):
            continue
        if isinstance(param, click.Option):
            yield from _option(name, param)
            variables = [param.envvar] if isinstance(param.envvar, str) else [*(param.envvar or ())]
            if param.expose_value and not variables:  # the rule of click, with auto_envvar_prefix
                variables.append(f"{variable}_{param.name.upper()}")
            yield from (Promise(f"variable {each}") for each in variables)
        else:
            place += 1
            traits = ["required"] * param.required + ["many"] * (param.nargs != 1) + _choices(param)
            yield Promise(f"{name} ARGUMENT-{place}", *traits)
    if isinstance(command, click.Group):
        for word in command.list_commands(context):
            below = command.get_command(context, word)
            assert below is not None, word
            prefix = f"{variable}_{word.upper().replace('-', '_')}"
            yield from _command(below, click.Context(below, info_name=word, parent=context), prefix)


def _option(name: str, option: click.Option) -> Iterator[Promise]:
    traits = ["flag" if option.is_flag else "value"]
    traits += ["many"] * bool(option.multiple) + ["required"] * option.required + _choices(option)
    given: Any = option.default
    plain = given is not None and not callable(given) and type(given).__name__ != "Sentinel"
    if plain and not (option.is_flag or given in ("", ())):
        traits.append(default(given))
    for word in (*option.opts, *option.secondary_opts):
        yield Promise(f"{name} {word}", *traits)


def _choices(param: click.Parameter) -> list[str]:
    return [f'"{choice}"' for choice in getattr(param.type, "choices", ())]


def _documented_variables() -> Iterator[Promise]:
    """Those that the code reads by their names, or sets for jobs."""
    package = Path(importlib.import_module("penstock").__file__ or "").resolve().parent
    folders = [package / name for name in ("cli", "client", "compute", "broker", "web", "adapters", "alloc")]
    code = {name for folder in folders for path in folder.rglob("*.py") for name in QUOTED.findall(path.read_text())}
    documents = [package / "README.md", *(package / "docs").rglob("*.md")]
    yield from (
        Promise(f"variable {name}") for path in documents for name in VARIABLE.findall(path.read_text()) if name in code
    )


QUOTED = re.compile(r'"(PENSTOCK_[A-Z_]+)"')
VARIABLE = re.compile(r"\bPENSTOCK_[A-Z_]*[A-Z]\b")

"""Imports the module of a command only when that command is used.

`penstock` has many commands, and importing the modules of all of them takes longer than most commands run. So the
command group gets this mapping instead of a dictionary: it knows all names at once, for help and shell completion, and
imports a module when its command is looked up. For the same reason, commands import heavy packages (zmq, numpy, lmdb)
inside their functions.
"""

from collections.abc import Iterator, Mapping
from importlib import import_module
from keyword import iskeyword

import click


class LazyCommands(Mapping[str, click.Command]):
    """A mapping from names to commands. `modules` gives each command's module, relative to this package."""

    def __init__(self, modules: Mapping[str, str]) -> None:
        self._modules = dict(modules)
        self._loaded: dict[str, click.Command] = {}

    def __getitem__(self, name: str) -> click.Command:
        if name not in self._loaded:
            # The function of the `import` command is named `import_`.
            attribute = f"{name}_" if iskeyword(name) else name
            command = getattr(import_module(f".{self._modules[name]}", __package__), attribute)
            assert isinstance(command, click.Command), name
            self._loaded[name] = command
        return self._loaded[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._modules)

    def __len__(self) -> int:
        return len(self._modules)

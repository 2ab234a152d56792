"""Refuses tasks and handlers under another decorator, which a pool would not call."""

import inspect
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any, Final

from ...common.errors import InvalidArgument

WRAPPERS_MAX: Final = 100  # Wrappers can refer to each other in a circle.


def refuse_hidden(module: ModuleType, kind: type, decorator: str) -> None:
    """Raise InvalidArgument if a wrapper has taken the place of a task or handler in a module's variables.

    `kind` is the class of these objects, and `decorator` the name of the decorator that makes them.
    """
    for name, value in [*vars(module).items()]:
        if issubclass(type(value), kind):
            continue
        for inner in _iter_wrapped(value, name):
            if type(inner) is kind and not _is_in_variable(inner, module):
                raise InvalidArgument(
                    f"pools would skip the decorator above the {decorator} {name} in {module.__name__}",
                    f"put @penstock.{decorator}(...) above all other decorators of `def {name}`",
                )


def _iter_wrapped(value: object, name: str) -> Iterator[Any]:
    """Yield what the value of the variable `name` wraps, without running any of its code."""
    for _ in range(WRAPPERS_MAX):
        # A wrapper without `functools.wraps` has the decorated function only in its closure.
        cells = value.__closure__ if type(value) is FunctionType else None
        for cell in cells or ():
            with suppress(ValueError):  # The cell is empty.
                inner_name = inspect.getattr_static(cell.cell_contents, "__name__", None)
                if type(inner_name) is str and inner_name == name:
                    yield cell.cell_contents

        value = inspect.getattr_static(value, "__wrapped__", None)
        if value is None:
            return
        yield value


def _is_in_variable(function: Any, module: ModuleType) -> bool:
    """Return whether this module, or the one that defines a task or handler, also has it without a wrapper."""
    modules = module, sys.modules.get(function.__module__, module)
    return any(value is function for candidate in modules for value in [*vars(candidate).values()])

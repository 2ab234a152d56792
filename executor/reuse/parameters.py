"""Turns the arguments of a study's call into the cells of its row. No code of the user's objects runs for this.

A cell is a number, a string or None. For a future, it is a list with the offset of the future's job.

*Implied* cells are not arguments themselves: the attributes of an object, the variables of a closure, and default
arguments. They may be many, and may hold a password, so they are recorded only where they tell rows apart.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum
from inspect import getattr_static
from itertools import islice
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final

from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...client.types.calls import PARAMETERS_MAX
from ...protocol.values import ParentValue
from ..descriptions import ITEMS_SHOWN, LEVELS_MAX, describe_value, list_items
from .baselines import Cells

CELLS_MAX: Final = 200  # the most cells of one kind for one argument
# The classes of NumPy and pandas whose strings are their values.
_SHOWN_AS_STRINGS: Final = frozenset({"datetime64", "timedelta64", "Timestamp", "Timedelta", "Period", "Interval"})


def list_cells(arguments: Mapping[str, Any]) -> tuple[Cells, Cells]:
    """Return the cells and the implied cells for some named arguments."""
    cells: Cells = {}
    implied: Cells = {}
    for name, value in arguments.items():
        kind = type(value)
        if kind is float or (kind is int and value.bit_length() < 64):  # Most arguments need nothing else.
            cells[name] = value
            continue
        try:
            parts = [*islice(_iterate_cells(name, value, 0), CELLS_MAX)]
        except Exception as error:  # Asking a library's object for its shape can raise anything, but the call must run.
            parts = [(name, f"<{kind.__name__}, which raised {type(error).__name__}>", False)]
        for column, cell, is_implied in parts:
            target = implied if is_implied else cells
            target[column.encode(errors="backslashreplace").decode()] = cell  # This escapes lone surrogates.
    return cells, implied


def list_implied_cells(function: Any, has_defaults: bool) -> Cells:
    """Return the implied cells of a callable: its object's attributes, its closure's variables and its defaults.

    The defaults are included only if `has_defaults` is true. Futures, whose cells are lists, are left out.
    """
    values: dict[str, Any] = {}
    if type(function) is MethodType:
        values["self"] = function.__self__
        function = function.__func__
    elif type(function) not in (FunctionType, BuiltinFunctionType) and not isinstance(function, type):
        values["self"] = function  # an object with a `__call__` method

    if type(function) is FunctionType:
        values |= _list_closure(function)
        if has_defaults:
            values |= _list_defaults(function)
    cells, implied = list_cells(values)
    return {column: cell for column, cell in (cells | implied).items() if type(cell) is not list}


def _list_closure(function: FunctionType) -> dict[str, Any]:
    values = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has not been assigned yet.
            values[name] = cell.cell_contents
    return values


def _list_defaults(function: FunctionType) -> dict[str, Any]:
    """Return a function's own defaults. Those inside a decorator are left out, since it may pass other values."""
    names = function.__code__.co_varnames[: function.__code__.co_argcount]
    defaults = function.__defaults__ or ()
    names_with_defaults = names[len(names) - len(defaults) :]
    return dict(zip(names_with_defaults, defaults, strict=False)) | (function.__kwdefaults__ or {})


def _iterate_cells(column: str, value: Any, level: int, is_implied: bool = False) -> Iterator[tuple[str, Any, bool]]:
    """Yield the column, the cell, and whether it is implied, for a value and its parts."""
    kind = type(value)
    if kind is ParentValue:  # This stands for a future that is an argument. Its id has the form "queue/offset".
        queue, _, offset = value.id.partition("/")
        is_one_call = queue == FUNCTIONS_QUEUE and offset.isdecimal()
        cell = [int(offset)] if is_one_call else f"<{value.id}>"
        yield column, cell, is_implied
        return

    if level >= LEVELS_MAX:
        yield column, _make_cell(value), is_implied
        return

    # A value with named items gets a cell for each item.
    if items := _list_named_items(value):
        are_items_implied = is_implied or (kind is dict and level > 0)  # A nested dictionary may hold passwords.
        for name, item in items.items():
            yield from _iterate_cells(f"{column}.{name}", item, level + 1, are_items_implied)
        return

    # Any other value gets one cell. Its attributes, or the items of a plain tuple, become implied cells in addition.
    yield column, _make_cell(value), is_implied
    for name, part in _list_other_parts(value).items():
        yield from _iterate_cells(f"{column}.{name}", part, level + 1, is_implied=True)


def _make_cell(value: Any) -> Any:
    """Return the cell for a value that is not split: the value itself if it is simple, or else a description."""
    kind = type(value)
    library = str(kind.__module__).partition(".")[0]
    if issubclass(kind, Enum):
        return getattr_static(value, "_name_")
    if library in ("numpy", "pandas") and kind.__name__ in _SHOWN_AS_STRINGS:
        return str(value)
    if kind is range:
        return repr(value)
    if library == "numpy" and kind.__name__ == "ufunc":
        return value.__name__

    # `describe_value` returns a simple value as it is, and wraps the description of any other value in a list.
    description = describe_value(value, 1)
    if type(description) is list:
        return description[0].encode(errors="backslashreplace").decode()
    return description


def _list_named_items(value: Any) -> Mapping[str, Any]:
    """Return the items of a value that its items describe completely, or an empty dictionary for any other value.

    These values are small named tuples, dataclasses, and pandas Series and dictionaries whose keys are strings.
    """
    kind = type(value)
    if issubclass(kind, tuple):
        # `getattr_static` and the methods of `tuple` itself avoid running any code of a subclass.
        names = getattr_static(kind, "_fields", ())
        has_names = type(names) is tuple and 0 < len(names) == tuple.__len__(value) <= PARAMETERS_MAX
        return dict(zip(names, tuple.__iter__(value), strict=True)) if has_names else {}
    if (kind.__name__, str(kind.__module__).partition(".")[0]) == ("Series", "pandas"):
        has_names = len(value) <= PARAMETERS_MAX and value.index.is_unique and value.index.inferred_type == "string"
        return dict(value.items()) if has_names else {}
    if kind is dict and not all(type(key) is str for key in islice(value, PARAMETERS_MAX)):
        return {}
    return list_items(value)


def _list_other_parts(value: Any) -> Mapping[Any, Any]:
    """Return the items of a short tuple, or the public attributes of an object.

    The result is empty for classes, enum members, built-in objects, dataclasses and objects with many attributes.
    """
    kind = type(value)
    if kind is tuple:
        return dict(enumerate(value)) if len(value) <= ITEMS_SHOWN else {}

    is_code = issubclass(kind, type | Enum) or kind.__module__ == "builtins"
    if is_code or getattr_static(kind, "__dataclass_fields__", None) is not None:  # `repr=False` hides a field.
        return {}

    try:
        attributes = object.__getattribute__(value, "__dict__")
    except AttributeError:
        return {}
    if type(attributes) is not dict or len(attributes) > PARAMETERS_MAX:
        return {}
    return {name: part for name, part in attributes.items() if type(name) is str and not name.startswith("_")}

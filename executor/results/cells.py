"""Spreads the parameters and the result of a job over the cells of a row."""

import os
import re
import shlex
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from types import SimpleNamespace
from typing import Any, Final

from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...client.jobs.job_pages import JobFields
from ...client.types.calls import SCALARS
from ...client.types.job_details import mask_environment, value_of
from ...protocol.headers import COMMAND

LEVELS_MAX: Final = 4  # A value that is nested more deeply stays in one cell.
ITEMS_MAX: Final = 200  # A larger dictionary or tuple stays in one cell.
_PARENT: Final = re.compile(rf"<{FUNCTIONS_QUEUE}/(\d+)>")  # how a future is described among the arguments of a call
# This finds a list, a tuple, an object or an omission in the description of an argument. These parts have no cells.
_PART_WITHOUT_CELL: Final = re.compile(r"[\[<]|\.\.\.|(=|: )\(")

Cells = dict[str, Any]


def split_value(name: str, value: Any) -> Cells:
    """Return a cell for each item of a dictionary, tuple or record. Arrays, lists and other objects stay whole."""
    if type(value) in SCALARS:
        return {name: value}
    pairs = [*_iterate_cells(name, value, 0)]
    cells = dict(pairs)
    if len(cells) < len(pairs):  # Two items would share a column, such as those with the keys 1 and "1".
        return {name: value}
    return cells


def _iterate_cells(name: str, value: Any, level: int) -> Iterator[tuple[str, Any]]:
    """Yield the column name and the cell for each item of a value, recursively. `level` is the depth of the value.

    An item's column is called "name.key". A value that has no items, or is too large or too deep, is one cell.
    """
    items = _get_items(value) if level < LEVELS_MAX else None
    if not items or len(items) > ITEMS_MAX:
        yield name, _simplify(value)
        return
    for key, item in items.items():
        column = f"{name}.{_simplify(key)}"
        if type(item) in SCALARS:
            yield column, item
        else:
            yield from _iterate_cells(column, item, level + 1)


def _get_items(value: Any) -> Mapping[Any, Any] | None:
    """Return the named parts of a value, or None if it is not a kind of record."""
    kind = type(value)
    if isinstance(value, dict):
        return value
    if isinstance(value, tuple):
        names = getattr(value, "_fields", ())
        if len(names) == len(value):
            return dict(zip(names, value, strict=True))
        return dict(enumerate(value))
    if hasattr(kind, "__dataclass_fields__"):
        return {name: getattr(value, name, None) for name in kind.__dataclass_fields__}
    if kind is SimpleNamespace or hasattr(kind, "__pydantic_fields__"):
        return dict(vars(value))
    if _is_labelled_series(value):
        return dict(value.items())
    return None


def _is_labelled_series(value: Any) -> bool:
    """Return whether a value is a small pandas Series whose labels can name columns."""
    if not hasattr(type(value), "iloc") or value.ndim != 1 or len(value) > ITEMS_MAX:
        return False
    return value.index.is_unique and all(type(label) is str for label in value.index)


def _simplify(value: Any) -> Any:
    """Return the name of an enum member, and the Python value of a NumPy scalar. Other values stay as they are."""
    if isinstance(value, Enum):
        return value.name
    is_numpy_scalar = type(value).__module__ == "numpy" and getattr(value, "ndim", None) == 0
    if is_numpy_scalar and value.dtype.kind in "biufU":
        return value.item()
    return value


def list_arguments(job: JobFields) -> Cells:
    """Return the cells for the arguments in the body of a task's or a command's job."""
    arguments = mask_environment(job.get("task"), value_of(job.get("body")))
    if not isinstance(arguments, dict):
        return {}
    if job.get("task") == COMMAND and "command" in arguments:
        return {"command": shlex.join(map(os.fsdecode, arguments["command"]))}

    cells: Cells = {}
    for name, value in arguments.items():
        cells |= split_value(str(name), value)
    return cells


def list_parameters(described: Mapping[str, Any], list_parameters_of_parent: Callable[[int], Cells]) -> Cells:
    """Return the cells for the arguments of an executor's call, which are described as in `client/types/calls.py`.

    An argument that is a future is represented by the parameters of its own call. `list_parameters_of_parent` gets the
    offset of that call.
    """
    cells: Cells = {}
    for name, argument in described.items():
        if type(argument) is not list:
            # A simple value is stored as it is. Any other argument is a list: its description, and then the cells of
            # its parts.
            cells[name] = argument
            continue

        description = argument[0]
        if parent := _PARENT.fullmatch(description):
            parts = {f"{name}.{key}": cell for key, cell in list_parameters_of_parent(int(parent[1])).items()}
            is_complete = bool(parts)
        else:
            parts = _list_parts(name, *argument[1:])
            is_complete = bool(parts) and not _PART_WITHOUT_CELL.search(description)

        # The description gets a cell too, unless the parts show the whole argument.
        if not is_complete:
            cells[name] = description
        cells |= parts
    return cells


def _list_parts(name: str, items: Cells | None = None, deeper_cells: Cells | None = None) -> Cells:
    """Return the cells of the argument `name`. The keys of `deeper_cells` are paths in it, such as ".a.b"."""
    parts = {f"{name}.{key}": item for key, item in (items or {}).items()}
    return parts | {name + path: cell for path, cell in (deeper_cells or {}).items()}

"""Gives a worker's own object the contents of the program's copy."""

import pickle
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from functools import partial
from types import CellType, FunctionType, ModuleType
from typing import Any, Final

from ..code.keys import MISSING
from ..objects.contents import cell_value, dispatch_table, is_generator

_HEAP_TYPE: Final = 1 << 9  # the flag of a class that was created at run time, as by a `class` statement
_PICKLING: Final = ("__reduce_ex__", "__reduce__", "__getstate__", "__setstate__", "__slots__", "__getnewargs__")


class Gap:
    """A placeholder for an object that cannot leave the program's process, such as a lock.

    `substitute` is the pickle of a replacement, or None if there is no replacement.
    """

    def __init__(self, kind: str, substitute: bytes | None) -> None:
        self.kind = kind
        self.substitute = substitute
        self.filling = MISSING


class Filler:
    """Replaces the gaps in a copy with the objects at the same places in the worker's own value.

    With `is_replaced`, the program has put another value there, so only substitutes will do. With `is_seeded`, that
    holds for generators of random numbers. `shared_ids` has the ids of the worker's objects to which the copy refers.
    """

    def __init__(self, shared_ids: set[int], is_replaced: bool, is_seeded: bool) -> None:
        self._seen = shared_ids
        self._is_replaced = is_replaced
        self._is_seeded = is_seeded

    def fill(self, local: Any, copy: Any) -> Any:
        """Replace the gaps in `copy` with the objects at the same places in `local`, and return the filled copy.

        Mutable objects are changed in place, and tuples are rebuilt. `local` is MISSING if the worker has no such
        place.
        """
        if type(copy) is Gap:
            return self._fill_gap(local, copy)
        if type(copy) is tuple:
            has_same_shape = type(local) is tuple and len(local) == len(copy)
            local_items = local if has_same_shape else [MISSING] * len(copy)
            return tuple(map(self.fill, local_items, copy, strict=True))

        # Visit each other object once, and fill its parts from the parts of `local` if both have the same type.
        if id(copy) not in self._seen and not isinstance(copy, type | ModuleType | str | int | float):
            self._seen.add(id(copy))
            has_same_type = type(local).__qualname__ == type(copy).__qualname__
            local_parts = _list_parts(local) if has_same_type else {}
            for position, (value, replace) in _list_parts(copy).items():
                local_value, _ = local_parts.get(position, (MISSING, None))
                filled = self.fill(local_value, value)
                if filled is not value:
                    replace(filled)
        return copy

    def _fill_gap(self, local: Any, gap: Gap) -> Any:
        """Return the worker's object if it fits the gap, or else the gap's substitute, or else MISSING."""
        if gap.filling is MISSING:
            fits = type(local).__qualname__ == gap.kind and not self._is_replaced
            if fits and not (self._is_seeded and is_generator(local)):
                gap.filling = local
            elif gap.substitute is not None:
                gap.filling = pickle.loads(gap.substitute)
        return gap.filling


def _list_parts(value: Any) -> dict[object, tuple[Any, Callable[[Any], object]]]:
    """Return the objects directly inside a value by their positions, each with a function that replaces it.

    A position is `(0, key)` for an item and `(1, name)` for an attribute. For a function, it may also be the name of
    its defaults or the index of a closure cell.
    """
    parts: dict[object, tuple[Any, Callable[[Any], object]]] = {}
    if isinstance(value, dict | list):
        for key, item in [*value.items()] if isinstance(value, dict) else enumerate(value):
            parts[0, key] = item, partial(value.__setitem__, key)
    if type(value) is FunctionType:
        for name in ("__defaults__", "__kwdefaults__"):
            parts[name] = getattr(value, name), partial(setattr, value, name)
        for index, cell in enumerate(value.__closure__ or ()):
            parts[index] = cell_value(cell), partial(_set_cell, cell)
    if type(attributes := getattr(value, "__dict__", None)) is dict:
        parts |= {(1, name): (item, partial(attributes.__setitem__, name)) for name, item in attributes.items()}
    return parts


def _set_cell(cell: CellType, value: Any) -> None:
    cell.cell_contents = value


def update_in_place(local: Any, copy: Any, may_be_library: bool, is_data: bool) -> bool:
    """Give `local`, the worker's object, the contents of the program's `copy` if possible, and return whether it was.

    Containers, functions and NumPy arrays can be updated. Any other instance is updated only if all its state is in its
    `__dict__`, and if its class holds the user's data (`is_data`) or a library's own object is meant
    (`may_be_library`).
    """
    cls = type(local)
    if cls is not type(copy):
        return False

    if cls in (dict, set, OrderedDict, defaultdict):
        local.clear()
        local.update(copy)
        if cls is defaultdict:
            local.default_factory = copy.default_factory
    elif cls is list:
        local[:] = copy
    elif cls is FunctionType:
        return _update_function(local, copy)
    elif cls.__name__ == "ndarray" and (local.shape, local.dtype) == (copy.shape, copy.dtype):
        if not local.flags.writeable:
            return False
        local[...] = copy
    elif (is_data or may_be_library) and _has_only_attributes(cls) and hasattr(local, "__dict__"):
        object.__setattr__(local, "__dict__", copy.__dict__)  # Parts of the copy that refer to it now see `local` too.
    else:
        return False
    return True


def _has_only_attributes(cls: type) -> bool:
    """Return whether the `__dict__` of an instance has all its state, because no class has its own way to keep any."""
    bases = cls.__mro__[:-1]  # without `object`
    return all(base.__flags__ & _HEAP_TYPE and vars(base).keys().isdisjoint(_PICKLING) for base in bases)


def _update_function(local: FunctionType, copy: FunctionType) -> bool:
    """Give the function `local` the defaults, attributes and closure of `copy`, and return whether that was possible.

    Both must have the same code and globals. If both are `singledispatch` functions, the implementations of `copy` are
    registered with `local` instead.
    """
    if (table := dispatch_table(copy)) is not None:
        if dispatch_table(local) is None:
            return False
        for cls, implementation in table.items():
            vars(local)["register"](cls, implementation)
        return True

    if local.__globals__ is not copy.__globals__ or local.__code__ != copy.__code__:
        return False

    local.__defaults__ = copy.__defaults__
    local.__kwdefaults__ = copy.__kwdefaults__
    local.__dict__ = copy.__dict__
    for cell, copied_cell in zip(local.__closure__ or (), copy.__closure__ or (), strict=True):
        # A function that refers to itself must refer to `local` afterwards.
        cell.cell_contents = local if copied_cell.cell_contents is copy else copied_cell.cell_contents
    return True

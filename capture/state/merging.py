"""Gives a worker's own object the contents of the program's copy."""

from __future__ import annotations

import pickle
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from functools import partial
from types import CellType, FunctionType, ModuleType
from typing import Any, Final

from ..code.statements import MISSING
from ..objects.contents import cell_value, dispatch_table, is_generator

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
    holds for generators of random numbers. `whole` has the ids of the worker's objects to which the copy refers.
    """

    def __init__(self, whole: set[int], is_replaced: bool, is_seeded: bool) -> None:
        self._seen = whole
        self._is_replaced = is_replaced
        self._is_seeded = is_seeded

    def fill(self, own: Any, copy: Any) -> Any:
        if type(copy) is Gap:
            return self._filling(own, copy)
        if type(copy) is tuple:
            theirs = own if type(own) is tuple and len(own) == len(copy) else [MISSING] * len(copy)
            return tuple(map(self.fill, theirs, copy))
        if id(copy) not in self._seen and not isinstance(copy, type | ModuleType | str | int | float):
            self._seen.add(id(copy))
            parts = _parts(own) if type(own).__qualname__ == type(copy).__qualname__ else {}
            for place, (value, replace) in _parts(copy).items():
                if (filled := self.fill(parts.get(place, [MISSING])[0], value)) is not value:
                    replace(filled)
        return copy

    def _filling(self, own: Any, gap: Gap) -> Any:
        if gap.filling is MISSING:
            fits = type(own).__qualname__ == gap.kind and not self._is_replaced
            if fits and not (self._is_seeded and is_generator(own)):
                gap.filling = own
            elif gap.substitute is not None:
                gap.filling = pickle.loads(gap.substitute)
        return gap.filling


def _parts(value: Any) -> dict[object, tuple[Any, Callable[[Any], object]]]:
    """Return the objects directly inside a value by their places, each with a function that replaces it."""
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


def update_in_place(own: Any, copy: Any, may_be_library: bool, is_data: bool) -> bool:
    """Give `own` the contents of `copy` if that is possible, and return whether it was.

    An instance is updated only if its class `is_data`, or if a library's own object is meant (`may_be_library`).
    """
    cls = type(own)
    if cls is not type(copy):
        return False
    if cls in (dict, set, OrderedDict, defaultdict):
        own.clear()
        own.update(copy)
        if cls is defaultdict:
            own.default_factory = copy.default_factory
    elif cls is list:
        own[:] = copy
    elif cls is FunctionType:
        return _update_function(own, copy)
    elif cls.__name__ == "ndarray" and (own.shape, own.dtype) == (copy.shape, copy.dtype):
        if not own.flags.writeable:
            return False
        own[...] = copy
    elif (is_data or may_be_library) and _has_only_attributes(cls) and hasattr(own, "__dict__"):
        object.__setattr__(own, "__dict__", copy.__dict__)  # Parts of the copy that refer to it then see `own` too.
    else:
        return False
    return True


def _has_only_attributes(cls: type) -> bool:
    return all(each.__flags__ & (1 << 9) and vars(each).keys().isdisjoint(_PICKLING) for each in cls.__mro__[:-1])


def _update_function(own: FunctionType, copy: FunctionType) -> bool:
    if (table := dispatch_table(copy)) is not None:
        if dispatch_table(own) is not None:
            for cls, implementation in table.items():
                vars(own)["register"](cls, implementation)
        return dispatch_table(own) is not None
    if own.__globals__ is not copy.__globals__ or own.__code__ != copy.__code__:
        return False
    own.__defaults__ = copy.__defaults__
    own.__kwdefaults__ = copy.__kwdefaults__
    own.__dict__ = copy.__dict__
    for cell, other in zip(own.__closure__ or (), copy.__closure__ or (), strict=True):
        cell.cell_contents = own if other.cell_contents is copy else other.cell_contents
    return True

"""Searches the user's objects for paths and libraries, and notices when these objects change."""

import gc
import logging
import os
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from functools import lru_cache
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, ModuleType
from typing import Any, Final

from ...sources.modules import attributes_of, codes_in, resolve_global
from ..code.surroundings import imports_of
from .origins import is_user_namespace

OBJECTS_MAX: Final = 20_000  # A search stops after this many objects that refer to others.
NUMBERS: Final = frozenset({type(None), bool, int, float, complex})
_LEAVES: Final = NUMBERS | {str, bytes, CodeType, FrameType, BuiltinFunctionType}
_CONTAINERS: Final = (list, tuple, dict, set, frozenset, deque)
_PACKAGE: Final = __name__.partition(".")[0]


class Findings:
    """The strings and the names of the modules that some values refer to.

    With `follows_code`, the search includes the constants, imports and globals of the user's functions.
    """

    def __init__(self, values: Iterable[Any], follows_code: bool) -> None:
        """Search `values` and the objects that they refer to, breadth first, up to OBJECTS_MAX objects."""
        self.strings: set[str] = set()
        self.modules: set[str] = set()
        self.mapped: set[str] = set()  # the files that arrays can write to
        self.code: list[Any] = []  # the user's functions and classes that were not followed

        pending = deque(values)
        seen = dict[int, object]()  # This keeps the objects alive, so that their ids are not used again.
        while pending and len(seen) < OBJECTS_MAX:
            value = pending.popleft()
            if issubclass(cls := type(value), str):
                self.strings.add(str.__str__(value))  # This gives a plain string without running code of a subclass.
            elif cls not in NUMBERS and id(value) not in seen:
                seen[id(value)] = value
                pending += [child for child in self._visit(value, follows_code) if type(child) not in NUMBERS]

    def _visit(self, value: Any, follows_code: bool) -> Iterable[Any]:
        """Record what a value says about modules, code and files, and return the values to search next."""
        cls = type(value)
        if cls is dict:
            return [*value, *value.values()]
        if cls in _CONTAINERS:
            return [*value]

        if issubclass(cls, ModuleType):
            self.modules.add(str(attributes_of(value).get("__name__")))
            return ()

        if cls is FunctionType or cls is BuiltinFunctionType or issubclass(cls, type):
            return self._visit_code(value, follows_code)

        # Penstock's objects and loggers are not searched. Only the function of a task is the user's.
        if _is_opaque(cls):
            return [value.function] if cls.__name__ == "Task" else ()
        if cls.__module__.startswith("pathlib"):
            return [os.fspath(value)] if issubclass(cls, os.PathLike) else ()
        if cls.__module__ == "numpy" and cls.__name__ in ("ndarray", "memmap"):
            return self._visit_array(value)
        return [cls, *_referents(value)]

    def _visit_code(self, value: Any, follows_code: bool) -> Iterable[Any]:
        """Record the module of a function or class, and return the values to search next.

        Only the user's code is followed. Of any other function, the closure, defaults and attributes are searched.
        """
        self.modules.add(str(value.__module__))
        is_function = type(value) is FunctionType
        if _is_users_code(value):
            if not follows_code:
                self.code.append(value)
            elif is_function:
                return self._visit_function(value)
            else:
                return [*value.__bases__, *vars(value).values()]
        return _attached_values(value) if is_function else ()

    def _visit_array(self, array: Any) -> list[Any]:
        """Record the file that a NumPy array can write to, and return the array's class, file name and strings."""
        # A view can write to the file of any `numpy.memmap` in its chain of base arrays.
        base = array
        while array.flags.writeable and type(base).__module__ == "numpy":
            if getattr(base, "mode", "") in ("r+", "w+") and base.filename:
                self.mapped.add(os.fspath(base.filename))
            base = base.base

        has_strings = array.dtype.kind in "OU" and array.size <= OBJECTS_MAX  # "O" is for objects, "U" for strings.
        return [type(array), getattr(array, "filename", None), array.tolist() if has_strings else None]

    def _visit_function(self, function: FunctionType) -> Iterator[Any]:
        """Record the modules that a function imports, and yield the values that it may use.

        These are its closure, defaults, attributes and constants, and the globals that its code names.
        """
        codes = [*codes_in(function.__code__)]
        imported = imports_of(function.__code__)
        names = {name for code in codes for name in code.co_names if not name.startswith("__")}
        self.modules |= imported

        yield from _attached_values(function)
        yield from (constant for code in codes for constant in code.co_consts if type(constant) is not CodeType)

        # Look up each name in the function's globals, and in the user's modules that it imports.
        imported_namespaces = map(attributes_of, map(sys.modules.get, imported))
        namespaces = [function.__globals__, *filter(is_user_namespace, imported_namespaces)]
        for namespace in namespaces:  # The loop appends the user's modules whose attributes the code may read.
            for value in [resolve_global(namespace, name) for name in names if name in namespace]:
                yield value
                attributes = attributes_of(value)  # They are empty unless the value is a module.
                if is_user_namespace(attributes) and not any(attributes is listed for listed in namespaces):
                    namespaces.append(attributes)


def hash_user_state() -> int:
    """Return a hash that changes when an object is stored anywhere in the globals of the user's modules."""
    namespaces = [*_user_namespaces(len(sys.modules)), attributes_of(sys.modules.get("__main__"))]
    pending = deque(
        value for namespace in namespaces if is_user_namespace(namespace) for value in _values_in(namespace)
    )
    # The hash covers the ids of the globals, and of the children of each object that they lead to.
    parts = [hash((*map(id, pending),))]
    seen = {*map(id, namespaces)}

    while pending and len(seen) < OBJECTS_MAX:
        value = pending.popleft()
        cls = type(value)
        if cls in _LEAVES or id(value) in seen or issubclass(cls, ModuleType) or _is_opaque(cls):
            continue
        seen.add(id(value))

        if cls in _CONTAINERS and len(value) > OBJECTS_MAX:
            parts.append(len(value))  # For a huge container, only a change of its length is noticed.
            continue
        if issubclass(cls, type) and not _is_users_code(value):  # The classes of libraries are skipped.
            continue

        if issubclass(cls, type):
            children = _class_members(value)
        elif cls is FunctionType:
            children = _attached_values(value)
        elif cls in _CONTAINERS:
            children = gc.get_referents(value)
        else:
            children = _referents(value)

        parts.append(hash((*map(id, children),)))
        if not _LEAVES.issuperset(map(type, children)):  # Numbers and strings lead to nothing further.
            pending += children
    return hash((*parts,))


@lru_cache(maxsize=1)
def _user_namespaces(module_count: int) -> list[dict[str, Any]]:
    return [namespace for namespace in map(attributes_of, sys.modules.copy().values()) if is_user_namespace(namespace)]


def _class_members(cls: type) -> list[Any]:
    """Return the bases and attributes of a class, without those that Python adds on first use."""
    attributes = (
        value for name, value in vars(cls).copy().items() if not name.startswith(("__slotnames__", "__annotations"))
    )
    return [type(cls), *cls.__bases__, *attributes]


def _values_in(namespace: dict[str, Any]) -> list[Any]:
    return [value for name, value in namespace.copy().items() if not name.startswith("__")]


def _referents(value: Any) -> list[Any]:
    """Return the objects that a value refers to, except the globals of modules, to which compiled functions refer."""
    return [
        referent for referent in gc.get_referents(value) if type(referent) is not dict or "__spec__" not in referent
    ]


def _attached_values(function: FunctionType) -> list[Any]:
    """Return the values in a function's closure, defaults and attributes."""
    cells = gc.get_referents(*function.__closure__ or ())
    return [*cells, function.__defaults__, function.__kwdefaults__, *vars(function).values()]


def _is_users_code(value: Any) -> bool:
    if type(value) is FunctionType:
        return is_user_namespace(value.__globals__)
    return isinstance(value, type) and is_user_namespace(attributes_of(sys.modules.get(str(value.__module__))))


def _is_opaque(cls: type) -> bool:
    """Return whether the objects of a class hold no data of the user, but lead to much of the process."""
    is_ours = str(cls.__module__).partition(".")[0] == _PACKAGE
    return is_ours or issubclass(cls, logging.Logger | logging.Handler | os._Environ) or cls is FrameType

"""Sends the members of enums and named tuples with the name of their class, and finds that class again.

A reader looks only among the classes that its process has loaded, and runs no code of these classes. So data can
neither import a module nor call a constructor. A reader that lacks the class gets the plain value.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from enum import Enum, Flag
from functools import partial
from typing import Any, Final

from ..common.errors import InvalidArgument
from .pythons import SCRIPT_NAMES

ENUM: Final = "enum"
NAMED_TUPLE: Final = "namedtuple"
_MAIN: Final = "__main__"

# The name of a class is [module, qualified name]. A class of a script has a third item, which is the name under which
# other processes import that script.
type ClassName = list[str]

unknown_classes: Final = ContextVar[list[list[Any]] | None]("unknown_classes", default=None)


@contextmanager
def keep_unknown_classes() -> Iterator[list[list[Any]]]:
    """Make `unpack` leave a value whose class is not loaded as an `ExtType`, which `pack` passes on unchanged.

    Yield a list that gets the parts of each such value.
    """
    found: list[list[Any]] = []
    with unknown_classes.set(found):
        yield found


def is_named_tuple(cls: Any) -> bool:
    is_tuple = isinstance(cls, type) and issubclass(cls, tuple)
    return is_tuple and type(getattr(cls, "_fields", None)) is tuple and hasattr(cls, "_make")


def name_class(cls: type) -> ClassName:
    if cls.__module__ in SCRIPT_NAMES:
        return [_MAIN, cls.__qualname__, _name_script()]
    return [str(cls.__module__), cls.__qualname__]


def split_named_tuple(value: Any) -> list[Any] | None:
    """Return the parts of a named tuple, or None if it must be sent as a tuple. Raises InvalidArgument.

    The reader sets only the fields. Any other attribute would fall back to the value in the class.
    """
    cls = type(value)
    # An attribute for which the class has a descriptor is the value of a `cached_property`.
    attributes = [name for name in getattr(value, "__dict__", ()) if not hasattr(getattr(cls, name, None), "__get__")]
    if public_names := [name for name in attributes if not name.startswith("_")]:
        raise InvalidArgument(
            f"{cls.__name__}.{public_names[0]} is not a field of the named tuple, so it would not arrive",
            "make it a field, or send tuple(x)",
        )
    if attributes or len(value) != len(cls._fields):
        return None
    return [NAMED_TUPLE, name_class(cls), [*cls._fields], [*value]]


class ClassFinder:
    """Rebuilds the enum members and named tuples of one value. It searches for each class only once."""

    def __init__(self) -> None:
        self._classes: dict[tuple[Any, ...], Any] = {}

    def rebuild_member(self, class_name: ClassName, member_name: str | None, equals_plain: bool, plain: Any) -> Any:
        """Return the member of an enum, or None if this process has no such member."""
        key = (ENUM, *class_name)
        if key not in self._classes:
            self._classes[key] = _find_class(class_name, Enum, lambda cls: True)

        cls = self._classes[key]
        return None if cls is None else _find_member(cls, member_name, plain)

    def rebuild_named_tuple(self, class_name: ClassName, fields: list[str], items: list[Any]) -> Any:
        """Return a named tuple, or None if this process has no class with that name and these fields."""
        if type(items) is not list or len(items) != len(fields):
            raise TypeError("a named tuple must have one item for each field")

        key = (tuple(fields), *class_name)
        if key not in self._classes:
            self._classes[key] = _find_class(class_name, tuple, partial(_has_fields, tuple(fields)))
        cls = self._classes[key]
        return None if cls is None else tuple.__new__(cls, items)


def _has_fields(fields: tuple[str, ...], cls: Any) -> bool:
    return is_named_tuple(cls) and cls._fields == fields


def _find_member(cls: Any, name: str | None, value: Any) -> Any:
    """Return an enum's member by its name, or else by its value, or None. Calling `cls` would run its `_missing_`."""
    if name in cls._member_map_:
        return cls._member_map_[name]

    with suppress(KeyError, TypeError):  # The value is unknown or cannot be hashed.
        return cls._value2member_map_[value]
    if issubclass(cls, Flag):
        with suppress(ValueError):  # The value has bits that the class lacks.
            return vars(Flag)["_missing_"].__func__(cls, value)  # This combines the flags.
    return None


def _find_class(class_name: ClassName, base: type, fits: Callable[[type], bool]) -> type | None:
    """Return the loaded subclass of `base` that has this name and `fits`, or None."""
    module, path, *script = class_name
    # A script has two names: it is `__main__` where it runs, and an ordinary module in the pool that imports it.
    if module != _MAIN:
        modules = [module, _MAIN] if module == _name_script() else [module]
    else:
        modules = [_MAIN, *script] if script == [_name_script()] else [*script, _MAIN]

    for name in modules:
        for cls in iterate_namesakes(name, path, base):
            if fits(cls):
                return cls
    return None


def iterate_namesakes(module: str, path: str, base: type) -> Iterator[type]:
    """Yield the subclasses of `base` with this name: first the one in the module, and then all, the newest first.

    A class is not in its module if it is local to a function, or if it has arrived in a pickle.
    """
    owner: Any = sys.modules.get(module)
    for name in path.split("."):
        # Reading the namespace itself bypasses a module's `__getattr__`, and does not load a lazy module.
        try:
            owner = object.__getattribute__(owner, "__dict__").get(name)
        except AttributeError:
            owner = None
    if issubclass(type(owner), type) and issubclass(owner, base):
        yield owner

    classes = [base]
    while classes:
        cls = classes.pop()
        classes += type.__subclasses__(cls)
        if cls.__qualname__ == path and cls.__module__ == module:
            yield cls


def _name_script() -> str:
    """Return the name under which this process's script can be imported, or "" if it has no file."""
    namespace = getattr(sys.modules.get(_MAIN), "__dict__", {})
    if spec := namespace.get("__spec__"):
        return str(spec.name)
    return os.path.basename(namespace.get("__file__") or "").removesuffix(".py")

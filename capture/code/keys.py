"""Looks up values by their keys.

A *key* is the path from a module to a value, such as `("config", "RUN", "['solver']")`.
"""

import ast
import sys
from functools import cache
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final

from ...sources.modules import attributes_of, resolve_global
from .constants import ATOMS

Key = tuple[str, ...]  # the name of a module, followed by the attributes or items, such as "[0]", that lead to a value
MISSING: Final[Any] = object()
# Objects of these types are pickled by name, or their identity does not matter.
WITHOUT_HOME: Final = (*ATOMS, tuple, frozenset, range, type, ModuleType, FunctionType, BuiltinFunctionType)
CALLED: Final = "()"  # In a key, this step stands for the result of a cached function without arguments.
CACHE: Final = type(cache(len))


def has_identity(value: object) -> bool:
    """Return whether a copy of the value could behave differently from the value itself."""
    return not issubclass(type(value), WITHOUT_HOME)


def value_at(key: Key, fills_caches: bool = False) -> Any:
    """Return the value with this key, or MISSING. An attribute that a class inherits counts as missing.

    The step CALLED calls a cached function, but only if it has a cached result already or `fills_caches` is true.
    """
    value: Any = sys.modules.get(key[0], MISSING)
    for name in key[1:]:
        if issubclass(type(value), type | ModuleType):
            value = resolve_global(attributes_of(value) or vars(value), name, MISSING)
        elif value is not MISSING:
            try:
                if name == CALLED:
                    is_cached = type(value) is CACHE and (fills_caches or value.cache_info().currsize)
                    value = value() if is_cached else MISSING
                elif name[0] == "[":  # The step is an item, written as a list with its index.
                    value = value[ast.literal_eval(name)[0]]
                else:
                    value = getattr(value, name)
            except Exception:  # A property can raise anything.
                return MISSING
    return value

"""Recognizes functions whose pickle cannot have changed, so that an executor does not pickle them for every call."""

import re
import sys
from collections.abc import Iterable
from functools import lru_cache
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from ...sources.modules import codes_in

LOOK_UPS: Final = frozenset({"eval", "exec", "query", "globals"})  # these functions look up variables named in a string
ATOMS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})
# These generators are shared by all code of a process, so a copy would not see a call of `seed`.
GLOBAL_GENERATORS: Final = (("random", "_inst"), ("numpy.random.mtrand", "_rand"), ("torch", "default_generator"))
_MISSING: Final = object()


def global_generator(value: object) -> str | None:
    """Return "module:name" if this is the global generator of random numbers of a library, and otherwise None."""
    if type(value).__name__ in ("Random", "RandomState", "Generator"):
        for module, name in GLOBAL_GENERATORS:
            if getattr(sys.modules.get(module), name, None) is value:
                return f"{module}:{name}"
    return None


def constants_of(function: object) -> list[object] | None:
    """Return the objects that determine the pickle of `function`: its code, its defaults and the globals that it uses.

    Return None if one of these objects is mutable. An imported function is pickled by name, so its code does not count.
    An earlier pickle can be reused as long as the objects are the same and no module has been imported.
    """
    if not isinstance(function, FunctionType | BuiltinFunctionType):
        return None
    main = vars(sys.modules["__main__"])
    # The first constant is whatever the script has under the function's name, so that rebinding the name is noticed.
    constants: list[object] = [main.get(function.__qualname__)]
    return constants if _collect_constants(function, main, constants, set()) else None


def _collect_constants(value: Any, main: dict[str, Any], constants: list[object], visited: set[object]) -> bool:
    """Add `value` and all that its pickle depends on to `constants`. Return whether all of that is immutable.

    `main` has the globals of the script, and `visited` has the functions that were already followed.
    """
    constants.append(value)
    cls = type(value)
    if cls in ATOMS or value is _MISSING:
        return True
    if cls is tuple:
        return all(_collect_constants(item, main, constants, visited) for item in value)

    # Only the script's own functions are followed. Any other value must be pickled by name.
    if cls is not FunctionType or value.__globals__ is not main:
        return _is_imported(value)
    if value in visited:
        return True

    visited.add(value)
    names = _names_in(value.__code__)
    # Give up if the function looks up names dynamically, or has a closure, keyword defaults or attributes.
    if names is None or value.__closure__ or value.__kwdefaults__ or vars(value):
        return False

    # These are part of the pickle, as is whether the script still has the function under its name.
    constants += value.__code__, value.__name__, value.__doc__, main.get(value.__qualname__)
    dependencies = (value.__defaults__, *[main.get(name, _MISSING) for name in names])
    return all(_collect_constants(item, main, constants, visited) for item in dependencies)


def _is_imported(value: Any) -> bool:
    """Return whether this value is pickled by reference, meaning by its importable name."""
    if sys.modules["cloudpickle"].list_registry_pickle_by_value():
        return False
    if type(value) is ModuleType:
        return sys.modules.get(value.__name__) is value
    if not isinstance(value, type | FunctionType | BuiltinFunctionType) or value.__module__ == "__main__":
        return False
    return getattr(sys.modules.get(value.__module__), value.__qualname__, None) is value


@lru_cache(maxsize=1_000)
def _names_in(code: CodeType) -> tuple[str, ...] | None:
    """Return the names that this code may use as globals, or None if it may look up names dynamically (`eval`)."""
    names = {name for inner in codes_in(code) for name in inner.co_names}
    reads_own_module = {"modules", "__name__"} <= names  # as in `sys.modules[__name__]`
    if names & LOOK_UPS or reads_own_module:
        return None
    return tuple(names)


@lru_cache(maxsize=1_000)
def names_in_strings(code: CodeType) -> frozenset[str]:
    """Return the words in a function's string constants, if the function may look up variables by name."""
    codes = [*codes_in(code)]
    if not any(LOOK_UPS.intersection(inner.co_names) for inner in codes):
        return frozenset()
    strings = (constant for inner in codes for constant in inner.co_consts if isinstance(constant, str))
    return frozenset(word for string in strings for word in re.findall(r"\w+", string))


def find_query_variables(values: Iterable[object]) -> set[str]:
    """Return the variables that the strings among `values` refer to in the manner of pandas, as in "x > @LIMIT"."""
    return {name for value in values if type(value) is str for name in re.findall(r"@\s*(\w+)", value)}

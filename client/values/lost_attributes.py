"""Warns about the attributes of a dataclass that are not fields, and therefore do not arrive as they were sent.

The receiver calls the class with the fields, so `__post_init__` sets such attributes again. That is harmless if it
gives them the same values. It is also taken to be harmless if it gives them new values each time, such as the time.
"""

import dataclasses
import sys
from functools import lru_cache
from itertools import islice
from typing import Any, Final

from ...common.warnings import warn_once

ITEMS_MAX: Final = 20  # Only the first items of a container are compared, because that happens for each job.
_SCALARS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})


def warn_of_lost_attributes(sent: Any, arrived: Any) -> None:
    """Warn about each attribute of the dataclass `sent` that is not a field and differs in `arrived`.

    `arrived` is the object that the receiver would build. Private attributes count as caches, and are ignored. An
    attribute that differs is examined only once per class.
    """
    cls: Any = type(sent)
    checked_names = _get_checked_names(cls)
    for name, value in [*getattr(sent, "__dict__", {}).items()]:
        if name in checked_names or name.startswith("_") or not _differs(value, vars(arrived).get(name)):
            continue
        checked_names.add(name)
        # Do not warn about an attribute that is computed on demand, or that differs in every instance, like a
        # timestamp.
        is_cached = hasattr(getattr(cls, name, None), "__get__")  # It belongs to a `cached_property`, for example.
        if not is_cached and (name not in vars(arrived) or not _is_new_each_time(sent, arrived, name)):
            warn_once(f"{cls.__name__}.{name} is not a field, so it arrives changed or not at all: make it a field")


@lru_cache(maxsize=1_000)
def _get_checked_names(cls: type) -> set[str]:
    """Return the attribute names that need no further check. The caller adds to them."""
    return {field.name for field in dataclasses.fields(cls)}


def _differs(first: Any, second: Any, depth: int = 3) -> bool:
    """Return whether two values clearly differ.

    Only None, scalars, NumPy arrays and built-in containers (down to `depth` levels) are compared. Other objects may
    not be comparable, so they count as equal.
    """
    cls = type(first)
    if first is None or second is None:
        return first is not second
    if cls is type(second) and cls is getattr(sys.modules.get("numpy"), "ndarray", None):
        # The bytes of an array of objects are only pointers, so they are not compared.
        return first.shape != second.shape or not (first.dtype.hasobject or first.tobytes() == second.tobytes())

    if cls is type(second) and isinstance(first, list | tuple | dict | set | frozenset):
        # For sets, and at the depth limit, compare only the lengths.
        if len(first) != len(second) or not depth or isinstance(first, set | frozenset):
            return len(first) != len(second)
        # Compare the first items pairwise. The items of a dictionary are its (key, value) pairs.
        pairs = zip(
            *(container.items() if isinstance(container, dict) else container for container in (first, second)),
            strict=True,
        )
        return any(_differs(first_item, second_item, depth - 1) for first_item, second_item in islice(pairs, ITEMS_MAX))

    return {cls, type(second)} <= _SCALARS and first != second and first == first  # The last test excludes NaN.


def _is_new_each_time(sent: Any, arrived: Any, name: str) -> bool:
    rebuilt = type(sent)(**{field.name: getattr(sent, field.name) for field in dataclasses.fields(sent) if field.init})
    return _differs(vars(arrived)[name], vars(rebuilt).get(name))

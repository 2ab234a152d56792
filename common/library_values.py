"""Recognizes the values of libraries such as NumPy without importing them, and converts their scalars.

A process that has an object of a library has already imported its class. But another thread may be in the middle of
that import, so a module in `sys.modules` can still lack any name.
"""

import sys
from enum import Enum
from typing import Any, Final

_BUILT_INS: Final = frozenset({type(None), bool, int, float, str, bytes})


class _NotLoaded:
    """Stands for a class that is not loaded. No value is an instance of it."""


def get_loaded_class(module: str, name: str) -> Any:
    """Return a class of a library for a test such as `isinstance`, which fails if the class is not loaded."""
    return getattr(sys.modules.get(module), name, _NotLoaded)


def is_numpy_scalar(value: Any, kinds: str) -> bool:
    """Return whether a value is a NumPy scalar whose `dtype.kind` is one of these letters."""
    return isinstance(value, get_loaded_class("numpy", "generic")) and value.dtype.kind in kinds


def to_built_in(value: Any) -> Any:
    """Return the built-in value for a NumPy scalar, a path, a `Timestamp`, or a member of a `StrEnum` or `IntEnum`.

    Return any other value as it is. A task receives such values as they were sent, and may pass them on as options.
    """
    if type(value) in _BUILT_INS:
        return value
    if isinstance(value, get_loaded_class("numpy", "generic")):
        return _convert_numpy_scalar(value)
    if isinstance(value, get_loaded_class("pathlib", "PurePath")):
        return str(value)
    if isinstance(value, get_loaded_class("pandas", "Timestamp")):
        # Without a zone, its `timestamp` assumes UTC, and not local time.
        return value.to_pydatetime(warn=False)
    return value.value if isinstance(value, Enum) and value == value.value else value


def _convert_numpy_scalar(value: Any) -> Any:
    if value.dtype.kind not in "mM":
        return value.item() if value.dtype.kind in "biufSU" else value

    # `item` returns None for NaT. For nanoseconds or months, it returns an integer, which would be taken for seconds.
    item = (value.astype(f"{value.dtype.kind}8[us]") if value.dtype.name.endswith("[ns]") else value).item()
    return value if item is None or type(item) is int else item

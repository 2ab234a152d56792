"""Gives the value of an option the built-in class that it stands for.

A task receives NumPy scalars, paths and the times of pandas as they were sent, and may pass them on to Penstock.
"""

import sys
from enum import Enum
from typing import Any, Final

_BUILT_INS: Final = frozenset({type(None), bool, int, float, str, bytes})


def to_built_in(value: Any) -> Any:
    """Return the built-in value for a NumPy scalar, a path, a `Timestamp`, or a member of a `StrEnum` or `IntEnum`.

    Return any other value as it is. No library is imported.
    """
    if type(value) in _BUILT_INS:
        return value
    if _is_instance(value, "numpy", "generic"):
        return _convert_numpy_scalar(value)
    if _is_instance(value, "pathlib", "PurePath"):
        return str(value)
    if _is_instance(value, "pandas", "Timestamp"):  # Without a zone, its `timestamp` assumes UTC, and not local time.
        return value.to_pydatetime(warn=False)
    return value.value if isinstance(value, Enum) and value == value.value else value


def _is_instance(value: Any, module: str, name: str) -> bool:
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def _convert_numpy_scalar(value: Any) -> Any:
    if value.dtype.kind not in "mM":
        return value.item() if value.dtype.kind in "biufSU" else value

    # `item` returns None for NaT. For nanoseconds or months, it returns an integer, which would be taken for seconds.
    item = (value.astype(f"{value.dtype.kind}8[us]") if value.dtype.name.endswith("[ns]") else value).item()
    return value if item is None or type(item) is int else item

"""Replaces the classes that a value carries on the wire with the plain types that output formats know.

The output therefore does not depend on whether a task has returned 0.5 or `numpy.float32(0.5)`, nor on whether the
program that prints it has loaded the class of an enum.
"""

import sys
from collections import deque
from datetime import datetime, timezone
from enum import Enum
from typing import Any, Final

_PLAIN: Final = frozenset({type(None), bool, int, float, str, bytes})
_AS_STRINGS: Final = frozenset({"decimal", "uuid", "pathlib"})


def to_plain_form(value: Any) -> Any:
    """Return a value as a plain type, without converting its items. Penstock's own named tuples stay as they are."""
    kind = type(value)
    if kind in _PLAIN or kind is list or kind is dict:
        return value
    if isinstance(value, Enum):
        member_value = to_plain_form(value.value)
        return value.name if type(member_value) is object else member_value

    package = str(kind.__module__).partition(".")[0]
    if isinstance(value, tuple):
        return value if package == "penstock" else tuple(value)
    if kind is deque:
        return [*value]
    if kind is bytearray:
        return bytes(value)
    if package in _AS_STRINGS:
        return str(value)

    if package in ("numpy", "ml_dtypes") and isinstance(value, sys.modules["numpy"].generic):
        # `item` would turn a date in nanoseconds into an integer, so dates and records are converted like arrays.
        return value if value.dtype.kind in "MV" and package == "numpy" else value.item()
    if package == "pandas" and kind.__name__ == "Timestamp" and not value.nanosecond:
        return value.to_pydatetime()
    if package == "pandas" and kind.__name__ == "Timedelta" and not value.nanoseconds:
        return value.to_pytimedelta()
    return value


def to_plain_forms(value: Any) -> Any:
    """Return a value in which all items are plain types too, and each time has a fixed offset.

    The keys of a dictionary stay as they are, because the plain forms of two keys may be equal.
    """
    value = to_plain_form(value)
    kind = type(value)
    if isinstance(value, dict):
        return {key: to_plain_forms(item) for key, item in value.items()}
    if kind in (list, tuple, set, frozenset) and not _PLAIN.issuperset(map(type, value)):
        items = [*map(to_plain_forms, value)]
        return tuple(items) if kind is tuple else items
    if kind is datetime and (offset := value.utcoffset()) is not None:
        return value.replace(tzinfo=timezone(offset))
    return value

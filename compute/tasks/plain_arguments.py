"""Detects arguments that are plain values although their annotation names a class, such as "1.5" for a `Decimal`.

Without `typed=True`, they are not converted, because a task may rely on getting the plain value. The test creates no
objects, so it runs none of the user's constructors or validators.
"""

from __future__ import annotations

import os
import typing
from datetime import datetime, timedelta
from enum import Enum
from itertools import cycle, islice
from typing import Any, Final

from ...client.values.plain_values import is_converted
from ...client.values.rebuilding import (
    _UNIONS,
    _hints_of_class,
    _is_named_tuple,
    _is_time,
    _is_time_of_pandas,
    _unwrapped,
    needs_rebuilding,
)
from ...client.values.type_checks import check_of

ITEMS_MAX: Final = 20  # Only the first items of a collection are tested, so that long lists stay cheap.


def names_a_class(hint: Any) -> bool:
    """Return whether an annotation mentions a class that JSON cannot express."""
    return needs_rebuilding(hint) or _is_time(_unwrapped(hint)) or any(map(names_a_class, typing.get_args(hint)))


def is_left_plain(value: Any, hint: Any) -> bool:
    """Return whether a part of an argument that is not rebuilt arrives without its annotated class."""
    if value is None or (type(value) is hint and _is_time(hint)):
        return False
    hint = _unwrapped(hint)
    cls, inner = typing.get_origin(hint) or hint, [each for each in typing.get_args(hint) if each is not ...]
    if cls in _UNIONS:
        return all(is_left_plain(value, each) for each in inner if (check := check_of(each)) is None or check(value))
    if cls is typing.Literal:
        return all(isinstance(each, Enum) for each in inner)
    if _is_time_of_pandas(cls):
        return isinstance(value, datetime | timedelta)
    if _is_time(cls) or cls is os.PathLike or (isinstance(cls, type) and is_converted(cls)):
        return isinstance(value, str | int | float | dict | list)
    if typing.is_typeddict(cls) and isinstance(value, dict):
        return any(is_left_plain(value.get(name), each) for name, each in _hints_of_class(cls).items())
    if _is_named_tuple(cls):
        inner = [*map(_hints_of_class(cls).get, cls._fields)]
    if isinstance(value, dict):
        value = [part for item in islice(value.items(), ITEMS_MAX) for part in item]
    items = islice(value, ITEMS_MAX) if isinstance(value, list | tuple | set | frozenset) else ()
    return any(map(is_left_plain, items, cycle(inner)))

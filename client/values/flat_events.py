"""A fast path for the most common events: dataclasses that merely store scalars, decimals, UUIDs and dates.

The types of such fields prove that the event arrives unchanged. Everything else takes the general path, which gives
the same results.
"""

import json
import math
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from json.encoder import encode_basestring
from types import NoneType
from typing import Any, Final
from uuid import UUID

from .converter import Converter, find_converter
from .plain_values import cache_by_class


def _write_float(number: float) -> str:
    if not math.isfinite(number):
        raise KeyError(number)
    return repr(number)


_QUOTED: Final = (Decimal, UUID, date)
_WRITERS: Final[dict[type, Callable[[Any], str]]] = {
    NoneType: lambda _: "null",
    bool: lambda flag: "true" if flag else "false",
    int: repr,
    float: _write_float,
    str: encode_basestring,
    **dict.fromkeys(_QUOTED, lambda value: f'"{value!s}"'),
}
_parse_start: Final = json.JSONDecoder().raw_decode


class FlatClass:
    """Writes and reads the events of one dataclass. Both methods return None if the general path is needed."""

    def __init__(self, converter: Converter) -> None:
        self._cls = converter.cls
        self._kept_types = [(name, field.kept_types) for name, field in converter.fields.items()]
        self._writers = [
            (name, f"{encode_basestring(name)}:", {cls: _WRITERS[cls] for cls in _list_types(field)})
            for name, field in converter.fields.items()
        ]
        self._has_dict = self._cls.__dictoffset__ != 0
        # With a `Decimal` that is not None, for example, reading would only parse the JSON twice.
        self.is_readable = all(_list_types(field) == field.kept_types for field in converter.fields.values())

    def write(self, event: Any) -> bytes | None:
        if self._has_dict and len(event.__dict__) != len(self._writers):  # It may have attributes besides its fields.
            return None
        members = []
        try:
            for name, key, writers in self._writers:
                item = getattr(event, name)
                members.append(key + writers[type(item)](item))
            return f"{{{','.join(members)}}}".encode()
        except KeyError, AttributeError, ValueError:
            return None

    def read(self, body: bytes) -> Any:
        try:
            text = body.decode()
            plain, end = _parse_start(text)
        except ValueError:
            return None
        if end != len(text) or type(plain) is not dict or len(plain) != len(self._kept_types):
            return None
        for name, kept_types in self._kept_types:
            if type(plain.get(name, ...)) not in kept_types:
                return None
        return self._cls(**plain)


@cache_by_class
def find_flat_class(cls: type) -> FlatClass | None:
    """Return the fast path for a class, or None if it has none."""
    converter = find_converter(cls)
    is_flat = converter.is_simple_dataclass and all(map(_list_types, converter.fields.values()))
    return FlatClass(converter) if is_flat else None


def _list_types(field: Converter) -> frozenset[type]:
    """Return the types of the values that a field would read back as they were written."""
    only = field.members[0] if field.is_union and len(field.members) == 1 else field
    return field.kept_types | ({only.cls} if only.cls in _QUOTED else frozenset())

"""Converts any value to JSON-compatible types, for files and command-line output."""

from __future__ import annotations

import base64
import dataclasses
import math
from collections.abc import Mapping
from typing import Any

_AS_THEY_ARE = frozenset({str, int, bool, type(None)})


def jsonable(value: Any) -> Any:
    """Convert `value` to JSON types.

    Arrays become lists, and bytes become text or base64. JSON has no infinity or NaN, so these become the strings
    "inf", "-inf" and "nan".
    """
    if type(value) in _AS_THEY_ARE:
        return value
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = {item.name: getattr(value, item.name) for item in dataclasses.fields(value)}
    elif isinstance(value, tuple) and hasattr(value, "_asdict"):
        value = value._asdict()
    if isinstance(value, Mapping):
        return {str(key): jsonable(item) for key, item in value.items()}
    if isinstance(value, (bytes, bytearray, memoryview)):
        return text_of(bytes(value))
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value)
    if isinstance(value, (list, tuple, set, frozenset)):
        kinds = set(map(type, value))
        if kinds <= _AS_THEY_ARE or (kinds == {float} and math.isfinite(sum(value))):
            return list(value)
        return [jsonable(item) for item in value]
    if hasattr(value, "tolist"):  # A numpy array or scalar.
        return jsonable(value.tolist())
    return value if isinstance(value, (str, int, bool, type(None))) else str(value)


def text_of(body: bytes) -> str:
    """Return `body` decoded as UTF-8, or encoded as base64 if it is not valid UTF-8."""
    try:
        return body.decode()
    except UnicodeDecodeError:
        return base64.b64encode(body).decode()

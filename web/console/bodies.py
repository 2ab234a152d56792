"""Bodies of messages, arguments and results as text: short, whatever is in them."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from ...peers import values
from ...peers.errors import ProtocolError, visible
from .templates import cut

ITEMS_MAX: Final = 200  # of one list or map
DEEP_MAX: Final = 12
STRING_MAX: Final = 2_000
BYTES_MAX: Final = 256 << 10  # of a value: larger ones are not unpacked, since other pages would wait for it
LINE_MAX: Final = 200  # in lists of messages


def body_text(body: bytes, size: int = LINE_MAX) -> str:
    """A body as text: as it is, or as JSON if it is a packed value."""
    if len(body) > BYTES_MAX:
        return f"{visible(body[:size].decode(errors='replace'))} … ({len(body):,} bytes)"
    try:
        text = body.decode()
        if text.isprintable():  # packed values are not, but for some very short ones
            return cut(text, size)
    except UnicodeDecodeError:
        text = f"{len(body):,} bytes"
    try:
        return cut(value_text(values.unpack(body), indent=None), size)
    except ProtocolError:
        return cut(text, size)


def value_text(value: Any, indent: int | None = 2) -> str:
    """A value as JSON, with long parts cut out. Arrays are described, with their first values."""
    return json.dumps(_plain(value, 0), ensure_ascii=False, indent=indent)


def json_text(value: Any) -> str | None:
    """A value as JSON, for people to change it. None: JSON cannot say exactly the same."""
    try:
        text = json.dumps(value, ensure_ascii=False, indent=2, allow_nan=False)
        return text if bool(json.loads(text) == value) and visible(text) == text else None
    except (TypeError, ValueError, RecursionError):
        return None


def _plain(value: Any, depth: int) -> Any:
    if isinstance(value, str):
        return cut(value, STRING_MAX)
    if isinstance(value, (int, float, bool, type(None))):
        return value
    if isinstance(value, (bytes, bytearray, memoryview)):
        return f"{len(value):,} bytes"
    if depth == DEEP_MAX:
        return "…"
    if isinstance(value, Mapping):
        return dict(_pairs(value, depth))
    if isinstance(value, (list, tuple, set, frozenset)):
        items = [_plain(item, depth + 1) for item, _ in zip(value, range(ITEMS_MAX), strict=False)]
        return items + ([f"… {len(value) - ITEMS_MAX:,} more"] if len(value) > ITEMS_MAX else [])
    if hasattr(value, "dtype") and hasattr(value, "tobytes"):  # numpy
        first = ", ".join(f"{item}" for item in value.ravel()[:5].tolist())
        return f"{value.dtype} array {tuple(value.shape)}: {first}{', …' if value.size > 5 else ''}"
    return cut(str(value), STRING_MAX)


def _pairs(value: Mapping[Any, Any], depth: int) -> Iterator[tuple[str, Any]]:
    for number, (key, item) in enumerate(value.items()):
        if number == ITEMS_MAX:
            yield "…", f"{len(value) - ITEMS_MAX:,} more"
            return
        yield cut(str(key), STRING_MAX), _plain(item, depth + 1)

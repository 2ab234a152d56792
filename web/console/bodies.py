"""Formats message bodies, job arguments and results as short text, whatever they contain."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgpack import ExtType

from ...common.errors import InvalidArgument, ProtocolError, visible
from ...common.text.json_values import with_string_keys
from ...common.text.plain_forms import to_plain_form
from ...protocol import values
from ...protocol.digits import dump_exactly
from .templates import cut

ITEMS_MAX: Final = 200  # The most items to show from one list or dictionary.
DEPTH_MAX: Final = 12
STRING_MAX: Final = 2_000
# Message bodies larger than this are not decoded for display, because that would block other pages.
BYTES_MAX: Final = 256 << 10
LINE_MAX: Final = 200  # The most characters of a body to show in a list of messages.


def body_text(body: bytes, size: int = LINE_MAX) -> str:
    """Return a body as text of about `size` characters. A packed value is shown as JSON."""
    if len(body) > BYTES_MAX:
        return f"{visible(body[:size].decode(errors='replace'))} … ({len(body):,} bytes)"

    try:
        text = body.decode()
        # Printable text is shown as it is. msgpack data is not printable, except for a few very short values.
        if text.isprintable():
            return cut(text, size)
    except UnicodeDecodeError:
        text = f"{len(body):,} bytes"

    # Try to unpack the body as msgpack. If that fails, fall back to the text, or to the size of a binary body.
    try:
        return cut(value_text(values.unpack(body), indent=None), size)
    except ProtocolError:
        return cut(text, size)


def value_text(value: Any, indent: int | None = 2) -> str:
    """Format a value as JSON with long parts truncated. NumPy arrays are summarized by shape and first values."""
    return json.dumps(_to_displayable(value, 0), ensure_ascii=False, indent=indent)


def json_text(value: Any) -> str | None:
    """Format a value as JSON for editing, or return None if JSON cannot represent it exactly.

    Read the value within `keep_unknown_classes`, or else the member of an unknown enum would look like a plain value.
    """
    try:
        text = dump_exactly(value, ensure_ascii=False, indent=2)
        if values.pack(value) != values.pack_plain(value):  # A `Counter`, for example, equals its JSON.
            return None
        return text if bool(json.loads(text) == value) and visible(text) == text else None
    except InvalidArgument, TypeError, ValueError, RecursionError:
        return None


def _to_displayable(value: Any, depth: int) -> Any:
    """Return a version of `value` that JSON can represent, with long strings and collections truncated.

    `depth` is the nesting level of `value`. Bytes become their size, and an array becomes a one-line summary.
    """
    value = to_plain_form(values.unpack(values.pack(value)) if type(value) is ExtType else value)
    if isinstance(value, str):
        return cut(value, STRING_MAX)
    if isinstance(value, (int, float, bool, type(None))):
        return value
    if isinstance(value, (bytes, bytearray, memoryview)):
        return f"{len(value):,} bytes"

    if depth == DEPTH_MAX:
        return "…"

    if isinstance(value, Mapping):
        return dict(_to_displayable_pairs(value, depth))
    if isinstance(value, (list, tuple, set, frozenset)):
        # Zipping with the range stops after `ITEMS_MAX` items. Sets cannot be sliced.
        items = [_to_displayable(item, depth + 1) for item, _ in zip(value, range(ITEMS_MAX), strict=False)]
        return items + ([f"… {len(value) - ITEMS_MAX:,} more"] if len(value) > ITEMS_MAX else [])
    if hasattr(value, "dtype") and hasattr(value, "tobytes") and hasattr(value, "__iter__"):  # A NumPy array.
        first_items = ", ".join(f"{item}" for item in value.ravel()[:5].tolist())
        return f"{value.dtype} array {tuple(value.shape)}: {first_items}{', …' if value.size > 5 else ''}"
    return cut(str(value), STRING_MAX)


def _to_displayable_pairs(value: Mapping[Any, Any], depth: int) -> Iterator[tuple[str, Any]]:
    for number, (key, item) in enumerate(with_string_keys(value).items()):
        if number == ITEMS_MAX:
            yield "…", f"{len(value) - ITEMS_MAX:,} more"
            return
        yield cut(key, STRING_MAX), _to_displayable(item, depth + 1)

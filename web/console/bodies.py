"""Formats message bodies, job arguments and results as short text, whatever they contain."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgpack import ExtType

from ...client.messages.message import BaseMessage
from ...client.types.job_details import mask_environment, value_of
from ...common.errors import InvalidArgument, ProtocolError, visible
from ...common.text.json_values import with_string_keys
from ...common.text.plain_forms import to_plain_form
from ...protocol import values
from ...protocol.digits import dump_exactly
from ...protocol.headers import COMMAND, FROM, TASK
from .templates import counted, cut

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

    # msgpack data is not text, except for a few very short values.
    if (text := text_of(body)) is not None:
        return cut(text, size)
    try:
        return cut(value_text(values.unpack(body), indent=None), size)
    except ProtocolError:
        pass

    # The body is text with control characters, or else binary.
    try:
        return cut(body.decode(), size)
    except UnicodeDecodeError:
        return counted(len(body), "byte")


def text_of(body: bytes) -> str | None:
    """Return a body as text, or None if it is not UTF-8 or has characters that a page cannot show."""
    try:
        text = body.decode().replace("\r\n", "\n")
    except UnicodeDecodeError:
        return None
    return text if visible(text) == text else None


def is_plain_message(body: bytes, headers: Mapping[str, Any]) -> bool:
    """Return whether a body was sent as bytes, and not as the packed arguments of a job.

    Jobs from Python have the header FROM. Jobs from other clients may lack it, so their bodies must decide.
    """
    if TASK in headers or FROM in headers:
        return False
    if "content-type" in headers or len(body) > BYTES_MAX or text_of(body) is not None:
        return True
    try:
        values.unpack(body)
    except ProtocolError:
        return True
    return False


def preview(body: bytes, headers: Mapping[str, Any], size: int = LINE_MAX) -> str:
    """Return a message's body or a job's arguments as text of about `size` characters, without secrets."""
    if headers.get(TASK) == COMMAND:
        return body_text(values.pack(mask_environment(COMMAND, value_of(body))), size)
    is_job = TASK in headers or FROM in headers
    if is_job and len(body) == 1:  # A packed number below 128 looks like a character.
        return value_text(value_of(body))
    return body_text(body, size)


def preview_message(message: BaseMessage) -> str:
    return preview(message.body, message.all_headers)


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
        return counted(len(value), "byte")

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

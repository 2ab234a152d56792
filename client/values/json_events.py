"""Writes typed events as JSON for `Producer.send_json`, and refuses those that would silently lose something.

The reader may be another program, so an event may be one that its own class cannot read. But that class must not read
it as another value, unless its author has declared so with a serializer or an excluded field.
"""

import json
import math
import sys
from collections import deque
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from enum import Enum
from typing import Any, Final

from ...common.errors import InvalidArgument
from .converter import JSON_SCALARS, find_converter
from .differences import difference
from .event_declarations import choose_comparisons, select_sent_fields
from .event_models import convert_number, dump_model, find_serializer, has_nan
from .event_reader import read_event
from .event_zones import format_zones
from .flat_events import find_flat_class
from .plain_values import AS_STRINGS, EVERYTHING, fields_of, is_record, iterate_parts

JSON_TYPES: Final = JSON_SCALARS | {list, dict}
CHANGE_HINT: Final = (
    "annotate each field with its exact class, and avoid code that changes a valid value; if no reader needs the "
    'class, send a dictionary such as dataclasses.asdict(event) or event.model_dump(mode="json")'
)


class EncodedEvent:
    """An event that is JSON already, so that later changes of its object do not affect it."""

    def __init__(self, event: Any) -> None:
        self.body, self.zones = encode_event(event)


def encode_event(event: Any) -> tuple[bytes, str]:
    """Return the JSON of an event and its header ZONES, which may be "".

    Raises TypeError, ValueError or RecursionError if JSON cannot hold it, and InvalidArgument if a part would be lost.
    """
    cls = type(event)
    if (flat_class := find_flat_class(cls)) is not None and (body := flat_class.write(event)) is not None:
        return body, ""
    if is_record(cls):
        if _is_proven(event):
            return _encode(fields_of(event)).encode(errors="backslashreplace"), ""
    elif cls is EncodedEvent:
        return event.body, event.zones
    else:
        with suppress(TypeError):
            return _encode_plain(event).encode(errors="backslashreplace"), ""

    text = _dump(event)
    body = text.encode(errors="backslashreplace")
    parts = [part for part in iterate_parts(event, select_sent_fields) if not _fits_json(part)]
    _refuse_secrets(parts, text)
    zones = format_zones([part for part in parts if isinstance(part, datetime | time)], text)
    if is_record(cls):
        _refuse_change(event, body, zones)
        _refuse_null_for_nan(parts, text)
        return body, zones

    for part in iterate_parts(event, get_fields=lambda record: {}):
        if is_record(type(part)) and not _is_proven(part):
            encode_event(part)  # This checks it against its own class.
    return body, zones


def _fits_json(part: Any) -> bool:
    return math.isfinite(part) if type(part) is float else type(part) in JSON_SCALARS


def _is_proven(record: Any) -> bool:
    return find_converter(type(record)).arrives_unchanged(record)


def _dump(value: Any) -> str:
    try:
        return _encode(value)
    except TypeError:  # `json` does not ask what to do with a key, such as a date.
        return _encode(_convert_keys(value))


def _convert(value: Any) -> Any:
    """Convert an object that `json` does not know, but not its parts. Raises TypeError or ValueError."""
    if isinstance(value, AS_STRINGS):
        return str(value)
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, set | frozenset | deque):
        return [*value]
    if not is_record(type(value)):
        return convert_number(value)
    return dump_model(value) if find_serializer(type(value)) else fields_of(value)


_OPTIONS: Final[dict[str, Any]] = {"allow_nan": False, "ensure_ascii": False, "separators": (",", ":")}
_encode: Final = json.JSONEncoder(default=_convert, **_OPTIONS).encode
_encode_plain: Final = json.JSONEncoder(**_OPTIONS).encode


def _convert_keys(value: Any) -> Any:
    """Convert a value and all its parts, including the keys of dictionaries."""
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, list | tuple):
        return [*map(_convert_keys, value)]
    if not isinstance(value, dict):
        return _convert_keys(_convert(value))

    keys = [*map(_convert_keys, value)]
    for key, plain_key in zip(value, keys, strict=True):
        if isinstance(plain_key, list | dict):
            raise TypeError(f"a {type(key).__name__} cannot be a key in JSON; use strings, numbers or dates as keys")
    return dict(zip(keys, map(_convert_keys, value.values()), strict=True))


def _refuse_secrets(parts: list[Any], text: str) -> None:
    """Refuse an event in whose JSON pydantic has masked a secret. A serializer of the model may have revealed it."""
    secret_class = getattr(sys.modules.get("pydantic.types"), "_SecretBase", ())
    for part in parts:
        mask = isinstance(part, secret_class) and sys.modules["pydantic_core"].to_jsonable_python(part)
        if mask and _encode_plain(mask) in text:
            raise InvalidArgument(
                f"the event has a {type(part).__name__}, which would arrive as {mask}",
                "to send the secret, give its field the type str; otherwise leave it out of the event",
            )


def _refuse_null_for_nan(parts: list[Any], text: str) -> None:
    """Refuse an event in whose JSON pydantic has written null for NaN. A serializer may have replaced NaN before."""
    if "null" not in text or all(map(math.isfinite, (part for part in parts if isinstance(part, float)))):
        return
    for part in parts:
        if find_serializer(type(part)) and has_nan(part):
            raise InvalidArgument(
                f"{type(part).__name__} has NaN or an infinite number, which would arrive as null",
                "replace it with None, in a field of the type `float | None`",
            )


def _refuse_change(record: Any, body: bytes, zones: str) -> None:
    """Refuse a dataclass or model that its own class would read as another value."""
    name = type(record).__name__
    try:
        arrived = read_event(body, type(record), zones)
    except Exception:  # A validator or `__post_init__` may raise anything.
        return  # Such a reader gets this error, and other readers get all that the class writes.

    is_equal = not difference(record, arrived, name, None, EVERYTHING, choose_comparisons)
    if not is_equal and (change := difference(record, arrived, name, _is_other_form, EVERYTHING, choose_comparisons)):
        raise InvalidArgument(change, CHANGE_HINT)


def _is_other_form(sent: Any, arrived: Any) -> bool:
    """Return whether a value has stayed JSON, as under `Any`, or was JSON that its annotation has converted."""
    if type(arrived) not in JSON_TYPES:
        return type(sent) in (str, list, dict)
    with suppress(TypeError, ValueError):
        if json.loads(_dump(sent)) == arrived:
            return True
    with suppress(KeyError, TypeError, ValueError):  # In a model, a duration or a time in UTC has pydantic's form.
        return bool(sys.modules["pydantic_core"].to_jsonable_python(sent, fallback=convert_number) == arrived)
    return False

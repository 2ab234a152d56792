"""Writes typed events as JSON for `Producer.send_json`, and refuses those that would silently lose something.

The reader may be another program, so an event may be one that its own class cannot read. But that class must not read
it as another value.
"""

import json
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from enum import Enum
from typing import Any, Final

from ...common.errors import InvalidArgument
from .converter import JSON_SCALARS, find_converter
from .differences import difference
from .event_reader import read_event
from .event_zones import format_zones
from .flat_events import find_flat_class
from .plain_values import AS_STRINGS, COLLECTIONS, EVERYTHING, cache_by_class, fields_of, is_record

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
    parts = [*_walk(event)]
    _refuse_secrets(parts, text)
    zones = format_zones([part for part in parts if isinstance(part, datetime | time)], text)
    if is_record(cls):
        _refuse_change(event, body, zones, parts)
        return body, zones

    for part in _walk(event, enters_records=False):
        if is_record(type(part)) and not _is_proven(part):
            encode_event(part)  # This checks it against its own class.
    return body, zones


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
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    if (serializer := _find_serializer(type(value))) is None:
        return fields_of(value)

    # Only the form for a round trip can be read back, but it lacks the computed fields.
    dump = getattr(value, "model_dump", None) or (lambda **options: serializer.to_python(value, **options))
    return _add_missing(dump(mode="json", by_alias=True, round_trip=True), dump(mode="json", by_alias=True))


_OPTIONS: Final[dict[str, Any]] = {"allow_nan": False, "ensure_ascii": False, "separators": (",", ":")}
_encode: Final = json.JSONEncoder(default=_convert, **_OPTIONS).encode
_encode_plain: Final = json.JSONEncoder(**_OPTIONS).encode


@cache_by_class
def _find_serializer(cls: type) -> Any:
    return vars(cls).get("__pydantic_serializer__")


def _add_missing(plain: Any, fuller: Any) -> Any:
    """Return `plain` with the keys that only `fuller` has, at any depth."""
    if plain == fuller or type(plain) is not type(fuller):
        return plain
    if type(plain) is dict:
        return fuller | {key: _add_missing(item, fuller.get(key)) for key, item in plain.items()}
    has_same_items = type(plain) is list and len(plain) == len(fuller)
    return [*map(_add_missing, plain, fuller, strict=True)] if has_same_items else plain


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


def _walk(value: Any, enters_records: bool = True) -> Iterator[Any]:
    """Yield a value and all its parts that are not plain scalars, in the order of their JSON."""
    yield value
    parts = fields_of(value) if enters_records and is_record(type(value)) else value
    if isinstance(parts, dict):
        parts = [part for pair in parts.items() for part in pair]
    for part in parts if isinstance(parts, (*COLLECTIONS, deque)) else ():
        if type(part) not in JSON_SCALARS:
            yield from _walk(part, enters_records)


def _refuse_secrets(parts: list[Any], text: str) -> None:
    """Refuse an event in whose JSON pydantic has masked a secret. A serializer of the model may have revealed it."""
    secret_class = getattr(sys.modules.get("pydantic.types"), "_SecretBase", ())
    for part in parts:
        if isinstance(part, secret_class) and str(part) and _encode_plain(str(part)) in text:
            raise InvalidArgument(
                f"the event has a {type(part).__name__}, which would arrive as {part}",
                "to send the secret, give its field the type str; otherwise leave it out of the event",
            )


def _refuse_change(record: Any, body: bytes, zones: str, parts: list[Any]) -> None:
    """Refuse a dataclass or model that its own class would read as another value."""
    name = type(record).__name__
    try:
        arrived = read_event(body, type(record), zones)
    except Exception as error:  # A validator or `__post_init__` may raise anything.
        # Such a reader gets this error, and other readers get all the data, unless a field is left out.
        fields = (field for part in parts for field in getattr(type(part), "__pydantic_fields__", {}).values())
        if any(field.exclude and field.is_required() for field in fields):
            raise InvalidArgument(f"{name} has an excluded field, so {error}", CHANGE_HINT) from error
        return

    is_equal = not difference(record, arrived, name, loose=EVERYTHING)
    if not is_equal and (change := difference(record, arrived, name, _is_other_form, EVERYTHING)):
        raise InvalidArgument(change, CHANGE_HINT)


def _is_other_form(sent: Any, arrived: Any) -> bool:
    """Return whether a value has stayed JSON, as under `Any`, or was JSON that its annotation has converted."""
    if type(arrived) not in JSON_TYPES:
        return type(sent) in (str, list, dict)
    with suppress(TypeError, ValueError):
        return bool(json.loads(_dump(sent)) == arrived)
    return False

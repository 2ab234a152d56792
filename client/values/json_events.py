"""Converts typed events to JSON and back, for `Producer.send_json` and `Message.json`.

The reader may be another program, so the sender cannot refuse what the event's own class would read differently. It
warns instead.
"""

import dataclasses
import json
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from enum import Enum
from functools import partial
from typing import Any, Final

from ...common.errors import InvalidArgument
from ...common.warnings import warn_once
from ...common.zones import find_zone_name, warn_of_lost_zone
from .converter import find_converter
from .plain_values import (
    AS_STRINGS,
    EVENT,
    EVERYTHING,
    cache_by_class,
    difference,
    fields_of,
    is_model,
    list_field_names,
    to_plain,
)

JSON_SCALARS: Final = frozenset({type(None), bool, int, float, str})
JSON_TYPES: Final = JSON_SCALARS | {list, dict}
CHANGE_WARNING: Final = (
    "message.json(%s) will not read this event as it was sent: %s. Annotate each field with its exact class or a "
    "union, and avoid secret fields, one-way aliases, and code that changes a valid value. Or send a dictionary"
)

log = logging.getLogger("penstock")
_warned: set[str] = set()


def encode_event(value: Any) -> bytes:
    """Return the JSON of a value. Raises TypeError, ValueError or RecursionError."""
    try:
        text = _encode(value)
    except TypeError:  # `json` does not ask what to do with a key, such as a date.
        text = _encode(_convert_keys(value))
    return text.encode(errors="backslashreplace")


def to_json(value: Any) -> Any:
    """Convert an object that `json.dumps` does not know. Raises TypeError or ValueError.

    For a dataclass or model, warn once per class if its own class would not read the JSON back as an equal value.
    """
    cls = type(value)
    plain = _find_conversion(cls)(value, cls)
    if not _is_record(cls) or find_converter(cls).arrives_unchanged(value):
        return plain
    if cls.__qualname__ not in _warned and (change := _find_change(value, plain)):
        _warned.add(cls.__qualname__)
        log.warning(CHANGE_WARNING, cls.__name__, change)
    return plain


_encode: Final = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"), default=to_json).encode


def from_json(plain: Any, annotation: Any) -> Any:
    """Convert parsed JSON to the annotated type. Raises ValueError."""
    if _is_record(type(annotation)):
        hint = f"write json({type(annotation).__name__})"
        raise InvalidArgument("json() has got an event instead of its class", hint)
    try:
        return find_converter(annotation).rebuild(plain, "the message", EVENT)
    except InvalidArgument as error:
        raise ValueError(str(error)) from None


@cache_by_class
def _is_record(cls: type) -> bool:
    return is_model(cls) or dataclasses.is_dataclass(cls)


# -- conversions to JSON -----------------------------------------------------------------------------------------------
# Each takes a value, and the class of the event that it is part of, which warnings name.


def _convert(value: Any, event: type) -> Any:
    cls = type(value)
    return value if cls in JSON_SCALARS else _find_conversion(cls)(value, event)


@cache_by_class
def _find_conversion(cls: Any) -> Callable[[Any, type], Any]:
    """Return the function that converts values of this class to JSON values.

    It takes the value and the event's class.
    """
    if is_model(cls):
        return _convert_model
    if dataclasses.is_dataclass(cls):
        return partial(_convert_dataclass, list_field_names(cls))
    if issubclass(cls, Enum):
        return lambda member, event: _convert(to_plain(member), event)
    if issubclass(cls, AS_STRINGS):
        return lambda value, event: str(value)
    if issubclass(cls, dict):
        return lambda items, event: {_convert_key(key, event): _convert(item, event) for key, item in items.items()}
    if issubclass(cls, list | tuple | set | frozenset):
        return lambda items, event: [_convert(item, event) for item in items]
    return _convert_other


def _convert_dataclass(names: tuple[str, ...], record: Any, event: type) -> dict[str, Any]:
    plain = {}
    for name in names:
        item = getattr(record, name, dataclasses.MISSING)
        if type(item) in JSON_SCALARS:
            plain[name] = item
        elif item is not dataclasses.MISSING:
            plain[name] = _find_conversion(type(item))(item, event)
    return plain


def _convert_model(model: Any, event: type) -> Any:
    """Return a pydantic model as JSON values. Warn about time zone names and computed fields, which are not sent."""
    for part in _walk(model):
        if isinstance(part, datetime | time):
            _check_zone(part, event)
        elif is_model(type(part)) and (names := _list_computed_fields(type(part))):
            warn_once(
                f"send_json leaves out the computed fields of {type(part).__name__} ({names}): if a reader needs "
                'them, write send_json(model.model_dump(mode="json"))'
            )
    return model.model_dump(mode="json", by_alias=True, round_trip=True)


def _convert_other(value: Any, event: type) -> Any:
    """Convert a time to an ISO string and a duration to seconds, and keep a scalar.

    Raises TypeError for other values.
    """
    if isinstance(value, datetime | time):
        _check_zone(value, event)
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if value is None or isinstance(value, str | int | float):
        return value
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def _convert_key(key: Any, event: type) -> Any:
    plain = _convert(key, event)
    if isinstance(plain, list | dict):
        raise TypeError(f"a {type(key).__name__} cannot be a key in JSON; use strings, numbers or dates as keys")
    return plain


def _convert_keys(value: Any) -> Any:
    """Convert the keys of all dictionaries that `json` would encode by itself."""
    if isinstance(value, dict):
        return {_convert_key(key, type(key)): _convert_keys(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [*map(_convert_keys, value)]
    return value


# -- warnings ----------------------------------------------------------------------------------------------------------


def _walk(value: Any) -> Iterator[Any]:
    """Yield a value and all its parts that are not plain scalars."""
    yield value
    if _is_record(type(value)):
        value = fields_of(value)
    if isinstance(value, dict | list | tuple | set | frozenset):
        for part in value.values() if isinstance(value, dict) else value:
            if type(part) not in JSON_SCALARS:
                yield from _walk(part)


@cache_by_class
def _list_computed_fields(model: Any) -> str:
    return ", ".join(model.__pydantic_decorators__.computed_fields)


def _check_zone(moment: datetime | time, event: type) -> None:
    if moment.tzinfo is not None and (zone_name := find_zone_name(moment)):
        warn_of_lost_zone(f"the event {event.__name__}" if _is_record(event) else "an event", zone_name)


def _find_change(value: Any, plain: Any) -> str:
    """Describe what differs when the event's own class reads it, or return ""."""
    cls = type(value)
    parsed = json.loads(json.dumps(plain, allow_nan=False))
    try:
        arrived = find_converter(cls).rebuild(parsed, cls.__name__, EVENT)
    except Exception as error:  # A validator or `__post_init__` may raise anything.
        return str(error)
    return difference(value, arrived, cls.__name__, partial(_is_json_form, cls), EVERYTHING)


def _is_json_form(event: type, sent: Any, arrived: Any) -> bool:
    """Return whether a value has stayed plain JSON, which an annotation such as `Any` or `str` allows."""
    with suppress(TypeError):
        is_plain = type(arrived) in JSON_TYPES and type(sent) not in JSON_TYPES
        return is_plain and json.loads(json.dumps(_convert(sent, event))) == arrived
    return False

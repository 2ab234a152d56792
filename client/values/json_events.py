"""Converts typed events to JSON and back, for `Producer.send_json` and `Message.json`.

The reader may be another program, so the sender cannot refuse what the event's own class would read differently. It
warns instead.
"""

from __future__ import annotations

import dataclasses
import json
import logging
import typing
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from typing import Any, Final

from ...common.errors import InvalidArgument
from .plain_values import difference, fields_of, is_converted, is_model, to_plain
from .rebuilding import Rebuilder, _filled_in, _hints_of_class, _is_time_of_pandas, _mismatch, _unwrapped
from .type_checks import check_of, words_of

JSON_TYPES: Final = frozenset({type(None), bool, int, float, str, list, dict})
CHANGES: Final = (
    "message.json(%s) will not read this event as it was sent: %s. Annotate each field with its exact class or a "
    "union, and avoid secret fields, one-way aliases, and code that changes a valid value. Or send a dictionary"
)

log = logging.getLogger("penstock")
_warned: set[str] = set()


def to_json(value: Any) -> Any:
    """Convert an object that `json.dumps` does not know. Raises TypeError or ValueError."""
    plain, cls = _convert(value), type(value)
    if _is_record(cls) and cls.__qualname__ not in _warned and (found := _find_change(value, plain)):
        _warned.add(cls.__qualname__)
        log.warning(CHANGES, cls.__name__, found)
    return plain


def from_json(plain: Any, annotation: Any) -> Any:
    """Convert parsed JSON to the annotated type. Raises ValueError."""
    if _is_record(type(annotation)):
        raise InvalidArgument(
            "json() has got an event instead of its class", f"write json({type(annotation).__name__})"
        )
    try:
        return EventRebuilder(True).rebuild(plain, annotation, "the message")
    except InvalidArgument as error:
        raise ValueError(str(error)) from None


def _is_record(cls: Any) -> bool:
    return isinstance(cls, type) and (is_model(cls) or dataclasses.is_dataclass(cls))


def _convert(value: Any) -> Any:
    cls = type(value)
    if is_model(cls):
        return value.model_dump(mode="json", by_alias=True, round_trip=True)
    if is_converted(cls):
        return _convert(fields_of(value) if _is_record(cls) else to_plain(value))
    if isinstance(value, dict):
        return {_convert(key): _convert(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [*map(_convert, value)]
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if value is None or isinstance(value, str | int | float):
        return value
    raise TypeError(f"Object of type {cls.__name__} is not JSON serializable")


def _find_change(value: Any, plain: Any) -> str:
    """Describe what differs when the event's own class reads it, or return ""."""
    cls, parsed = type(value), json.loads(json.dumps(plain, allow_nan=False))
    try:
        arrived = EventRebuilder(True).rebuild(parsed, cls, cls.__name__)
    except Exception as error:  # A validator or `__post_init__` may raise anything.
        return str(error)
    return difference(value, arrived, cls.__name__, _is_json_form)


def _is_json_form(sent: Any, arrived: Any) -> bool:
    """Return whether a value has stayed plain JSON, which an annotation such as `Any` or `str` allows."""
    with suppress(TypeError):
        is_plain = type(arrived) in JSON_TYPES and type(sent) not in JSON_TYPES
        return is_plain and json.loads(json.dumps(_convert(sent))) == arrived
    return False


class EventRebuilder(Rebuilder):
    """Rebuilds events. It ignores unknown fields, so that senders can add some, and it never guesses a class."""

    def _rebuild(self, plain: Any, annotation: Any, cls: Any, inner: tuple[Any, ...], where: str) -> Any:
        if _is_time_of_pandas(cls):
            return cls(self.rebuild(plain, datetime if issubclass(cls, datetime) else timedelta, where))
        if cls is timedelta and type(plain) in (int, float):
            return timedelta(seconds=plain)
        made = super()._rebuild(plain, annotation, cls, inner, where)
        is_unchecked = isinstance(cls, type) and cls is not Any and check_of(cls) is None
        if is_unchecked and not (typing.is_typeddict(cls) or isinstance(made, cls)):
            raise _mismatch(plain, annotation, where, TypeError("JSON cannot be converted to this class"))
        return made

    def _union(self, plain: Any, annotation: Any, where: str) -> Any:
        """Rebuild a union. Of several classes, take the one that has all the fields, or else the one with the tag."""
        members = [_unwrapped(each) for each in typing.get_args(annotation)]
        records = [each for each in members if _is_record(typing.get_origin(each) or each)]
        if len(records) < 2 or not isinstance(plain, dict):
            return super()._union(plain, annotation, where)
        fitting, tagged, reasons = [], [], []
        for member in records:
            try:
                made = self.rebuild(plain, member, where)
            except InvalidArgument as error:
                reasons.append(f"as {words_of(member)}, {error}")
                continue
            known = made.model_fields_set if is_model(type(made)) else fields_of(made).keys() & plain.keys()
            if len(known) >= len(plain):
                fitting.append(made)
            elif any(
                typing.get_origin(_hints_of_class(typing.get_origin(member) or member).get(name)) is typing.Literal
                for name in known
            ):
                tagged.append(made)
            else:
                reasons.append(f"{words_of(member)} has no field {', '.join(sorted(plain.keys() - known))}")
        best = [each for each in fitting if len(fields_of(each)) == len(plain)] or fitting or tagged
        if len(best) > 1:
            names = " and ".join(type(each).__name__ for each in best)
            raise InvalidArgument(f"{where} fits {names}", 'give each class a field such as `kind: Literal["paid"]`')
        if not best and not any(dict in (each, typing.get_origin(each)) for each in members):
            raise InvalidArgument(f"{where} fits no class: {'; '.join(reasons)}")
        return best[0] if best else plain

    def _key(self, key: Any, annotation: Any, where: str) -> Any:
        try:
            return super()._key(key, annotation, where)
        except InvalidArgument:  # JSON has only strings as keys, also for floats and the numbers of enums.
            with suppress(json.JSONDecodeError):
                return super()._key(json.loads(key), annotation, where)
            raise

    def _model(self, plain: Any, model: Any) -> Any:
        return model.model_validate_json(json.dumps(plain))

    def _record(self, plain: Any, annotation: Any, cls: Any, where: str) -> Any:
        if hasattr(cls, "__dataclass_fields__") and isinstance(plain, dict):
            fields = dataclasses.fields(cls)
            plain = {each.name: plain[each.name] for each in fields if each.name in plain}
            for field in fields:
                if field.name in plain and field.name not in _hints_of_class(cls):
                    hint = "define or import that class at the top of the module, outside `if TYPE_CHECKING`"
                    raise InvalidArgument(f"the type {field.type!r} of {where}.{field.name} cannot be found", hint)
                if field.name not in plain and field.init and field.default is field.default_factory:  # It has neither.
                    raise InvalidArgument(f"{where} lacks the field {field.name!r} of {cls.__name__}")
        return super()._record(plain, annotation, cls, where)

    def _find_variables(self, annotation: Any, cls: Any) -> dict[Any, Any]:
        """Also resolve the type variables of base classes, as in `class Paid(Envelope[Payment])`."""
        given = super()._find_variables(annotation, cls)
        for base in (base for each in cls.__mro__ for base in vars(each).get("__orig_bases__", ())):
            inherited = super()._find_variables(base, typing.get_origin(base))
            given = {name: _filled_in(hint, given) for name, hint in inherited.items()} | given
        return given

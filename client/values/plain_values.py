"""Turns dataclasses, pydantic models, enums, UUIDs, decimals and paths into plain values that msgpack can send.

`converters/` does the opposite, guided by annotations. Plain values do not say what they were, so `difference` is
used to refuse a value that would arrive as something else. This module never imports pydantic.
"""

import dataclasses
import sys
from collections.abc import Callable, Container
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from pathlib import PurePath
from typing import Any, Final, Literal, NamedTuple
from uuid import UUID

from ...common.errors import InvalidArgument
from ...protocol import values

AS_STRINGS: Final = (UUID, Decimal, PurePath)
SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})

Fields = Literal["all", "needed", "set"]

NEWER_FORMS: Final = "+"  # Among the `classes` of a reading, this asks for the conversions of `NewerForm`.
UNRESTORABLE: Final = "?"  # This precedes the name of a lost class that cannot be restored.
PLAIN_FORM: Final = "="  # This precedes the name of a lost class if a value is plain although it is annotated with it.


class Reading(NamedTuple):
    """How a plain value is read.

    `is_json` is true for a value that somebody has written, and false for the result of `to_plain`. `classes` has the
    names of the named tuples, and of `Counter` and `OrderedDict`, that the sender has passed. A job's body may have
    any value where a time is annotated, unless `checks_times` is set to tell the members of a union apart.
    """

    is_json: bool
    is_event: bool = False
    classes: Container[str] = ()
    checks_times: bool = False


class _AllClasses:
    def __contains__(self, name: object) -> bool:
        return True


PACKED: Final = Reading(is_json=False)
JSON: Final = Reading(is_json=True)
EVENT: Final = Reading(is_json=True, is_event=True)
# The marks of results cannot list the classes.
MARKED_RESULT: Final = Reading(is_json=False, classes=_AllClasses())
SOFTLY_MARKED_RESULT: Final = Reading(is_json=False, classes=_AllClasses())


def cache_by_class[T](function: Callable[[Any], T]) -> Callable[[Any], T]:
    """Remember what a function returns for each class, because it is called for every value."""
    return lru_cache(maxsize=1_000)(function)


@cache_by_class
def is_model(cls: type) -> bool:
    """Return whether a class is a model of pydantic 2."""
    return hasattr(cls, "__pydantic_validator__") and hasattr(cls, "model_dump")


@cache_by_class
def is_converted(cls: type) -> bool:
    """Return whether objects of this class are converted to plain values before they are sent."""
    return issubclass(cls, (*AS_STRINGS, Enum)) or dataclasses.is_dataclass(cls) or is_model(cls)


def can_travel(value: Any) -> bool:
    """Return whether a value can be serialized for a job without converting it first."""
    try:
        values.pack(value)
    except InvalidArgument:
        return False
    return True


def to_plain(value: Any, fields: Fields = "all") -> Any:
    """Convert dataclasses, models, enums and similar objects in `value` to types that msgpack can serialize.

    `fields` selects the fields of pydantic models: "all" of them, only those that were "set" explicitly, or the
    "needed" ones, which omits the unset fields whose defaults the receiver can supply. The name of each unset field
    that remains is a `MarkedKey`, so that the receiver knows that it was unset.
    """
    cls = type(value)
    if cls in SCALARS:
        return value
    if isinstance(value, Enum):
        return to_plain(value.value)
    if isinstance(value, AS_STRINGS):
        return str(value)

    if is_model(cls):
        dumped = _dump_model(value, fields)
        # Convert what pydantic has left in the dump, such as enums and its own URL type.
        converted = _with_json_leaves(to_plain(dumped))
        # Mark the unset fields of this model and of nested models.
        return merge_parts(converted, value, partial(_mark_unset, fields == "needed"))
    if dataclasses.is_dataclass(cls):
        return {name: to_plain(item, fields) for name, item in fields_of(value).items()}
    if isinstance(value, dict):
        return {to_plain(key): to_plain(item, fields) for key, item in value.items()}
    if not isinstance(value, list | tuple | set | frozenset):
        return value

    items = [to_plain(item, fields) for item in value]
    # A set stays a set only if all its items are scalars. Otherwise it becomes a list, since they may be unhashable.
    if isinstance(value, set | frozenset) and SCALARS.issuperset(map(type, items)):
        return set(items) if isinstance(value, set) else frozenset(items)
    return tuple(items) if isinstance(value, tuple) else items


def _dump_model(model: Any, fields: Fields) -> Any:
    options = {"by_alias": not knows_names(type(model)), "exclude_unset": fields == "set", "round_trip": True}
    try:
        return model.model_dump(**options)
    except TypeError:  # A set of dataclasses would become a set of dictionaries. JSON has a list instead.
        return model.model_dump(mode="json", **options)


def merge_parts(plain: Any, value: Any, choose: Callable[[Any, Any], Any]) -> Any:
    """Replace each part of `plain`, from the inside out, with `choose(part, the matching part of value)`.

    `plain` is the plain form of the object `value`. The two are traversed in parallel, and the new plain form is
    returned. Scalars, and parts that have no match in `value`, stay as they are.
    """
    cls = type(value)
    if cls in SCALARS:
        return plain
    if getattr(cls, "__pydantic_root_model__", False):  # Such a model is dumped as its only field, `root`.
        return merge_parts(plain, value.root, choose)

    if isinstance(plain, dict) and (is_model(cls) or dataclasses.is_dataclass(cls)):
        # Match the keys with the object's fields.
        fields = fields_of(value)
        plain = {key: merge_parts(item, fields.get(_field_name(cls, key)), choose) for key, item in plain.items()}
    elif isinstance(plain, dict) and isinstance(value, dict):
        # Match the (key, item) pairs by the plain form of their key, or by its string, since JSON has only strings as
        # keys. If the two collide, the exact key wins.
        pairs = {to_plain(key): (key, item) for key, item in value.items()}
        pairs = {str(key): pair for key, pair in pairs.items()} | pairs
        plain = dict(merge_parts(pair, pairs.get(pair[0]), choose) for pair in plain.items())
    elif isinstance(plain, list | tuple) and isinstance(value, list | tuple) and len(plain) <= len(value):
        # Match the items by position.
        plain = type(plain)(
            merge_parts(item, value_item, choose) for item, value_item in zip(plain, value, strict=False)
        )
    elif isinstance(plain, list | set | frozenset) and isinstance(value, set | frozenset):
        # Sets have no order, so match the items by their plain form.
        items = {repr(to_plain(item)): item for item in value}
        plain = type(plain)(merge_parts(item, items.get(repr(item)), choose) for item in plain)
    return choose(plain, value)


def _field_name(cls: type, key: Any) -> Any:
    fields = getattr(cls, "model_fields", {})
    return key if key in fields else next((name for name, field in fields.items() if field.alias == key), key)


def _mark_unset(omits_defaults: bool, plain: Any, value: Any) -> Any:
    """Return the plain form of the model `value`, with a `MarkedKey` for each field that was not set explicitly.

    With `omits_defaults`, leave out an unset field whose value equals its default. If `value` is not a model, return
    `plain` unchanged.
    """
    if not isinstance(plain, dict) or not is_model(cls := type(value)):
        return plain

    marked = {}
    for key, item in plain.items():
        field = cls.model_fields.get(name := _field_name(cls, key))
        if field is None or name in value.model_fields_set:
            marked[key] = item
            continue

        # Only the factories list, dict and set are known to give the same default everywhere.
        # Any other factory may give another value in the receiver, even if it gives the same value twice here.
        default = field.default_factory() if field.default_factory in (list, dict, set) else field.default
        if not omits_defaults or difference(getattr(value, name), default, name):
            marked[values.MarkedKey(key)] = item
    return marked


def restore_unset(plain: Any, value: Any) -> Any:
    """Remove the fields that `plain` marks as unset from the set fields of a model.

    Pass this function to `merge_parts`.
    """
    if isinstance(plain, dict) and is_model(cls := type(value)):
        value.model_fields_set.difference_update(
            _field_name(cls, key) for key in plain if type(key) is values.MarkedKey
        )
    return plain


def knows_names(model: Any) -> bool:
    """Return whether a model can be validated by the names of its fields. The models of SQLModel cannot."""
    return "by_name" in (getattr(model.model_validate, "__kwdefaults__", None) or ())


def _with_json_leaves(plain: Any) -> Any:
    """Replace the values of pydantic's own types, such as URLs, by their JSON form."""
    if isinstance(plain, dict):
        return {key: _with_json_leaves(item) for key, item in plain.items()}
    if isinstance(plain, list | tuple):
        return type(plain)(map(_with_json_leaves, plain))
    # The times of pandas stay strings, as before 0.9.0, because other bytes would make stored calls run again.
    is_of_pandas = isinstance(plain, datetime | timedelta) and type(plain) not in (datetime, timedelta)
    if type(plain) in SCALARS or (can_travel(plain) and not is_of_pandas):
        return plain
    return sys.modules["pydantic_core"].to_jsonable_python(plain, fallback=repr)


def fields_of(value: Any) -> dict[str, Any]:
    if is_model(type(value)):
        return {name: getattr(value, name, None) for name in type(value).model_fields} | (value.model_extra or {})
    return {name: getattr(value, name) for name in list_field_names(type(value)) if hasattr(value, name)}


@cache_by_class
def list_field_names(dataclass: Any) -> tuple[str, ...]:
    return tuple([field.name for field in dataclasses.fields(dataclass)])


def difference(sent: Any, arrived: Any, label: str, is_same: Callable[[Any, Any], bool] | None = None) -> str:
    """Describe the first part of `sent` that differs in `arrived`, or return "" if there is none.

    `label` names the value in the description. A part also counts as equal if `is_same` returns true for it.
    """
    if sent is arrived or (is_same is not None and is_same(sent, arrived)):
        return ""

    cls = type(sent)
    if isinstance(sent, PurePath) and isinstance(arrived, PurePath | str):
        return "" if str(sent) == str(arrived) else _describe_type_change(sent, arrived, label)
    # A converted class must arrive as the same class. But an enum that is also a string or number may arrive plain.
    has_lost_class = is_converted(cls) and cls is not type(arrived) and not isinstance(sent, str | int | float)
    if has_lost_class:
        return _describe_type_change(sent, arrived, label)

    # Split the values into parts to compare. Each part is what was sent, what has arrived, and their label.
    if is_model(cls) or dataclasses.is_dataclass(cls):
        sent_fields = fields_of(sent)
        arrived_fields = fields_of(arrived)
        has_other_attributes = not is_model(cls) and not getattr(sent, "__dict__", {}).keys() <= sent_fields.keys()
        if has_other_attributes:
            from .lost_attributes import warn_of_lost_attributes  # Most dataclasses have only fields.

            warn_of_lost_attributes(sent, arrived)
        parts = [(item, arrived_fields.get(name), f"{label}.{name}") for name, item in sent_fields.items()]
    elif isinstance(sent, dict) and isinstance(arrived, dict) and len(sent) == len(arrived):
        parts = [(key, arrived_key, f"a key of {label}") for key, arrived_key in zip(sent, arrived, strict=True)]
        parts += [
            (sent[key], arrived_item, f"{label}[{key!r}]")
            for key, arrived_item in zip(sent, arrived.values(), strict=True)
        ]
    elif isinstance(sent, list | tuple) and isinstance(arrived, list | tuple) and len(sent) == len(arrived):
        parts = [(item, arrived[index], f"{label}[{index}]") for index, item in enumerate(sent)]
    else:
        return "" if _is_equal(sent, arrived) else _describe_change(sent, arrived, label)

    differences = (difference(*part, is_same) for part in parts)
    return next(filter(None, differences), "")


def _is_equal(sent: Any, arrived: Any) -> bool:
    """Compare two values that have no parts, including those for which `==` is false although nothing has changed."""
    if sent == arrived:
        return True
    if isinstance(sent, datetime) and isinstance(arrived, datetime):
        # In the hour that the end of daylight saving time repeats, a time equals no time in another zone (PEP 495).
        return sent.isoformat() == arrived.isoformat()
    return isinstance(sent, float | Decimal) and str(sent) == str(arrived)  # NaN is not equal to itself.


def _describe_change(sent: Any, arrived: Any, label: str) -> str:
    """Describe how two unequal values differ that cannot be compared part by part."""
    if isinstance(sent, set | frozenset) and sent:
        return f"the items of {label} would arrive as other values"
    if type(sent) is not type(arrived):
        return _describe_type_change(sent, arrived, label)
    return f"{label} would arrive with another value"


def _describe_type_change(sent: Any, arrived: Any, label: str) -> str:
    return f"{label} is of type {type(sent).__name__}, and would arrive as {type(arrived).__name__}"

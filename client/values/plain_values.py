"""Turns dataclasses, pydantic models, enums, UUIDs, decimals and paths into plain values.

`translation.py` does the opposite, guided by annotations. Plain values do not say what they were, so `differences.py`
is used to refuse a value that would arrive as something else. This module never imports pydantic.
"""

import copy
import dataclasses
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from itertools import chain
from pathlib import PurePath
from typing import Any, Final, Literal, NamedTuple
from uuid import UUID

from ...common.errors import InvalidArgument
from ...protocol import values
from ...protocol.named_classes import is_named_tuple
from .annotations import is_time_of_pandas

AS_STRINGS: Final = (UUID, Decimal, PurePath)
SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
COLLECTIONS: Final = (list, tuple, set, frozenset)
BUILT_INS: Final = SCALARS | {dict, *COLLECTIONS}
NEWER_FORMS: Final = "+"  # Among the `classes` of a reading, this asks to convert what `is_newer_form`.

Fields = Literal["all", "needed", "set"]


class Reading(NamedTuple):
    """How a plain value is read.

    `is_json` is false for the result of `to_plain`, and true for any other value. `is_written` is true if that value
    really comes from JSON or a table, and not from a Python caller. `classes` has the names of the named tuples, and
    of `Counter` and `OrderedDict`, that the sender has passed.
    """

    is_json: bool
    is_written: bool = False
    is_event: bool = False
    converts_arrays: bool = False
    classes: Container[str] = ()
    has_digits: bool = False  # Whether the value has a `WrittenFloat`.


class _Everything:
    def __contains__(self, item: object) -> bool:
        return True


EVERYTHING: Final = _Everything()
PACKED: Final = Reading(is_json=False)
JSON: Final = Reading(is_json=True)
TEXT: Final = Reading(is_json=True, is_written=True, converts_arrays=True)
EVENT: Final = TEXT._replace(is_event=True)


def cache_by_class[T](function: Callable[[Any], T]) -> Callable[[Any], T]:
    """Remember what a function returns for each class, because it is called for every value."""
    return lru_cache(maxsize=1_000)(function)


@cache_by_class
def is_model(cls: type) -> bool:
    """Return whether a class is a model of pydantic 2."""
    return hasattr(cls, "__pydantic_validator__") and hasattr(cls, "model_dump")


@cache_by_class
def is_converted(cls: Any) -> bool:
    """Return whether objects of this class are converted to plain values before they are sent."""
    return isinstance(cls, type) and (issubclass(cls, (*AS_STRINGS, Enum)) or is_record(cls))


@cache_by_class
def is_record(cls: type) -> bool:
    return dataclasses.is_dataclass(cls) or is_model(cls)


def can_travel(value: Any, pack: Callable[[Any], object] = values.pack) -> bool:
    """Return whether `pack` can serialize a value without converting it first."""
    try:
        pack(value)
    except InvalidArgument:
        return False
    return True


def to_plain(value: Any, fields: Fields = "all", keeps_classes: bool = False) -> Any:
    """Convert dataclasses, models, enums and similar objects in `value` to plain values.

    `fields` selects the fields of pydantic models: "all" of them, only those that were "set" explicitly, or the
    "needed" ones, which omits the unset fields whose defaults the receiver can supply. The name of each unset field
    that remains is a `MarkedKey`, so that the receiver knows that it was unset. With `keeps_classes`, only dataclasses
    and models are converted, because `pack` carries the other classes.
    """
    cls = type(value)
    if cls in SCALARS or cls in (date, datetime) or (keeps_classes and cls in AS_STRINGS):
        return value
    if cls is list and SCALARS.issuperset(map(type, value)):
        return value.copy()
    if is_record(cls) and not is_model(cls) and not isinstance(value, Enum):
        return {name: to_plain(item, fields, keeps_classes) for name, item in fields_of(value).items()}
    if isinstance(value, (Enum, *AS_STRINGS)):
        return value if keeps_classes and can_travel(value) else _to_plain_scalar(value)
    if is_time_of_pandas(cls) and not keeps_classes and can_travel(value, values.pack_plain):
        return _to_plain_scalar(value)

    convert = partial(to_plain, fields=fields, keeps_classes=keeps_classes)
    if is_model(cls):
        # Convert what pydantic has left in the dump, such as enums and its own URL type.
        plain = _with_json_leaves(convert(_dump_model(value, fields)), keeps_classes)
        # Mark the unset fields of this model and of nested models.
        plain = merge_parts(plain, value, partial(_mark_unset, fields == "needed"))
        return merge_parts(plain, value, _keep_container) if keeps_classes else plain
    if isinstance(value, dict):
        pairs = [(to_plain(key, keeps_classes=keeps_classes), convert(item)) for key, item in value.items()]
        return refill(value if keeps_classes else {}, pairs)
    if not isinstance(value, (*COLLECTIONS, deque)):
        return value

    items = [*map(convert, value)]
    # A set of dataclasses becomes a list, since dictionaries cannot be hashed.
    with suppress(TypeError):
        is_plain_set = isinstance(value, set | frozenset) and SCALARS.issuperset(map(type, items))
        if keeps_classes or is_plain_set or isinstance(value, deque):
            return refill(value, items)
    return tuple(items) if isinstance(value, tuple) else items


def _to_plain_scalar(value: Any) -> Any:
    if is_time_of_pandas(type(value)):
        return value.to_pydatetime() if hasattr(value, "tzinfo") else value.to_pytimedelta()
    return to_plain(value.value) if isinstance(value, Enum) else str(value)


def refill(container: Any, items: Iterable[Any]) -> Any:
    """Return a container of the same standard class or named tuple with other items. A dictionary takes pairs."""
    if isinstance(container, Counter | OrderedDict | defaultdict):
        dictionary = copy.copy(container)
        dictionary.clear()
        for key, item in items:  # The `update` of a `Counter` would count the pairs.
            dictionary[key] = item
        return dictionary
    if isinstance(container, deque):
        return deque(items, container.maxlen)
    if is_named_tuple(type(container)):
        return tuple.__new__(type(container), items)
    return next(base for base in (dict, *COLLECTIONS) if isinstance(container, base))(items)


def _keep_container(plain: Any, value: Any) -> Any:
    """Give a part of a model's dump the class of the container that it comes from."""
    if isinstance(plain, dict) and isinstance(value, dict):
        return refill(value, plain.items())
    is_row = type(plain) is tuple and isinstance(value, tuple) and len(plain) == len(value)
    return refill(value, plain) if is_row else plain


def _dump_model(model: Any, fields: Fields) -> Any:
    options = {"by_alias": not _knows_names(type(model)), "exclude_unset": fields == "set", "round_trip": True}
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

    if isinstance(plain, dict) and is_record(cls):
        # Match the keys with the object's fields.
        fields = fields_of(value)
        plain = {key: merge_parts(item, fields.get(_field_name(cls, key)), choose) for key, item in plain.items()}
    elif isinstance(plain, dict) and isinstance(value, dict):
        # Match the (key, item) pairs by the plain form of their key, or by its string, since JSON has only strings as
        # keys. If the two collide, the exact key wins.
        pairs = {to_plain(key): (key, item) for key, item in value.items()}
        pairs = {str(key): pair for key, pair in pairs.items()} | pairs
        plain = refill(plain, [merge_parts(pair, pairs.get(to_plain(pair[0])), choose) for pair in plain.items()])
    elif isinstance(plain, list | tuple) and isinstance(value, list | tuple) and len(plain) <= len(value):
        # Match the items by position.
        plain = refill(plain, [merge_parts(*pair, choose) for pair in zip(plain, value, strict=False)])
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
        if not omits_defaults or (getattr(value, name) is not default and getattr(value, name) != default):
            marked[values.MarkedKey(key)] = item
    return marked


def validate_model(cls: Any, plain: Any, by_name: bool) -> Any:
    """Return the model for a dictionary whose keys are the names of its fields, or else their aliases."""
    options = {"by_name": True, "by_alias": False} if by_name and _knows_names(cls) else {}
    model = cls.model_validate(plain, strict=False, **options)
    merge_parts(plain, model, _restore_unset)
    return model


def _restore_unset(plain: Any, value: Any) -> Any:
    """Remove the fields that `plain` marks as unset from the set fields of a model."""
    if isinstance(plain, dict) and is_model(cls := type(value)):
        unset_names = [_field_name(cls, key) for key in plain if type(key) is values.MarkedKey]
        value.model_fields_set.difference_update(unset_names)
    return plain


def _knows_names(model: Any) -> bool:
    """Return whether a model can be validated by the names of its fields. The models of SQLModel cannot."""
    return "by_name" in (getattr(model.model_validate, "__kwdefaults__", None) or ())


def _with_json_leaves(plain: Any, keeps_classes: bool) -> Any:
    """Replace the values of pydantic's own types, such as URLs, by their JSON form."""
    if isinstance(plain, dict):
        return refill(plain, [(key, _with_json_leaves(item, keeps_classes)) for key, item in plain.items()])
    if isinstance(plain, list | tuple):
        return refill(plain, [_with_json_leaves(item, keeps_classes) for item in plain])
    if type(plain) in SCALARS or can_travel(plain, values.pack if keeps_classes else values.pack_plain):
        return plain
    return sys.modules["pydantic_core"].to_jsonable_python(plain, fallback=repr)


def fields_of(value: Any) -> dict[str, Any]:
    if is_model(type(value)):
        return {name: getattr(value, name, None) for name in type(value).model_fields} | (value.model_extra or {})
    return {name: getattr(value, name) for name in list_field_names(type(value)) if hasattr(value, name)}


def iterate_parts(value: Any, get_fields: Callable[[Any], dict[str, Any]] = fields_of) -> Iterator[Any]:
    """Yield a value and its parts at any depth, with each key before its item. `get_fields` looks into records."""
    yield value
    parts = get_fields(value) if is_record(type(value)) else value
    if isinstance(parts, dict):
        parts = [*chain.from_iterable(parts.items())]
    if isinstance(parts, (*COLLECTIONS, deque)):
        for part in parts:
            if type(part) in SCALARS:  # This saves a generator.
                yield part
            else:
                yield from iterate_parts(part, get_fields)


@cache_by_class
def list_field_names(dataclass: Any) -> tuple[str, ...]:
    return tuple([field.name for field in dataclasses.fields(dataclass)])

"""Analyses each annotation once, and answers the questions about it that need no pydantic.

A dataclass or a `Decimal` is *converted* to a *plain* value for sending, and the receiver *rebuilds* it from the
annotation, which `translation.py` does. A *lost class* is a class whose values are plain already, such as a named
tuple, a `Counter` or a `StrEnum`. The receiver can *restore* it without checking anything.
"""

import copy
import dataclasses
import logging
import os
import typing
from collections import Counter, OrderedDict, abc, defaultdict, deque
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from itertools import repeat
from types import NoneType
from typing import Any, Final
from uuid import UUID

from ...protocol.named_classes import is_named_tuple
from .annotations import is_time_of_pandas, is_typed_dict, list_fields, only_stores_fields, resolve
from .plain_values import COLLECTIONS, SCALARS, is_converted, refill
from .type_checks import check_of

log = logging.getLogger("penstock")

NODES_MAX: Final = 10_000  # A recursive generic type can have endlessly many parts.
TIMES: Final = (datetime, date, time, timedelta)
SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)
DICT_SUBCLASSES: Final = (Counter, OrderedDict, defaultdict)
_DICTS: Final = (dict, abc.Mapping, abc.MutableMapping)
_LISTS: Final = (list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
MAPPINGS: Final = (*_DICTS, *DICT_SUBCLASSES)
SEQUENCES: Final = (*_LISTS, *SETS, tuple, deque)
JSON_SCALARS: Final = SCALARS - {bytes}

_KEPT_TYPES: Final = {cls: frozenset({cls}) for cls in JSON_SCALARS} | {float: {float, int}, Any: JSON_SCALARS}
_JSON_FORMS: Final = (*JSON_SCALARS, *_DICTS, *_LISTS, Any, object, typing.Union, typing.Literal)


def find_converter(annotation: Any) -> Converter:
    """Return the converter of an annotation."""
    try:
        # The cache key includes the `repr`, because `A | B` equals `B | A`, but the order decides how a value is read.
        return _find_cached(annotation, "" if isinstance(annotation, type) else repr(annotation))
    except Exception:  # An annotation may be any object, such as a list, which cannot be a key.
        return Converter(annotation)


@lru_cache(maxsize=5_000)
def _find_cached(annotation: Any, text: str) -> Converter:
    return Converter(annotation)


class Converter:
    """Everything that Penstock knows about one annotation. One that cannot be analysed accepts every value.

    A converter finds the converters of its parts on first use, because a class may refer to itself, or to a class that
    is defined later.
    """

    def __init__(self, annotation: Any) -> None:
        try:
            # Releases before 0.10.0 accepted any value for a newer form, so a job's argument is never refused for one.
            self.annotation, self.is_newer_form = resolve(annotation)
            self.check = check_of(self.annotation)
        except Exception:  # For example, an alias names a class that does not exist at run time.
            log.debug("values are neither checked nor converted for an annotation", exc_info=True)
            self.annotation = Any
            self.is_newer_form = False
            self.check = None

        origin = typing.get_origin(self.annotation) or self.annotation
        self.cls: Any = origin if isinstance(origin, type) or origin is typing.Literal else Any
        self.options = typing.get_args(self.annotation) if self.cls is typing.Literal else ()
        self.is_union = self.cls is typing.Union
        self.is_dataclass = dataclasses.is_dataclass(self.cls)
        # `tuple[int, str]` has a fixed length, unlike `tuple[int, ...]`.
        self.is_fixed_tuple = self.cls is tuple and typing.get_args(self.annotation)[-1:] not in ((), (...,))
        self.readers: dict[Any, Any] = {}  # `translation.py` keeps its functions here.

    def is_subclass(self, *classes: type) -> bool:
        return isinstance(self.cls, type) and issubclass(self.cls, classes)

    def is_instance(self, value: Any) -> bool:
        try:
            return self.cls is Any or isinstance(value, self.cls)
        except TypeError:  # A TypedDict and most protocols refuse this test.
            return False

    @cached_property
    def arguments(self) -> list[Converter]:
        """The converters of the annotations in square brackets."""
        arguments = () if self.options else typing.get_args(self.annotation)
        return [find_converter(argument) for argument in arguments if argument is not ...]

    @cached_property
    def fields(self) -> dict[str, Converter]:
        """The converter of each field of a class, by name. A field whose annotation cannot be resolved is left out."""
        return {name: find_converter(hint) for name, hint in list_fields(self.annotation).items()}

    def get_argument(self, index: int) -> Converter:
        return self.arguments[index] if index < len(self.arguments) else ANY

    @cached_property
    def kept_types(self) -> frozenset[type]:
        """The exact types whose values need neither a check nor a conversion."""
        if self.is_union:
            members = [member for member in self.arguments if not member.is_union]
            return frozenset().union(*(member.kept_types for member in members))
        return frozenset(_KEPT_TYPES.get(self.cls, ()))

    def is_kept_list(self, value: Any) -> bool:
        """Return whether a value is the annotated list, and its items need neither a check nor a conversion."""
        return type(value) is list and self.cls is list and self.get_argument(0).kept_types.issuperset(map(type, value))

    @cached_property
    def lost_classes(self) -> frozenset[type]:
        """The lost classes that this annotation itself names, without those of its parts."""
        classes = [*map(type, self.options)] or [self.cls]
        return frozenset(cls for cls in classes if isinstance(cls, type) and _is_lost_class(cls))

    def _walk(self) -> Iterator[Converter]:
        """Yield this converter and its parts' converters, each before its own parts are looked up."""
        pending = deque([self])
        seen = {self}
        while pending and len(seen) < NODES_MAX:
            converter = pending.popleft()
            yield converter
            unseen = {*converter.arguments, *converter.fields.values()} - seen
            seen |= unseen
            pending += unseen

    @cached_property
    def needs_rebuilding(self) -> bool:
        """Whether the annotation mentions a class whose values are converted to plain values for sending."""
        classes = (cls for part in self._walk() for cls in (part.cls, *map(type, part.options)))
        return any(cls is os.PathLike or is_time_of_pandas(cls) or is_converted(cls) for cls in classes)

    @cached_property
    def converts_text(self) -> bool:
        """Whether the annotation mentions a type that JSON lacks, such as a date, a tuple or a number as a key."""
        return self.needs_rebuilding or any(part._is_missing_in_json() for part in self._walk())

    def _is_missing_in_json(self) -> bool:
        has_other_keys = self.cls in MAPPINGS and str not in self.get_argument(0).kept_types
        return has_other_keys or not (self.cls in _JSON_FORMS or is_typed_dict(self.cls))

    @cached_property
    def named_classes(self) -> frozenset[type]:
        """The lost classes that the annotation mentions, even in a dataclass."""
        return frozenset().union(*(part.lost_classes for part in self._walk()))

    def mentions_class_of(self, value: Any) -> bool:
        """Return whether any part of the annotation names a value's class, other than by a built-in base."""
        parts = (part for part in self._walk() if part.cls not in (Any, *SCALARS, *TIMES))
        return any(part.is_instance(value) or type(value) in map(type, part.options) for part in parts)

    @cached_property
    def has_decimals(self) -> bool:
        """Whether the annotation mentions `Decimal`. Only then should its JSON be parsed with `parse_exactly`."""
        return any(part.is_subclass(Decimal) for part in self._walk())

    @cached_property
    def has_enums(self) -> bool:
        return any(part.is_subclass(Enum) or (part.options and part.needs_rebuilding) for part in self._walk())

    @cached_property
    def has_newer_form(self) -> bool:
        return any(part.is_newer_form for part in self._walk())

    @cached_property
    def has_choice(self) -> bool:
        """Whether the annotation has a union with several members other than None."""
        return any(part.is_union and len(part.members) > 1 for part in self._walk())

    @cached_property
    def members(self) -> list[Converter]:
        """The members of a union other than None."""
        return [member for member in self.arguments if member.cls is not NoneType]

    @cached_property
    def is_simple_dataclass(self) -> bool:
        """Whether this is a dataclass that merely stores its fields, all of whose annotations can be resolved."""
        is_resolved = self.is_dataclass and len(self.fields) == len(dataclasses.fields(self.cls))
        return is_resolved and only_stores_fields(self.cls)

    def arrives_unchanged(self, value: Any) -> bool:
        """Return True if the types alone show that a value would be rebuilt as it is. False proves nothing."""
        cls = type(value)
        if cls in self.kept_types:
            return True
        if self.is_union:
            return len(self.members) == 1 and self.members[0].arrives_unchanged(value)
        if cls is not self.cls or self.is_newer_form:
            return cls is str and value in self.options and not self.needs_rebuilding
        if self.is_simple_dataclass:
            return self._has_unchanged_fields(value)
        if cls is list:
            return self.is_kept_list(value) or all(map(self.get_argument(0).arrives_unchanged, value))
        if cls in (tuple, dict):
            has_shape = self.has_shape(value) and (cls is not dict or {str}.issuperset(map(type, value)))
            return has_shape and all(converter.arrives_unchanged(part) for converter, part in self._list_parts(value))
        if isinstance(value, Enum):
            return type(value.value) in JSON_SCALARS and self.cls(value.value) is value
        return cls in (UUID, Decimal, date) or (cls is datetime and type(value.tzinfo) in (NoneType, timezone))

    def _has_unchanged_fields(self, record: Any) -> bool:
        for name, converter in self.fields.items():
            item = getattr(record, name, dataclasses.MISSING)
            if type(item) not in converter.kept_types and not converter.arrives_unchanged(item):
                return False
        return getattr(record, "__dict__", {}).keys() <= self.fields.keys()  # Other attributes are not sent.

    def has_shape(self, value: Any) -> bool:
        """Return whether a value is a container or a dataclass whose parts the annotation describes."""
        if is_named_tuple(self.cls):
            return isinstance(value, tuple) and len(value) == len(self.cls._fields)
        if self.is_fixed_tuple:
            return isinstance(value, list | tuple) and len(value) == len(self.arguments)
        if self.cls in SEQUENCES:
            return isinstance(value, (*COLLECTIONS, deque))
        if self.cls in MAPPINGS or is_typed_dict(self.cls):
            return isinstance(value, dict)
        return self.is_dataclass and type(value) is self.cls

    def _list_parts(self, value: Any) -> list[tuple[Converter, Any]]:
        """Return the parts of a value that has the shape, each with its converter. Keys and values alternate."""
        if self.is_dataclass:
            return [(converter, getattr(value, name, None)) for name, converter in self.fields.items()]
        if isinstance(value, dict):
            key_converter = ANY if is_typed_dict(self.cls) else self.get_argument(0)
            item_converter = ANY if is_typed_dict(self.cls) else self.get_argument(1)
            pairs = (((key_converter, key), (self.fields.get(key, item_converter), value[key])) for key in value)
            return [part for pair in pairs for part in pair]
        if is_named_tuple(self.cls):
            return [(self.fields.get(name, ANY), item) for name, item in zip(self.cls._fields, value, strict=True)]
        return [*zip(self.arguments if self.is_fixed_tuple else repeat(self.get_argument(0)), value, strict=False)]

    def replace_parts(self, value: Any, replace: Callable[[Converter, Any], Any]) -> Any:
        """Return a copy of a value with `replace` applied to its parts, or the value itself if no part changes."""
        parts = self._list_parts(value) if self.has_shape(value) else []
        items = [replace(converter, part) for converter, part in parts]
        if all(item is part for item, (_, part) in zip(items, parts, strict=True)):
            return value
        if not self.is_dataclass:
            return refill(value, zip(items[::2], items[1::2], strict=True) if isinstance(value, dict) else items)

        record = copy.copy(value)
        for name, item in zip(self.fields, items, strict=True):
            object.__setattr__(record, name, item)
        return record

    def restore(self, plain: Any, names: Container[str]) -> Any:
        """Give the parts of a value the lost classes with these names. Nothing else is converted or checked."""
        if not self.named_classes:
            return plain
        if self.is_union:  # A wrong choice would be worse than a plain value, so exactly one member has to apply.
            candidates = [member.restore(plain, names) for member in self.members if member.has_tags(plain)]
            restored = {repr(candidate): candidate for candidate in candidates if candidate is not plain}
            return restored.popitem()[1] if len(restored) == 1 else plain

        value = self.replace_parts(plain, lambda converter, part: converter.restore(part, names))
        for cls in self.lost_classes:
            if cls.__name__ in names and type(value) in (str, int, float, tuple, dict) and issubclass(cls, type(value)):
                with suppress(ValueError):  # The value is not a member of the enum.
                    # A named tuple's subclass may check or change its arguments, which has happened in the sender.
                    if not is_named_tuple(cls):
                        return cls(value)
                    return tuple.__new__(cls, value) if self.has_shape(value) else value
        return value

    def has_tags(self, plain: Any) -> bool:
        """Return False if a dictionary has another value in a field that is annotated with `Literal`."""
        tags = self.fields.items() if type(plain) is dict else ()
        return all(field.check(plain[name]) for name, field in tags if field.options and field.check and name in plain)


ANY: Final = find_converter(Any)


def _is_lost_class(cls: type) -> bool:
    is_plain_enum = issubclass(cls, Enum) and issubclass(cls, str | int | float)
    return is_plain_enum or is_named_tuple(cls) or cls in (Counter, OrderedDict)

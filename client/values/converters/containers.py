"""The converters for lists, tuples, sets and dictionaries.

A `Reading` says where a plain value comes from: `is_json` is true for any JSON, and `is_event` for a JSON message.
"""

import json
import typing
from collections import Counter, abc
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from datetime import timedelta
from functools import cached_property
from itertools import islice, repeat
from numbers import Number
from typing import Any, Final

from ....common.errors import InvalidArgument
from ..plain_values import UNRESTORABLE, Reading
from .base import COLLECTIONS, ITEMS_MAX, Analyse, Converter, Part

MAPPINGS: Final = (dict, abc.Mapping, abc.MutableMapping)
SEQUENCES: Final = (list, tuple, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)


class ItemsConverter(Converter):
    """Converts a list, a set or a tuple of any length."""

    @cached_property
    def _item(self) -> Converter:
        return self.arguments[0] if self.arguments else self._analyse(Any)

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if not isinstance(plain, COLLECTIONS):
            return super()._rebuild(plain, label, reading)
        items = self._rebuild_items(plain, label, reading)
        if self.cls in COLLECTIONS:
            return self.cls(items)
        return set(items) if self.cls in SETS else _get_base(plain)(items)

    def _rebuild_items(self, plain: Any, label: str, reading: Reading) -> Iterable[Any]:
        converter = self._item
        if converter.kept_types.issuperset(map(type, plain)):
            return typing.cast(Iterable[Any], plain)
        return [converter.rebuild(item, f"{label}[{index}]", reading) for index, item in enumerate(plain)]

    def has_shape(self, value: Any) -> bool:
        return super().has_shape(value) or (self.check is None and isinstance(value, COLLECTIONS))

    def list_parts(self, value: Any) -> Iterable[Part]:
        return zip(repeat(self._item), value) if isinstance(value, COLLECTIONS) else ()

    def restore(self, plain: Any, classes: Container[str]) -> Any:
        if not self.names_lost_class or type(plain) not in COLLECTIONS:
            return plain
        items = [converter.restore(item, classes) for converter, item in self.list_parts(plain)]
        return type(plain)(items) if items else plain

    def arrives_unchanged(self, value: Any) -> bool:
        if type(value) is not self.cls or self.cls not in (list, tuple):
            return False
        return self._item.kept_types.issuperset(map(type, value)) or all(map(self._item.arrives_unchanged, value))


class FixedTupleConverter(ItemsConverter):
    """Converts a tuple with one annotation for each item."""

    def _rebuild_items(self, plain: Any, label: str, reading: Reading) -> Iterable[Any]:
        if len(plain) != len(self.arguments):
            raise self.describe_mismatch(plain, label)
        parts = enumerate(zip(self.arguments, plain, strict=True))
        return [converter.rebuild(item, f"{label}[{index}]", reading) for index, (converter, item) in parts]

    def list_parts(self, value: Any) -> Iterable[Part]:
        has_shape = isinstance(value, list | tuple) and len(value) == len(self.arguments)
        return zip(self.arguments, value, strict=True) if has_shape else ()

    def arrives_unchanged(self, value: Any) -> bool:
        has_shape = type(value) is tuple and len(value) == len(self.arguments)
        return has_shape and all(converter.arrives_unchanged(item) for converter, item in self.list_parts(value))


class MappingConverter(Converter):
    """Converts a dictionary with annotations for its keys and its values."""

    @cached_property
    def _key(self) -> Converter:
        return self.arguments[0] if self.arguments else self._analyse(Any)

    @cached_property
    def _item(self) -> Converter:
        return self.arguments[1] if len(self.arguments) > 1 else self._analyse(Any)

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        """Return a new dictionary whose keys and values are converted to their annotated types.

        Any value other than a dictionary is left to the base class, which checks it.
        """
        if not isinstance(plain, dict):
            return super()._rebuild(plain, label, reading)
        # Values of these exact types need no conversion.
        key_types = self._key.kept_types
        item_types = self._item.kept_types
        rebuilt = {}
        for plain_key, item in plain.items():
            key = plain_key
            if type(key) not in key_types:
                key = self._rebuild_key(key, f"a key of {label}", reading)
            if type(item) not in item_types:
                item = self._item.rebuild(item, f"{label}[{plain_key!r}]", reading)
            rebuilt[key] = item
        return rebuilt

    def _rebuild_key(self, key: Any, label: str, reading: Reading) -> Any:
        """Convert a key to its annotated type. Raises InvalidArgument.

        JSON has only strings as keys, so a string may stand for a number or for the number of an enum member.
        """
        if reading.is_json and isinstance(key, str) and self._key.annotation is int:
            key = int(key)
        elif reading.is_event and isinstance(key, str) and self._key.cls is timedelta:
            with suppress(ValueError):  # A duration may also be written as "10m".
                key = float(key)
        try:
            return self._key.rebuild(key, label, reading)
        except InvalidArgument:
            # Try again with the key parsed as JSON, which turns "1" into 1 and "true" into True.
            if reading.is_event:
                with suppress(json.JSONDecodeError):
                    return self._key.rebuild(json.loads(key), label, reading)
            raise

    def has_shape(self, value: Any) -> bool:
        return isinstance(value, dict) and (self.check is None or self.check(value))

    def list_parts(self, value: Any) -> Iterator[Part]:
        if isinstance(value, dict):
            for key, item in value.items():
                yield self._key, key
                yield self._item, item

    def restore(self, plain: Any, classes: Container[str]) -> Any:
        if not self._has_part_with_lost_class or type(plain) is not dict:
            return plain
        return {self._key.restore(key, classes): self._item.restore(item, classes) for key, item in plain.items()}

    def is_left_plain(self, value: Any) -> bool:
        return any(converter.is_left_plain(part) for converter, part in islice(self.list_parts(value), 2 * ITEMS_MAX))

    def arrives_unchanged(self, value: Any) -> bool:
        if type(value) is not dict or str not in self._key.kept_types:
            return False
        return all(type(key) is str and self._item.arrives_unchanged(item) for key, item in value.items())


class DictSubclassConverter(MappingConverter):
    """Converts a `Counter` or an `OrderedDict`. A task gets the class only if its sender has passed one."""

    def __init__(self, annotation: Any, analyse: Analyse) -> None:
        super().__init__(annotation, analyse)
        self.lost_class = self.cls.__name__

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if reading.is_event:
            if not isinstance(plain, dict):
                raise self.describe_mismatch(plain, label)
            return self.cls(super()._rebuild(plain, label, reading))
        if self.lost_class in reading.classes and self.can_restore(plain):
            with suppress(InvalidArgument):  # The items have never been checked, so they must not be refused.
                return self.cls(super()._rebuild(plain, label, reading))
        return self.restore(plain, reading.classes) if reading.classes else plain

    def has_shape(self, value: Any) -> bool:
        if not isinstance(value, dict):
            return False
        return self.cls is not Counter or all(isinstance(count, Number) for count in islice(value.values(), ITEMS_MAX))

    def can_restore(self, plain: Any) -> bool:
        return type(plain) is dict

    def restore(self, plain: Any, classes: Container[str]) -> Any:
        plain = super().restore(plain, classes)
        return self.cls(plain) if self.lost_class in classes and self.can_restore(plain) else plain

    def arrives_unchanged(self, value: Any) -> bool:
        return False


class SubclassConverter(Converter):
    """Stands for any other subclass of a built-in container, such as `defaultdict`. Its values lose their class."""

    def __init__(self, annotation: Any, analyse: Analyse) -> None:
        super().__init__(annotation, analyse)
        self.lost_class = UNRESTORABLE + self.cls.__name__

    def has_shape(self, value: Any) -> bool:
        return self.has_lost_class(value) or isinstance(value, self.cls)

    def has_lost_class(self, value: Any) -> bool:
        return type(value) in (dict, list, tuple) and issubclass(self.cls, type(value))


def _get_base(collection: Any) -> Any:
    """Return the built-in class of a collection. The constructor of a subclass may take other arguments."""
    return next(cls for cls in COLLECTIONS if isinstance(collection, cls))

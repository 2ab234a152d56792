"""Prepares parsed JSON for its conversion, by walking through it beside the annotation.

pydantic converts a whole model at once, so whatever its fields need has to happen before.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, time
from functools import lru_cache
from itertools import count
from typing import Any

from ...protocol.digits import drop_digits
from .converter import MAPPINGS, SEQUENCES, Converter
from .event_zones import read_zoned_time
from .plain_values import cache_by_class


def drop_unused_digits(plain: Any, converters: Iterable[Converter]) -> Any:
    """Return a copy of a value with plain floats wherever its annotations have no `Decimal`."""
    members = _expand(converters)
    if members and not any(member.has_decimals for member in members):
        return drop_digits(plain)
    if type(plain) is list:
        return [drop_unused_digits(item, _find_item(members, index)) for index, item in enumerate(plain)]
    if type(plain) is dict:
        return {key: drop_unused_digits(item, _find_value(members, key)) for key, item in plain.items()}
    return plain


class EventPreparation:
    """One pass through parsed JSON that gives times their zones, and pydantic's classes the keys that they read."""

    def __init__(self, zones: Mapping[int, str]) -> None:
        self._zones = zones
        self._positions = count()

    def prepare(self, plain: Any, converters: Iterable[Converter]) -> Any:
        """Return a prepared copy of a value. `converters` has the annotations that may apply to it."""
        if type(plain) is str:
            zone = self._zones.get(next(self._positions))
            return read_zoned_time(plain, zone) if zone and any(map(_is_time, _expand(converters))) else plain
        if type(plain) is list:
            members = _expand(converters)
            return [self.prepare(item, _find_item(members, index)) for index, item in enumerate(plain)]
        return self._prepare_object(plain, _expand(converters)) if type(plain) is dict else plain

    def _prepare_object(self, plain: dict[str, Any], members: list[Converter]) -> dict[Any, Any]:
        mappings = [member for member in members if member.cls in MAPPINGS]
        records = [member for member in members if member.fields]
        prepared = {}
        for key, item in plain.items():
            prepared_key = self.prepare(key, [mapping.get_argument(0) for mapping in mappings])
            prepared[prepared_key] = self.prepare(item, _find_value(members, key))

        # In a union, assume that the class with the most similar keys has written the object.
        candidates = (record for record in records if record.has_tags(plain))
        writer = min(candidates, key=lambda record: len(_list_keys(record).keys() ^ plain.keys()), default=None)
        if writer is None or (mappings and not plain.keys() <= _list_keys(writer).keys()):
            return prepared
        for key, input_key in _find_output_keys(writer.cls).items():
            if key in prepared and input_key not in prepared:
                item = prepared.pop(key)
                prepared |= {} if input_key is None else {input_key: item}
        return prepared


def _expand(converters: Iterable[Converter]) -> list[Converter]:
    """Return the converters, and the members of each union and the root of each `RootModel` among them."""
    expanded = [*converters]
    for converter in expanded:  # The list grows during the loop.
        is_root = getattr(converter.cls, "__pydantic_root_model__", False)
        inner = converter.members if converter.is_union else converter.fields.values() if is_root else ()
        expanded += [member for member in inner if member not in expanded]
    return expanded


def _is_time(converter: Converter) -> bool:
    # pydantic's annotations such as `AwareDatetime` are not subclasses of `datetime`.
    return converter.is_subclass(datetime, time) or getattr(converter.cls, "__name__", "").endswith("Datetime")


def _find_item(members: list[Converter], index: int) -> list[Converter]:
    """Return the converters that these annotations have for an item of a list."""
    converters = []
    for member in members:
        if member.cls in SEQUENCES:
            converters.append(member.get_argument(index if member.is_fixed_tuple else 0))
        elif member.is_subclass(tuple):  # This is a named tuple.
            converters += [*member.fields.values()][index : index + 1]
    return converters


def _find_value(members: list[Converter], key: str) -> list[Converter]:
    """Return the converters that these annotations have for a value of an object."""
    converters = (
        member.get_argument(1) if member.cls in MAPPINGS else _list_keys(member).get(key) or member.fields.get(key)
        for member in members
    )
    return [converter for converter in converters if converter is not None]


@lru_cache(maxsize=1_000)
def _list_keys(record: Converter) -> dict[str, Converter | None]:
    """Return the converter for each key that a class writes, or None for a computed field."""
    fields = getattr(record.cls, "__pydantic_fields__", {})
    keys: dict[str, Converter | None] = dict.fromkeys(list_computed_keys(record.cls).values())
    for name, converter in record.fields.items():
        keys[getattr(fields.get(name), "serialization_alias", None) or name] = converter
    return keys


def list_computed_keys(cls: Any) -> dict[str, str]:
    """Return the key in JSON for the name of each computed field."""
    computed_fields = cls.__pydantic_decorators__.computed_fields if hasattr(cls, "__pydantic_decorators__") else {}
    return {name: field.info.alias or name for name, field in computed_fields.items()}


@cache_by_class
def _find_output_keys(cls: Any) -> dict[str, str | None]:
    """Return the keys that a class of pydantic writes but does not read, each with the key that it reads, or None."""
    config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})
    output_keys: dict[str, str | None] = dict.fromkeys(list_computed_keys(cls).values())
    read_keys = set()
    for name, field in getattr(cls, "__pydantic_fields__", {}).items():
        alias = (field.validation_alias if config.get("validate_by_alias", True) else None) or name
        input_keys = [key for key in getattr(alias, "choices", [alias]) if type(key) is str]
        input_keys += [name] * bool(config.get("validate_by_name") or config.get("populate_by_name"))
        read_keys.update(input_keys)
        if input_keys:
            output_keys[field.serialization_alias or name] = input_keys[0]
    return {key: input_key for key, input_key in output_keys.items() if key not in read_keys}


@lru_cache(maxsize=1_000)
def has_output_keys(converter: Converter) -> bool:
    """Return whether an annotation has a class that writes keys which it does not read."""
    return any(part.fields and _find_output_keys(part.cls) for part in converter._walk())

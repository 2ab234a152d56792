"""Lets pydantic write its own models and dataclasses for an event, with every computed field that has a JSON value."""

import math
import sys
from collections import deque
from functools import partial
from typing import Any

from ...common.library_values import is_numpy_scalar
from .event_declarations import select_sent_fields
from .plain_values import cache_by_class, is_record
from .prepared_json import list_computed_keys


@cache_by_class
def find_serializer(cls: type) -> Any:
    return vars(cls).get("__pydantic_serializer__")


def convert_number(value: Any) -> Any:
    """Return the Python number or boolean for one of NumPy. Raises TypeError for any other value."""
    if is_numpy_scalar(value, "biuf"):
        return float(value) if value.dtype.kind == "f" else value.item()
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def dump_model(model: Any) -> Any:
    """Return the JSON values of a model. A computed field that fails is left out, as the reader computes it again."""
    # Only the form for a round trip can be read back, but it lacks the computed fields.
    plain = _dump(model, round_trip=True)
    try:
        fuller = _dump(model)
    except Exception:  # A property may raise anything. Any other cause raises its error again.
        exclude = _find_failing_fields(model)
        fuller = plain if exclude is True else _dump(model, exclude=exclude)
    return _add_missing(plain, fuller)


def has_nan(model: Any) -> bool:
    """Return whether a model has NaN or an infinite number that none of its serializers replaces."""
    serializer = _build_nan_serializer(type(model))
    return not _is_finite(serializer.to_python(model, mode="json", round_trip=True, fallback=repr))


@cache_by_class
def _build_nan_serializer(cls: Any) -> Any:
    """Return a serializer that keeps NaN where that of the class writes null."""
    config = {"ser_json_inf_nan": "constants", "ser_json_bytes": "hex"}  # Not all bytes are UTF-8.
    return sys.modules["pydantic_core"].SchemaSerializer(cls.__pydantic_core_schema__, config)


def _dump(model: Any, **options: Any) -> Any:
    dump = getattr(model, "model_dump", None) or partial(find_serializer(type(model)).to_python, model)
    try:
        return dump(mode="json", by_alias=True, **options)
    except ValueError:  # The first attempt has no `fallback`, because a class's own `model_dump` may not accept it.
        return dump(mode="json", by_alias=True, fallback=convert_number, **options)


def _find_failing_fields(value: Any) -> Any:
    """Return pydantic's option `exclude` for the computed fields that raise an exception, at any depth."""
    if getattr(type(value), "__pydantic_root_model__", False):
        return _find_failing_fields(value.root)
    if isinstance(value, set | frozenset):  # Its items cannot be addressed, so it stays without computed fields.
        return any(map(_find_failing_fields, value))

    parts = select_sent_fields(value) if is_record(type(value)) else value
    if isinstance(parts, list | tuple | deque):
        parts = dict(enumerate(parts))
    if not isinstance(parts, dict):
        return {}
    failing = {key: exclude for key, part in parts.items() if (exclude := _find_failing_fields(part))}
    for name in list_computed_keys(type(value)):
        try:
            find_serializer(type(value)).to_python(value, mode="json", include={name}, fallback=convert_number)
        except Exception:
            failing[name] = True
    return failing


def _add_missing(plain: Any, fuller: Any) -> Any:
    """Return `plain` with the keys that only `fuller` has, at any depth, unless they have NaN."""
    if plain == fuller or type(plain) is not type(fuller):
        return plain
    if type(plain) is dict:
        writable = {key: item for key, item in fuller.items() if key in plain or _is_finite(item)}
        return writable | {key: _add_missing(item, fuller.get(key)) for key, item in plain.items()}
    has_same_items = type(plain) is list and len(plain) == len(fuller)
    return [*map(_add_missing, plain, fuller, strict=True)] if has_same_items else plain


def _is_finite(plain: Any) -> bool:
    if isinstance(plain, dict | list):
        return all(map(_is_finite, plain.values() if isinstance(plain, dict) else plain))
    return not isinstance(plain, float) or math.isfinite(plain)

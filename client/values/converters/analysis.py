"""Analyses each annotation once, and chooses its converter."""

import dataclasses
import logging
import os
import typing
from collections import Counter, OrderedDict
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from ..annotations import expand, is_named_tuple, is_time_of_pandas, is_typed_dict, resolve_alias, unwrap
from ..plain_values import is_model
from . import containers, records, scalars
from .base import Converter, NewerForm
from .unions import UnionConverter

log = logging.getLogger("penstock")

CACHED_MAX: Final = 5_000

_converters: dict[Any, Converter] = {}


def analyse(annotation: Any) -> Converter:
    """Return the converter of an annotation. An annotation that cannot be analysed accepts every value."""
    try:
        # The cache key includes the `repr`, because `A | B` equals `B | A`, but the order decides how a value is read.
        key = annotation if isinstance(annotation, type) else (annotation, repr(annotation))
        converter = _converters.get(key)
    except Exception:  # An annotation may be any object, such as a list, which cannot be a key.
        return _make_converter(annotation)
    if converter is None:
        if len(_converters) >= CACHED_MAX:
            _converters.clear()
        converter = _converters[key] = _make_converter(annotation)
    return converter


def _make_converter(annotation: Any) -> Converter:
    """Create the converter of an annotation, looking through aliases and wrappers such as `Annotated`.

    Forms that releases before 0.10.0 did not understand are wrapped in a `NewerForm`, together with the converter that
    those releases used.
    """
    try:
        if (resolved := resolve_alias(annotation)) is not None:  # An alias with names in quotes.
            return NewerForm(_make_converter(resolved), _make_converter(annotation.__value__))
        if (inner := unwrap(annotation)) is not annotation:
            return _make_converter(inner)
        if (expanded := expand(annotation)) is not annotation:  # `ReadOnly[...]`, or an alias with arguments.
            return NewerForm(_make_converter(expanded), analyse(Any))
        converter_class = _choose_class(annotation)
        converter = converter_class(annotation, analyse)  # It calls `analyse` for the parts of the annotation.
    except Exception:  # For example, an alias names a class that does not exist at run time.
        log.debug("values are neither checked nor converted for an annotation", exc_info=True)
        return Converter(Any, analyse)

    # A TypedDict that `typing` does not recognize comes from `typing_extensions`.
    if isinstance(converter, records.TypedDictConverter) and not typing.is_typeddict(converter.cls):
        return NewerForm(converter, analyse(Any))
    return converter


def _choose_class(annotation: Any) -> type[Converter]:
    """Return the converter class for an annotation. The base class `Converter` only checks values."""
    cls = typing.get_origin(annotation) or annotation
    arguments = typing.get_args(annotation)
    if cls is typing.Union:
        return UnionConverter
    if cls is typing.Literal:
        return scalars.LiteralConverter
    if not isinstance(cls, type):
        return Converter

    # `tuple[int, str]` has a fixed length, unlike `tuple[int, ...]`.
    if cls is tuple and arguments and arguments[1:] != (...,):
        return containers.FixedTupleConverter
    if cls in containers.SEQUENCES or cls in containers.SETS:
        return containers.ItemsConverter
    if cls in containers.MAPPINGS and len(arguments) == 2:
        return containers.MappingConverter
    if cls in (Counter, OrderedDict):
        return containers.DictSubclassConverter
    return _choose_for_class(cls)


def _choose_for_class(cls: type) -> type[Converter]:
    """Return the converter class for a class that is not a standard container. The first matching test decides."""
    if is_time_of_pandas(cls):
        return scalars.PandasTimeConverter
    if is_model(cls):
        return scalars.ModelConverter
    if issubclass(cls, Enum):
        return scalars.EnumConverter
    if dataclasses.is_dataclass(cls):
        return records.DataclassConverter
    if is_typed_dict(cls):
        return records.TypedDictConverter
    if is_named_tuple(cls):
        return records.NamedTupleConverter
    if issubclass(cls, Decimal):
        return scalars.DecimalConverter
    if cls is os.PathLike or issubclass(cls, UUID | PurePath):
        return scalars.TextConverter
    if cls in (datetime, date, time, timedelta):
        return scalars.TimeConverter
    if cls is not dict and issubclass(cls, dict | list | tuple):
        return containers.SubclassConverter
    return Converter

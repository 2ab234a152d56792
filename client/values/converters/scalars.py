"""The converters for values without annotated parts: literals, enums, models, numbers as text, paths and times."""

import json
import logging
import os
import typing
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from pathlib import Path
from time import monotonic
from typing import Any
from uuid import UUID

from ....common.units import duration_ms
from ..plain_values import Reading, knows_names, merge_parts, restore_unset, to_plain
from .base import COLLECTIONS, JSON_SCALARS, Analyse, Converter

log = logging.getLogger("penstock")


class LiteralConverter(Converter):
    def __init__(self, annotation: Any, analyse: Analyse) -> None:
        super().__init__(annotation, analyse)
        self._options = [(option, to_plain(option)) for option in typing.get_args(annotation)]
        self._members = [option for option, _ in self._options if isinstance(option, Enum)]
        self.converts = bool(self._members)

    @cached_property
    def arguments(self) -> list[Converter]:
        return []

    @property
    def is_plain_enum(self) -> bool:
        return self.converts

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        equal = [pair for pair in self._options if pair[0] is plain or pair[1] == plain]
        if not equal:
            raise self.describe_mismatch(plain, label)
        # The option of the same type comes first, because 1 and True are equal.
        return next((option for option, plain_option in equal if type(plain_option) is type(plain)), equal[0][0])

    def has_shape(self, value: Any) -> bool:
        return self.converts or super().has_shape(value)

    def is_left_plain(self, value: Any) -> bool:
        return value is not None and len(self._members) == len(self._options)

    def arrives_unchanged(self, value: Any) -> bool:
        return type(value) is str and not self.converts and value in typing.get_args(self.annotation)


class ClassConverter(Converter):
    """The base of the converters for classes that JSON cannot express."""

    converts = True

    def has_shape(self, value: Any) -> bool:
        return not isinstance(value, (dict, *COLLECTIONS))

    def is_left_plain(self, value: Any) -> bool:
        return isinstance(value, str | int | float | dict | list)


class EnumConverter(ClassConverter):
    @property
    def is_plain_enum(self) -> bool:
        return issubclass(self.cls, str | int | float)

    def has_shape(self, value: Any) -> bool:
        return True

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        return self.cls(tuple(plain) if isinstance(plain, list) else plain)

    def arrives_unchanged(self, value: Any) -> bool:
        return type(value) is self.cls and type(value.value) in JSON_SCALARS and self.cls(value.value) is value


class ModelConverter(ClassConverter):
    """Lets a model of pydantic validate its own fields."""

    def has_shape(self, value: Any) -> bool:
        return True

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if type(plain) is self.cls:
            return plain
        if reading.is_event:
            return self.cls.model_validate_json(json.dumps(plain))
        options = {"by_name": True, "by_alias": False} if knows_names(self.cls) and not reading.is_json else {}
        model = self.cls.model_validate(plain, strict=False, **options)
        merge_parts(plain, model, restore_unset)
        return model


class TextConverter(ClassConverter):
    """Converts strings to UUIDs and paths."""

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if type(plain) is str:
            return Path(plain) if self.cls is os.PathLike else self.cls(plain)
        is_checked = reading.is_json or self.cls is not os.PathLike
        if is_checked and not isinstance(plain, self.cls):
            raise self.describe_mismatch(plain, label)
        return plain

    def arrives_unchanged(self, value: Any) -> bool:
        return type(value) is self.cls and self.cls in (UUID, Decimal)


class DecimalConverter(TextConverter):
    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if type(plain) is float and (abs(plain) >= 1e15 or len(Decimal(str(plain)).as_tuple().digits) > 15):
            _warn_of_float(label.partition("[")[0], int(monotonic()))
        return super()._rebuild(str(plain) if type(plain) in (int, float) else plain, label, reading)


@lru_cache
def _warn_of_float(label: str, second: int) -> None:
    """Log the warning at most once a second, because a whole array may have such numbers."""
    log.warning('%s was read as a float, which may have lost digits: give it as a string, such as "1.10"', label)


class TimeConverter(ClassConverter):
    """Converts to the classes of the module `datetime`. A job's body can hold them, but JSON cannot."""

    converts = False
    is_time = True

    def has_shape(self, value: Any) -> bool:
        return isinstance(value, (str, self.cls)) or (self.cls is timedelta and isinstance(value, int | float))

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        """Convert a string or a number to the annotated time class.

        A number is a duration in seconds. It is rounded to milliseconds, except in an event (a JSON message). A value
        of another type is refused only if it comes from JSON or if `reading.checks_times` is set.
        """
        if self.cls is timedelta and type(plain) in (int, float) and reading.is_event:
            return timedelta(seconds=plain)
        if self.cls is timedelta and type(plain) in (str, int, float):
            return timedelta(milliseconds=duration_ms(plain, label))
        if type(plain) is str:
            return self.cls.fromisoformat(plain)
        if (reading.is_json or reading.checks_times) and not isinstance(plain, self.cls):
            raise self.describe_mismatch(plain, label)
        return plain

    def arrives_unchanged(self, value: Any) -> bool:
        if type(value) is not self.cls:
            return False
        return self.cls is date or (self.cls is datetime and (value.tzinfo is None or type(value.tzinfo) is timezone))


class PandasTimeConverter(ClassConverter):
    """Converts Python's times to `Timestamp` and `Timedelta`."""

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if reading.is_event:
            base = datetime if issubclass(self.cls, datetime) else timedelta
            plain = self._analyse(base).rebuild(plain, label, reading)
        return self.cls(plain) if isinstance(plain, datetime | timedelta) else plain

    def is_left_plain(self, value: Any) -> bool:
        return isinstance(value, datetime | timedelta)

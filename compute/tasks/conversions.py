"""Converts the arguments of a task's jobs, in the submitter and in the pool.

The submitter *converts* objects such as dataclasses to *plain* values and sets the header TYPED, and the pool
*rebuilds* them from the annotations. If a named tuple or a `Counter` is annotated, it is sent plain too, and the header
CLASSES lets the pool *restore* its class. These plain forms are preferred even where `pack` could carry the class,
because the ids of reusable results are digests of them. A `Reading` says how the pool reads a plain value.
"""

import types
from collections import deque
from collections.abc import Collection, Container, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property
from itertools import product
from pathlib import PurePath
from typing import Any, Final, NamedTuple, cast

from ...client.values.annotations import is_time_of_pandas
from ...client.values.converter import ANY, Converter
from ...client.values.plain_values import (
    BUILT_INS,
    COLLECTIONS,
    EVERYTHING,
    JSON,
    NEWER_FORMS,
    PACKED,
    SCALARS,
    TEXT,
    Reading,
    can_travel,
    difference,
    fields_of,
    is_record,
    to_plain,
)
from ...client.values.rebuilding import FEWEST_FIELDS, convert_checked
from ...common.errors import InvalidArgument
from ...protocol.digits import drop_digits
from ...protocol.values import pack_plain
from .built_in_values import simplify
from .retry_later import blame_argument

type Arguments = Mapping[str, Any]
type Classes = Mapping[str, frozenset[str]]  # For each parameter, the `Reading.classes` of its argument.

NO_CLASSES: Final[Classes] = types.MappingProxyType({})
FROM_CALLER: Final = JSON._replace(converts_arrays=True)  # How `typed=True` reads the values of a Python caller.
_CONVERTED_ROW: Final = PACKED._replace(classes=EVERYTHING)
_FORMS: Final = [*product((False, True), FEWEST_FIELDS)]  # The plain form first, and then the form with classes.


class PreparedCall(NamedTuple):
    """A call's `arguments` as its function will get them, and the `body` and the headers of its job."""

    arguments: Arguments
    body: Arguments
    is_converted: bool = False
    classes: Classes = NO_CLASSES


class Conversions:
    """The conversions of one task's arguments. All methods raise InvalidArgument for a value that does not fit."""

    def __init__(
        self, task: str, converters: Mapping[str, Converter], names: Container[str], kwargs: str, typed: bool | None
    ) -> None:
        """`converters` are by parameter. An argument that is not among the `names` goes to the parameter `kwargs`."""
        self._task = task
        self._converters = converters
        self._names = names
        self._kwargs = kwargs
        self._typed = typed
        self.rebuilt = {
            name: converter for name, converter in converters.items() if typed or converter.needs_rebuilding
        }
        self.nullable: Collection[str] = ()  # The parameters whose default is None.
        self.decorated: Collection[str] = ()  # The parameters whose arguments a decorator may convert by itself.

    # The fields of a dataclass may name classes that are defined later, so these properties wait for their first use.

    @cached_property
    def restored(self) -> dict[str, Converter]:
        """The converters that name a class which can be restored, such as a named tuple."""
        return {name: converter for name, converter in self._converters.items() if converter.named_classes}

    @cached_property
    def for_text(self) -> Mapping[str, Converter]:
        """The converters of the arguments that are converted if somebody has written them."""
        if self._typed is not None:
            return self._converters if self._typed else {}
        converters = self._converters.items()
        return {
            name: converter for name, converter in converters if converter.converts_text and name not in self.decorated
        }

    @cached_property
    def has_decimals(self) -> bool:
        return any(converter.has_decimals for converter in self.for_text.values())

    def get_parameter(self, name: str) -> str:
        """Return the name of the parameter that takes an argument."""
        return name if name in self._names else self._kwargs

    def simplify(self, arguments: Arguments) -> Arguments:
        """Give arguments the built-in classes that their annotations ask for. Return `arguments` if none changes."""
        if SCALARS.issuperset(map(type, arguments.values())):
            return arguments
        changes = {}
        for name, value in arguments.items():
            with suppress(RecursionError):  # A value that contains itself is refused when it is packed.
                if (simplified := simplify(self._converters.get(self.get_parameter(name), ANY), value)) is not value:
                    changes[name] = simplified
        return {**arguments, **changes} if changes else arguments

    # -- the submitter -------------------------------------------------------------------------------------------------

    def prepare(self, passed: Arguments) -> PreparedCall:
        """Return the job for the arguments that a Python caller has passed."""
        arguments = self.simplify(passed)
        if arguments is passed and not (self.rebuilt or self.restored):
            self._refuse_records(arguments)
            return PreparedCall(arguments, arguments)

        # Turn plain input, such as a dictionary for a dataclass, into the annotated types.
        received = self.rebuild(arguments, FROM_CALLER) if self._typed else arguments
        if any(self._needs_conversion(name, value, arguments[name]) for name, value in passed.items()):
            try:
                return self._convert(received, ())
            except InvalidArgument:
                # The pool would change a value, for example a string that was passed for a `Decimal`. That is accepted
                # only if the arguments cannot be sent as they are, and if the pool's value is equal.
                if not can_travel(arguments):
                    return self._convert(received, BUILT_INS)

        self._refuse_records(arguments)
        body = dict(arguments)
        classes: dict[str, frozenset[str]] = {}
        for name, value in arguments.items() if self.restored or self._typed else ():
            body[name] = self._drop_classes(name, value, classes)
        return PreparedCall(received, body, False, classes)

    def _needs_conversion(self, name: str, value: Any, simplified: Any) -> bool:
        if self.get_parameter(name) not in self.rebuilt:
            return isinstance(value, PurePath) and simplified is not value  # Stored ids have TYPED for such a string.
        return type(value) not in SCALARS and (is_record(type(value)) or not can_travel(value, pack_plain))

    def _refuse_records(self, arguments: Arguments) -> None:
        """Refuse a dataclass or model that would not be rebuilt, with a better hint than that of `pack`."""
        for name, value in arguments.items():
            if type(value) not in BUILT_INS and is_record(type(value)) and self.get_parameter(name) not in self.rebuilt:
                convert_checked(value, ANY, f"{self._task}: {name}", [PACKED], _FORMS[-1:])

    def _convert(self, arguments: Arguments, loose: Container[type]) -> PreparedCall:
        """Return a job with the header TYPED. `loose` has the classes that the pool may change to annotated ones."""
        self._refuse_records(arguments)
        body = {}
        classes: dict[str, frozenset[str]] = {}
        for name, value in arguments.items():
            parameter = self.get_parameter(name)
            if (converter := self.rebuilt.get(parameter)) is None:
                body[name] = self._drop_classes(name, value, classes)
                continue

            # Find the first reading with which the pool would get the same value back.
            names = frozenset(cls.__name__ for cls in _find_classes(converter, value))
            choices = [names | {NEWER_FORMS}, names] if converter.has_newer_form else [names]
            readings = [PACKED._replace(classes=choice) for choice in choices if choice] + [PACKED]
            body[name], reading = convert_checked(value, converter, f"{self._task}: {name}", readings, _FORMS, loose)
            if reading.classes:
                classes[parameter] = classes.get(parameter, frozenset()) | cast(frozenset[str], reading.classes)
        return PreparedCall(arguments, body, True, classes)

    def _drop_classes(self, name: str, value: Any, classes: dict[str, frozenset[str]]) -> Any:
        """Return the plain form of a value if the pool would restore it, and add its classes to `classes`.

        Otherwise return the value itself, which carries its classes.
        """
        parameter = self.get_parameter(name)
        converter = self._converters.get(parameter, ANY)
        lost_classes = _find_classes(converter, value)
        # The arguments of `**kwargs` share their entry, so one of them could give its class to another.
        if parameter != name or not (lost_classes or (self._typed and is_time_of_pandas(type(value)))):
            return value

        entry = {parameter: frozenset(cls.__name__ for cls in lost_classes)}
        with suppress(InvalidArgument, RecursionError, TypeError, ValueError):
            plain = {name: to_plain(value)}
            arrived = self.rebuild(plain, FROM_CALLER, entry) if self._typed else self.restore(plain, entry)
            if not difference(value, arrived[name], name):
                classes |= entry
                # Without `typed`, the plain value of an enum must not share the id of its member. The header still
                # helps a pool that knows the enum under another name.
                has_members = not self._typed and any(issubclass(cls, Enum) for cls in lost_classes)
                return value if has_members else plain[name]
        return value

    def is_read_differently(self, arguments: Arguments, is_text: bool) -> bool:
        """Return whether the pool converts these plain arguments in a way in which 0.10.0 has not."""
        if not (self.for_text if is_text else self._typed):
            return False
        with suppress(InvalidArgument):
            before = self.rebuild(arguments, JSON) if self._typed else arguments
            now = self.from_text(arguments) if is_text else self.rebuild(arguments, FROM_CALLER)
            return [*_iter_classes(before)] != [*_iter_classes(now)]
        return True

    # -- the pool ------------------------------------------------------------------------------------------------------

    def rebuild(self, arguments: Arguments, reading: Reading, classes: Classes = NO_CLASSES) -> dict[str, Any]:
        """Rebuild the arguments that need it, and restore the `classes` of all arguments."""
        rebuilt = dict(arguments)
        for name, value in arguments.items():
            parameter = self.get_parameter(name)
            if (converter := self.rebuilt.get(parameter)) is not None:
                own_reading = reading._replace(classes=classes[parameter]) if parameter in classes else reading
                rebuilt[name] = self._rebuild_argument(converter, name, value, own_reading)
            elif parameter in classes and parameter in self.restored:
                rebuilt[name] = self.restored[parameter].restore(value, classes[parameter])
        return rebuilt

    def restore(self, arguments: Arguments, classes: Classes) -> dict[str, Any]:
        """Give arguments the classes with which they were passed. Nothing else is converted."""
        restored = dict(arguments)
        for name, value in arguments.items() if classes else ():
            parameter = self.get_parameter(name)
            if parameter in classes and parameter in self.restored:
                restored[name] = self.restored[parameter].restore(value, classes[parameter])
        return restored

    def from_text(self, arguments: Arguments, is_converted: bool = False) -> dict[str, Any]:
        """Convert arguments that somebody has written. Their floats may be `WrittenFloat`s.

        `is_converted` says that the submitter has read them from a table with this task, and has set the header TYPED.
        """
        converted = {}
        for name, value in arguments.items():
            parameter = self.get_parameter(name)
            converter = self.for_text.get(parameter, ANY)
            if is_converted and parameter in self.rebuilt:
                converted[name] = self._rebuild_argument(self.rebuilt[parameter], name, value, _CONVERTED_ROW)
            else:
                value = value if converter.has_decimals else drop_digits(value)
                converted[name] = value if converter is ANY else self._rebuild_argument(converter, name, value, TEXT)
        return converted

    def _rebuild_argument(self, converter: Converter, name: str, value: Any, reading: Reading) -> Any:
        if value is None and name in self.nullable:  # People write `path: Path = None`.
            return None
        try:
            return converter.rebuild(value, f"{self._task}: {name}", reading)
        except InvalidArgument as error:
            blame_argument(error, name)
            raise


def _find_classes(converter: Converter, value: Any) -> frozenset[type]:
    """Return the classes that can be restored, and that both the annotation and the value have."""
    with suppress(RecursionError):  # A value that contains itself is refused when it is packed.
        if converter.named_classes:
            return converter.named_classes.intersection(_iter_classes(value))
    return frozenset()


def _iter_classes(value: Any) -> Iterator[type]:
    yield type(value)
    parts = fields_of(value) if is_record(type(value)) else value
    if isinstance(parts, (dict, deque, *COLLECTIONS)):
        for part in [*parts, *parts.values()] if isinstance(parts, dict) else parts:
            yield from [type(part)] if type(part) in SCALARS else _iter_classes(part)

"""Converts the arguments of a task's job to the types that its function gets. `call_bodies.py` is the submitter's side.

The submitter *converts* objects such as dataclasses to *plain* values and sets the header TYPED, and the pool
*rebuilds* them from the annotations. If a named tuple or a `Counter` is annotated, it is sent plain too, and the header
CLASSES lets the pool *restore* its class. A `Reading` says how the pool reads a plain value.
"""

import types
from collections.abc import Callable, Collection, Container, Mapping
from contextlib import suppress
from functools import cache, cached_property
from typing import Any, Final

from ...client.values.converter import ANY, Converter
from ...client.values.plain_values import (
    EVERYTHING,
    JSON,
    PACKED,
    SCALARS,
    TEXT,
    Reading,
)
from ...common.errors import InvalidArgument
from .built_in_values import simplify
from .retry_later import blame_argument

type Arguments = Mapping[str, Any]
type Classes = Mapping[str, frozenset[str]]  # For each parameter, the `Reading.classes` of its argument.

NO_CLASSES: Final[Classes] = types.MappingProxyType({})
FROM_CALLER: Final = JSON._replace(converts_arrays=True)  # How `typed=True` reads the values of a Python caller.
_OWN_PARSING_HINT: Final = "if the task parses its own text, declare it with typed=False"
_CONVERTED_ROW: Final = PACKED._replace(classes=EVERYTHING)


class Conversions:
    """The conversions of one task's arguments. All methods raise InvalidArgument for a value that does not fit."""

    def __init__(
        self, task: str, converters: Mapping[str, Converter], names: Container[str], kwargs: str, typed: bool | None
    ) -> None:
        """`converters` are by parameter. An argument that is not among the `names` goes to the parameter `kwargs`."""
        self.task = task
        self.converters = converters
        self._names = names
        self._kwargs = kwargs
        self.typed = typed
        self.rebuilt = {
            name: converter for name, converter in converters.items() if typed or converter.needs_rebuilding
        }
        self.nullable: Collection[str] = ()  # The parameters whose default is None.
        self.decorated: Collection[str] = ()  # The parameters whose arguments a decorator may convert by itself.

    # The fields of a dataclass may name classes that are defined later, so these properties wait for their first use.

    @cached_property
    def restored(self) -> dict[str, Converter]:
        """The converters that name a class which can be restored, such as a named tuple."""
        return {name: converter for name, converter in self.converters.items() if converter.named_classes}

    @cached_property
    def for_text(self) -> Mapping[str, Converter]:
        """The converters of the arguments that are converted if somebody has written them."""
        if self.typed is not None:
            return self.converters if self.typed else {}
        converters = self.converters.items()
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
                if (simplified := simplify(self.converters.get(self.get_parameter(name), ANY), value)) is not value:
                    changes[name] = simplified
        return {**arguments, **changes} if changes else arguments

    def rebuild(self, arguments: Arguments, reading: Reading, classes: Classes = NO_CLASSES) -> dict[str, Any]:
        """Rebuild the arguments that need it, and restore the `classes` of all arguments."""
        rebuilt = dict(arguments)
        for name, value in arguments.items():
            parameter = self.get_parameter(name)
            if (converter := self.rebuilt.get(parameter)) is not None:
                argument_reading = reading._replace(classes=classes[parameter]) if parameter in classes else reading
                rebuilt[name] = self._rebuild_argument(converter, name, value, argument_reading)
            elif parameter in classes and parameter in self.restored:
                rebuilt[name] = self.restored[parameter].restore(value, classes[parameter])
        return rebuilt

    def restore(self, arguments: Arguments, classes: Classes) -> dict[str, Any]:
        """Give arguments the classes with which they were passed. Nothing else is converted."""
        restored = dict(arguments)
        for name, value in arguments.items():
            parameter = self.get_parameter(name)
            if parameter in classes and parameter in self.restored:
                restored[name] = self.restored[parameter].restore(value, classes[parameter])
        return restored

    def from_text(self, arguments: Arguments, is_converted: bool = False) -> dict[str, Any]:
        """Convert arguments that somebody has written. Their floats may be `WrittenFloat`s.

        `is_converted` says that the submitter has read them from a table with this task, and has set the header TYPED.
        """
        from ...protocol.digits import drop_digits  # Imported late to keep the start of workers fast.

        converted = {}
        for name, value in arguments.items():
            parameter = self.get_parameter(name)
            converter = self.for_text.get(parameter, ANY)
            if is_converted and parameter in self.rebuilt:
                converted[name] = self._rebuild_argument(self.rebuilt[parameter], name, value, _CONVERTED_ROW)
            else:
                if not converter.has_decimals:  # Only a `Decimal` needs the digits that were written.
                    value = drop_digits(value)
                if converter is not ANY:
                    value = self._rebuild_argument(converter, name, value, TEXT)
                converted[name] = value
        return converted

    def _rebuild_argument(self, converter: Converter, name: str, value: Any, reading: Reading) -> Any:
        """Return an argument as its annotated type. An error names the argument, for the user and for the broker."""
        if value is None and name in self.nullable:  # People write `path: Path = None`.
            return None
        try:
            return _load_translation()(converter, value, f"{self.task}: {name}", reading)
        except InvalidArgument as error:
            if reading is TEXT and self.typed is None:
                error.hint = "; ".join(filter(None, [error.hint, _OWN_PARSING_HINT]))
            blame_argument(error, name)
            raise


@cache
def _load_translation() -> Callable[[Converter, Any, str, Reading], Any]:
    from ...client.values.translation import rebuild  # Most tasks have only plain values.

    return rebuild

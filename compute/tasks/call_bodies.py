"""Chooses the form in which a submitter sends the arguments of a call. `conversions.py` is the pool's side.

Plain forms are preferred even where `pack` could carry the class, because the ids of reusable results are digests of
them. Decision 73 has the order of the forms.

A "record" is a dataclass or a pydantic model, which is sent as a dictionary. The pool "rebuilds" the parameters in
`Conversions.rebuilt` from their annotations if the job has the header TYPED. It "restores" the class of a named tuple,
a `Counter` or an enum for those in `Conversions.restored`, if the header CLASSES names that class.
"""

from collections import Counter
from collections.abc import Container
from contextlib import suppress
from enum import Enum
from itertools import product
from pathlib import PurePath
from typing import Any, Final, NamedTuple, cast

from ...client.values.annotations import is_time_of_pandas
from ...client.values.converter import ANY, Converter
from ...client.values.differences import difference
from ...client.values.plain_values import (
    BUILT_INS,
    JSON,
    NEWER_FORMS,
    PACKED,
    SCALARS,
    can_travel,
    is_record,
    iterate_parts,
    to_plain,
)
from ...client.values.rebuilding import FEWEST_FIELDS, convert_checked
from ...common.errors import InvalidArgument
from ...protocol.values import pack, pack_plain, unpack
from .conversions import FROM_CALLER, NO_CLASSES, Arguments, Classes, Conversions

_FORMS: Final = [*product((False, True), FEWEST_FIELDS)]  # The plain form first, and then the form with classes.


class PreparedCall(NamedTuple):
    """A call's `arguments` as its function will get them, and the `body` and the headers of its job."""

    arguments: Arguments
    body: Arguments
    is_converted: bool = False
    classes: Classes = NO_CLASSES


class CallPreparer:
    """Turns the calls of one task into jobs. Its methods raise InvalidArgument for a value that cannot be sent."""

    def __init__(self, conversions: Conversions) -> None:
        self._conversions = conversions
        self._task = conversions.task
        self._typed = conversions.typed

    def prepare(self, passed: Arguments) -> PreparedCall:
        """Return the job for the arguments that a Python caller has passed.

        There are three outcomes. The arguments are sent as they are. Or they are converted, and the job gets the header
        TYPED. Or they lose only the classes that the pool can restore from the header CLASSES.
        """
        # Two fast paths come first: scalars that the pool does not rebuild, and simple dataclasses.
        pool_may_rebuild = self._typed or self._conversions.rebuilt
        if not pool_may_rebuild and SCALARS.issuperset(map(type, passed.values())):
            return PreparedCall(passed, passed)

        if (body := self._convert_simple_records(passed)) is not None:
            return PreparedCall(passed, body, is_converted=True)

        # Give the values the built-in classes that their annotations ask for. If that changes nothing, and the pool has
        # nothing to rebuild or restore, send them as they are.
        simplified = self._conversions.simplify(passed)
        if simplified is passed and not (self._conversions.rebuilt or self._conversions.restored):
            self._refuse_records(simplified)
            return PreparedCall(simplified, simplified)

        # `received` is what the function will get. With `typed=True`, plain input such as a dictionary for a dataclass
        # becomes the annotated type.
        received = self._conversions.rebuild(simplified, FROM_CALLER) if self._typed else simplified
        needs_conversion = any(self._needs_conversion(name, value, simplified[name]) for name, value in passed.items())
        if needs_conversion:
            try:
                return self._convert(received, ())
            except InvalidArgument:
                # The pool would change a value, for example a string that was passed for a `Decimal`. That is accepted
                # only if the arguments cannot be sent as they are, and if the pool's value is equal.
                if not can_travel(simplified):
                    return self._convert(received, BUILT_INS)

        # Send the arguments without the header TYPED, and collect the classes that the pool has to restore.
        self._refuse_records(simplified)
        body = dict(simplified)
        classes: dict[str, frozenset[str]] = {}
        if self._conversions.restored or self._typed:
            for name, value in simplified.items():
                body[name] = self._drop_classes(name, value, classes)
        return PreparedCall(received, body, False, classes)

    def _convert_simple_records(self, passed: Arguments) -> dict[str, Any] | None:
        """Return the body of a call with dataclasses whose types prove that they arrive unchanged, or else None.

        This is a fast path for `_convert`, which gives the same body.
        """
        body = dict(passed)
        has_record = False
        for name, value in passed.items():
            converter = self._conversions.rebuilt.get(self._conversions.get_parameter(name), ANY)
            if converter.named_classes or converter.has_newer_form:  # These need the header CLASSES.
                return None
            if type(value) in converter.kept_types:
                continue
            if not converter.is_dataclass:
                return None
            try:
                if not converter.arrives_unchanged(value):
                    return None
                body[name] = to_plain(value)
            except RecursionError:  # `_convert` explains that.
                return None
            has_record = True
        return body if has_record else None

    def _needs_conversion(self, name: str, value: Any, simplified: Any) -> bool:
        """Return whether an argument calls for the header TYPED. `simplified` is its value after `simplify`."""
        if self._conversions.get_parameter(name) not in self._conversions.rebuilt:
            return isinstance(value, PurePath) and simplified is not value  # Stored ids have TYPED for such a string.
        return type(value) not in SCALARS and (is_record(type(value)) or not can_travel(value, pack_plain))

    def _refuse_records(self, arguments: Arguments) -> None:
        """Refuse a dataclass or model that would not be rebuilt, with a better hint than `pack` would give."""
        for name, value in arguments.items():
            if (
                type(value) not in BUILT_INS
                and is_record(type(value))
                and self._conversions.get_parameter(name) not in self._conversions.rebuilt
            ):
                convert_checked(value, ANY, f"{self._task}: {name}", [PACKED], _FORMS[-1:])

    def _convert(self, arguments: Arguments, loose: Container[type]) -> PreparedCall:
        """Return a job with the header TYPED. `loose` has the classes that the pool may change to annotated ones."""
        self._refuse_records(arguments)
        body = {}
        classes: dict[str, frozenset[str]] = {}
        for name, value in arguments.items():
            parameter = self._conversions.get_parameter(name)
            if (converter := self._conversions.rebuilt.get(parameter)) is None:
                body[name] = self._drop_classes(name, value, classes)
                continue

            # Find the first reading with which the pool would get the same value back.
            names = frozenset(cls.__name__ for cls in _find_classes(converter, value))
            readings = []
            if converter.has_newer_form:
                readings.append(PACKED._replace(classes=names | {NEWER_FORMS}))
            if names:
                readings.append(PACKED._replace(classes=names))
            readings.append(PACKED)
            body[name], reading = convert_checked(value, converter, f"{self._task}: {name}", readings, _FORMS, loose)
            if reading.classes:
                classes[parameter] = classes.get(parameter, frozenset()) | cast(frozenset[str], reading.classes)
        return PreparedCall(arguments, body, True, classes)

    def _drop_classes(self, name: str, value: Any, classes: dict[str, frozenset[str]]) -> Any:
        """Return the plain form of a value if the pool would restore it, and add its classes to `classes`.

        Otherwise return the value itself, which carries its classes.
        """
        parameter = self._conversions.get_parameter(name)
        converter = self._conversions.converters.get(parameter, ANY)
        lost_classes = _find_classes(converter, value)
        # The arguments of `**kwargs` share their entry, so one of them could give its class to another.
        if parameter != name:
            return value
        can_be_restored = lost_classes or (self._typed and is_time_of_pandas(type(value)))
        if not can_be_restored:
            return value

        entry = {parameter: frozenset(cls.__name__ for cls in lost_classes)}
        # `to_plain` turns some sets into lists, whereas packing copies arrays, which then cannot be compared.
        for convert in _repack, to_plain:
            with suppress(InvalidArgument, RecursionError, TypeError, ValueError):
                plain = convert(value)
                if _is_same(value, self._read_unconverted({name: plain}, entry)[name]):
                    classes |= entry
                    # Without `typed`, the plain value of an enum must not share the id of its member. The header still
                    # helps a pool that knows the enum under another name.
                    has_members = not self._typed and any(issubclass(cls, Enum) for cls in lost_classes)
                    return value if has_members else plain
        return value

    def _read_unconverted(self, arguments: Arguments, classes: Classes) -> Arguments:
        """Return what a pool makes of the arguments of a job without the header TYPED."""
        if self._typed:
            return self._conversions.rebuild(arguments, FROM_CALLER, classes)
        return self._conversions.restore(arguments, classes)

    def is_changed_by_rebuilding(self, arguments: Arguments) -> bool:
        """Return whether the header TYPED would change or refuse these arguments."""
        with suppress(InvalidArgument):
            return _list_classes(arguments) != _list_classes(self._conversions.rebuild(arguments, PACKED))
        return True

    def is_read_differently(self, arguments: Arguments, is_text: bool) -> bool:
        """Return whether the pool converts these plain arguments in a way in which 0.10.0 has not."""
        is_converted = self._conversions.for_text if is_text else self._typed
        if not is_converted:
            return False
        with suppress(InvalidArgument):
            before = self._conversions.rebuild(arguments, JSON) if self._typed else arguments
            if is_text:
                now = self._conversions.from_text(arguments)
            else:
                now = self._conversions.rebuild(arguments, FROM_CALLER)
            return _list_classes(before) != _list_classes(now)
        return True


def _repack(value: Any) -> Any:
    return unpack(pack_plain(value))


def _is_same(sent: Any, arrived: Any) -> bool:
    """Return whether a value has arrived equal, and with all the classes that `pack` would have carried."""
    if difference(sent, arrived, ""):
        return False
    return Counter(_list_classes(unpack(pack(sent)))) == Counter(_list_classes(unpack(pack(arrived))))


def _find_classes(converter: Converter, value: Any) -> frozenset[type]:
    """Return the classes that can be restored, and that both the annotation and the value have."""
    with suppress(RecursionError):  # A value that contains itself is refused when it is packed.
        if converter.named_classes:
            return converter.named_classes.intersection(map(type, iterate_parts(value)))
    return frozenset()


def _list_classes(value: Any) -> list[type]:
    return [*map(type, iterate_parts(value))]

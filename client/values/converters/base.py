"""Defines what every converter can do, and the converter for annotations that name nothing to convert.

A value is sent in a *plain* form, such as a dictionary for a dataclass, and the receiver *rebuilds* it from the
annotation. A *lost class* is a subclass of a built-in container, such as a named tuple or `Counter`, whose values
arrive as plain tuples or dictionaries. The receiver can *restore* some of these classes if the sender names them.
"""

import typing
from collections.abc import Callable, Container, Iterable, Iterator
from functools import cached_property
from itertools import cycle, islice
from typing import Any, Final

from ....common.errors import InvalidArgument, shown
from ....common.warnings import warn_once
from ..plain_values import NEWER_FORMS, PLAIN_FORM, UNRESTORABLE, Reading
from ..type_checks import check_of, format_annotation

ITEMS_MAX: Final = 20  # A warning depends only on the first items of a collection, so that long lists stay cheap.
NODES_MAX: Final = 10_000  # A recursive generic type can have endlessly many parts.
COLLECTIONS: Final = (list, tuple, set, frozenset)
JSON_SCALARS: Final = frozenset({type(None), bool, int, float, str})

_KEPT_TYPES: Final[dict[Any, frozenset[type]]] = {
    **{cls: frozenset({cls}) for cls in JSON_SCALARS},
    float: frozenset({float, int}),
    None: frozenset({type(None)}),
    Any: JSON_SCALARS,
}

Analyse = Callable[[Any], "Converter"]
Part = tuple["Converter", Any]  # A part of a value, with the converter of its annotation.


class Converter:
    """Everything that Penstock knows about one annotation. This class itself only checks values.

    A converter finds the converters of its parts on first use, because a class may refer to itself, or to a class that
    is defined later.
    """

    converts = False  # Whether values of this class are converted to plain values for sending.
    is_time = False
    is_choice = False
    lost_class = ""  # The name of the class if its values are sent as they are, and arrive as a tuple or dictionary.

    def __init__(self, annotation: Any, analyse: Analyse) -> None:
        self.annotation = annotation
        self.cls: Any = typing.get_origin(annotation) or annotation
        self.check = check_of(annotation)
        self._analyse = analyse
        # A value of one of these exact types needs no call of `rebuild`, and arrives unchanged.
        self.kept_types = frozenset[type]()
        if type(self) is Converter and (isinstance(self.cls, type) or self.cls is None):
            self.kept_types = _KEPT_TYPES.get(self.cls, self.kept_types)

    # -- the annotation ------------------------------------------------------------------------------------------------

    @cached_property
    def arguments(self) -> list[Converter]:
        """The converters of the annotations in square brackets."""
        return [self._analyse(argument) for argument in typing.get_args(self.annotation) if argument is not ...]

    @property
    def children(self) -> Iterable[Converter]:
        """The converters of all parts that a value may have."""
        return self.arguments

    def _reaches(self, is_match: Callable[[Converter], Any], follow: Callable[[Converter], Any]) -> bool:
        """Return whether `is_match` is true for this converter, or for any converter that can be reached from it.

        `follow` returns the converters to visit next. The search gives up after NODES_MAX converters.
        """
        pending = [self]
        seen = {self}
        while pending and len(seen) < NODES_MAX:
            converter = pending.pop()
            if is_match(converter):
                return True
            unseen = set(follow(converter)) - seen
            seen |= unseen
            pending += unseen
        return False

    @cached_property
    def needs_rebuilding(self) -> bool:
        """Whether the annotation mentions a class whose values are converted to plain values for sending."""
        return self._reaches(lambda part: part.converts, lambda part: () if part.converts else part.children)

    @cached_property
    def names_a_class(self) -> bool:
        """Whether the annotation mentions a class that JSON cannot express."""
        return self.needs_rebuilding or self._reaches(lambda part: part.is_time, lambda part: part.arguments)

    @cached_property
    def names_lost_class(self) -> bool:
        """Whether the annotation mentions a named tuple, `Counter` or `OrderedDict`, even in a dataclass."""
        return self._reaches(lambda part: part.lost_class, lambda part: part.children)

    @cached_property
    def names_newer_form(self) -> bool:
        """Whether a part of the annotation is a `NewerForm`."""
        return self._reaches(lambda part: isinstance(part, NewerForm), lambda part: part.children)

    @cached_property
    def has_choice(self) -> bool:
        """Whether the annotation has a union with several members other than None."""
        return self._reaches(lambda part: part.is_choice, lambda part: part.children)

    @cached_property
    def names_plain_enum(self) -> bool:
        """Whether the annotation mentions an enum whose members are sent as plain strings or numbers."""
        return self._reaches(lambda part: part.is_plain_enum, lambda part: () if part.converts else part.children)

    @property
    def is_plain_enum(self) -> bool:
        return False

    # -- rebuilding ----------------------------------------------------------------------------------------------------

    def rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        """Convert `plain` to the annotated type. `label` names the value in errors. Raises InvalidArgument."""
        try:
            return self._rebuild(plain, label, reading)
        except (TypeError, ValueError, ArithmeticError) as error:
            raise self.describe_mismatch(plain, label, error) from None

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if self.check is not None and not self.check(plain):
            raise self.describe_mismatch(plain, label)
        if reading.is_event and self._is_unchecked_class and not isinstance(plain, self.cls):
            raise TypeError("JSON cannot be converted to this class")
        return plain

    @cached_property
    def _is_unchecked_class(self) -> bool:
        return isinstance(self.cls, type) and self.cls is not Any and check_of(self.cls) is None

    def describe_mismatch(self, plain: Any, label: str, cause: Exception | None = None) -> InvalidArgument:
        """Return the error for a value that does not fit the annotation."""
        reason = ""
        if cause is not None and hasattr(cause, "errors"):  # a pydantic ValidationError
            reason = "; ".join(f"{'.'.join(map(str, error['loc']))}: {error['msg']}" for error in cause.errors()[:3])
        elif cause is not None and not isinstance(cause, ArithmeticError):  # the errors of `Decimal` explain nothing
            reason = str(cause)
        explanation = f" ({reason})" if reason else ""
        return InvalidArgument(f"{label} is {shown(plain)}{explanation}", f"give {format_annotation(self.annotation)}")

    def restore(self, plain: Any, classes: Container[str]) -> Any:
        """Give the parts of a value these lost classes back. Nothing else is converted, and nothing is checked."""
        return plain

    def can_restore(self, plain: Any) -> bool:
        """Return whether `plain` is what a value of this converter's lost class arrives as."""
        return False

    # -- looking at values ---------------------------------------------------------------------------------------------

    def has_shape(self, value: Any) -> bool:
        """Return whether a value, or the value that it is the plain form of, may belong to this annotation."""
        if self.check is not None:
            return self.check(value)
        try:
            return isinstance(value, self.cls)
        except TypeError:  # `Any`, type variables and protocols refuse this test.
            return True

    def list_parts(self, value: Any) -> Iterable[Part]:
        """Return the items or fields of a value, or nothing if the value has another shape than the annotation."""
        return ()

    def find_restorable_classes(self, value: Any, subject: str) -> frozenset[str]:
        """Return the names of the lost classes in a value that its receiver can restore.

        Warn if a part will arrive with another class than it has now. `subject` names the value in the warning.
        """
        names = self.find_lost_classes(value)
        restorable = frozenset(name for name in names if not name.startswith((UNRESTORABLE, PLAIN_FORM)))
        # Each remaining name has a prefix of one character: UNRESTORABLE for a class that cannot be restored, or
        # PLAIN_FORM if a part is plain although it is annotated with the class.
        for name in names - restorable:
            class_name = name[1:]
            if name.startswith(UNRESTORABLE):
                warn_once(f"{subject} arrives as a plain value, and not as {class_name}: convert it")
            elif class_name in restorable:
                warn_once(f"{subject} has both {class_name} and plain values, which all arrive as {class_name}")
        return restorable

    def find_lost_classes(self, value: Any) -> set[str]:
        """Return the names of the annotated classes that parts of this value have, and would lose on the way.

        A part that is plain under such an annotation adds the name with the prefix PLAIN_FORM.
        """
        names = set()
        if self.lost_class and isinstance(value, self.cls):
            names.add(self.lost_class)
        elif self.can_restore(value):  # The value is a plain tuple or dictionary of the right shape.
            names.add(PLAIN_FORM + self.lost_class)

        # Search the items or fields too, but only those whose annotations can lead to a lost class.
        if self._has_part_with_lost_class:
            for converter, part in self.list_parts(value):
                if converter.names_lost_class:
                    names |= converter.find_lost_classes(part)
        return names

    @cached_property
    def _has_part_with_lost_class(self) -> bool:
        return any(child.names_lost_class for child in self.children)

    def has_lost_class(self, value: Any) -> bool:
        """Return whether a part of a value is a plain tuple or dictionary where the annotation names a lost class."""
        if self.can_restore(value) and not isinstance(value, self.cls):
            return True
        parts = islice(self.list_parts(value), ITEMS_MAX) if self._has_part_with_lost_class else ()
        return any(converter.has_lost_class(part) for converter, part in parts)

    def is_left_plain(self, value: Any) -> bool:
        """Return whether a value that is not rebuilt lacks an annotated class. This runs none of the user's code."""
        if isinstance(value, dict):
            value = [part for item in islice(value.items(), ITEMS_MAX) for part in item]
        if not isinstance(value, COLLECTIONS):
            return False
        parts = zip(cycle(self.arguments), islice(value, ITEMS_MAX))
        return any(converter.is_left_plain(item) for converter, item in parts)

    def arrives_unchanged(self, value: Any) -> bool:
        """Return True if the types alone show that a value would be rebuilt as it is. False proves nothing."""
        return type(value) in self.kept_types


class NewerForm(Converter):
    """An annotation that releases before 0.10.0 have not understood, such as a TypedDict of `typing_extensions`.

    Their tasks accepted any value for it, and left the value alone. So a task's value is rebuilt only on request, and
    never refused. `fallback` is what those releases have made of the annotation.
    """

    def __init__(self, converter: Converter, fallback: Converter) -> None:
        super().__init__(Any, converter._analyse)
        self.annotation = converter.annotation
        self.converter = converter
        self._fallback = fallback

    @cached_property
    def arguments(self) -> list[Converter]:
        return [self.converter]

    def is_requested(self, reading: Reading) -> bool:
        return reading.is_json or NEWER_FORMS in reading.classes

    def rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if reading.is_event:
            return self.converter.rebuild(plain, label, reading)
        if self.is_requested(reading):
            try:
                return self.converter.rebuild(plain, label, reading)
            except InvalidArgument:
                pass  # The value stays as it was in those releases.
        return self.restore(self._fallback.rebuild(plain, label, reading), reading.classes)

    def restore(self, plain: Any, classes: Container[str]) -> Any:
        return self.converter.restore(plain, classes) if classes and self.names_lost_class else plain

    def has_shape(self, value: Any) -> bool:
        return self.converter.has_shape(value)

    def list_parts(self, value: Any) -> Iterator[Part]:
        yield self.converter, value

    def is_left_plain(self, value: Any) -> bool:
        return self.converter.is_left_plain(value)

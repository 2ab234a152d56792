"""The converter for unions. Plain values do not say what they were, so it has to choose a member.

An *event* is a JSON message, and a *record* is a dataclass or a pydantic model. A *lost class* is a class such as a
named tuple, whose values arrive as plain containers. `reading.classes` names the lost classes that the sender passed.
"""

import typing
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cached_property
from types import NoneType
from typing import Any

from ....common.errors import InvalidArgument
from ..plain_values import MARKED_RESULT, PLAIN_FORM, Reading, fields_of
from ..type_checks import format_annotation
from .base import COLLECTIONS, Analyse, Converter, NewerForm, Part
from .containers import DictSubclassConverter, SubclassConverter
from .records import DataclassConverter, NamedTupleConverter, RecordConverter, TypedDictConverter
from .scalars import ModelConverter


class UnionConverter(Converter):
    def __init__(self, annotation: Any, analyse: Analyse) -> None:
        super().__init__(annotation, analyse)
        members = typing.get_args(annotation)
        self.is_choice = len(members) - (NoneType in members) > 1
        if NoneType in members:
            self.kept_types = frozenset({NoneType})
        if len(members) == 2 and NoneType in members:
            self.kept_types = frozenset({NoneType}).union(cls for cls in (int, float, str, bool) if cls in members)

    @cached_property
    def _members(self) -> list[Converter]:
        """The members in the order in which they are tried, so that a string stays a string for `UUID | str`."""
        return sorted(self.arguments, key=lambda member: member.needs_rebuilding or member.is_time)

    @cached_property
    def _event_members(self) -> list[Converter]:
        """Like `_members`, but `datetime` follows `date`, because it would read a date as midnight."""
        dates = [index for index, member in enumerate(self._members) if member.is_time and member.cls is not datetime]
        position = max(dates, default=-1)
        early_datetimes = [member for member in self._members[: position + 1] if member.cls is datetime]
        members = [member for member in self._members[: position + 1] if member.cls is not datetime]
        return [*members, *early_datetimes, *self._members[position + 1 :]]

    @cached_property
    def _records(self) -> list[Converter]:
        return [member for member in self.arguments if isinstance(member, DataclassConverter | ModelConverter)]

    def rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        """Convert `plain` with the first member of the union that accepts it. Raises InvalidArgument if none does."""
        if type(plain) in self.kept_types:
            return plain
        if reading.is_event and len(self._records) > 1 and isinstance(plain, dict):  # The fields decide the class.
            return self._choose_record(plain, label, reading)
        if self.is_choice and not (reading.is_json or reading.checks_times):
            # A member for times accepts any value by default, and would take the values of other members. So first
            # try with strict checks of times. If that fails, go on without them, since a wrong time is tolerated.
            with suppress(InvalidArgument):
                return self.rebuild(plain, label, reading._replace(checks_times=True))

        # `restoring` has the members whose lost class the sender has passed. They are tried first, unless the choice is
        # ambiguous. In that case no class is restored, since a wrong choice would be worse than a plain value.
        restoring = self._find_restoring(plain, reading.classes) if reading.classes else []
        # MARKED_RESULT reads a job's result, which does not name its classes, and so may also have been a record.
        is_ambiguous = len(restoring) > 1 or (reading.classes is MARKED_RESULT.classes and self._records)
        if restoring and is_ambiguous:
            reading = reading._replace(classes=())
            restoring = []

        errors = {}
        for member in (*restoring, *self._list_candidates(plain, reading)):
            try:
                return member.rebuild(plain, label, reading)
            except InvalidArgument as error:
                if member.cls is not NoneType:
                    errors[member] = error
        # If only one member other than None has failed, its own error is the most precise.
        raise errors.popitem()[1] if len(errors) == 1 else self.describe_mismatch(plain, label)

    def _list_candidates(self, plain: Any, reading: Reading) -> Iterator[Converter]:
        """Yield the members to try. A member that might take the value of another member comes last."""
        last_resorts = []
        for member in self._event_members if reading.is_event else self._members:
            # A member that cannot be checked, such as `numpy.ndarray`, would accept any value, so test its class here.
            if _is_foreign(member, reading):
                if isinstance(plain, member.cls):
                    yield member
            elif self._is_unlikely(member, plain, reading):
                last_resorts.append(member)
            elif isinstance(member, NewerForm) and member.is_requested(reading):
                # Try the strict inner converter now. The `NewerForm` itself is lenient, so it comes last.
                yield member.converter
                last_resorts.append(member)
            else:
                yield member
        yield from last_resorts

    def _is_unlikely(self, member: Converter, plain: Any, reading: Reading) -> bool:
        """Return whether `plain` probably belongs to another member, so that `member` should be tried last."""
        if isinstance(member, DictSubclassConverter | SubclassConverter):
            # The member is a container's subclass, such as `Counter`. A job would have named that class in a header,
            # so it is likely only for an event. Even then, a record or a plain `dict` in the union takes precedence.
            has_rival = bool(self._records) or any(other.cls is dict for other in self.arguments)
            return not reading.is_event or has_rival or not member.has_shape(plain)

        # Python does not send a duration as a string. Only a person who writes a task's arguments in JSON does.
        is_written_for_task = reading.is_json and not reading.is_event
        if member.cls is timedelta and type(plain) is str and not is_written_for_task:
            return True

        # For a list, tuple or set, prefer a member of exactly that type.
        if member.cls in COLLECTIONS and type(plain) in COLLECTIONS and member.cls is not type(plain):
            return any(other.cls is type(plain) for other in self.arguments) or not member.has_shape(plain)

        # A member such as `list[int]` checks the value itself, so trying it early does no harm.
        refuses_by_itself = member.check is not None and bool(member.arguments)
        return not refuses_by_itself and not member.has_shape(plain)

    def _choose_record(self, plain: dict[str, Any], label: str, reading: Reading) -> Any:
        """Rebuild an event as the record class that has all its fields, or else as the class with its tag.

        A tag is a field that is annotated with `Literal`. Raises InvalidArgument if several classes fit equally well.
        If none fits, the other members of the union are tried.
        """
        fitting = []  # the records that have a field for each key of the event
        tagged = []  # the records that lack some keys, but whose tag matches
        reasons = []  # why the other classes do not fit
        for member in self._records:
            try:
                record = member.rebuild(plain, label, reading)
            except InvalidArgument as error:
                reasons.append(f"as {format_annotation(member.annotation)}, {error}")
                continue
            # Find the keys of the event that the class has used as fields.
            is_model = isinstance(member, ModelConverter)
            known_names = record.model_fields_set if is_model else fields_of(record).keys() & plain.keys()
            if len(known_names) >= len(plain):
                fitting.append(record)
            elif self._has_tag(member, known_names):
                tagged.append(record)
            else:
                unknown_names = ", ".join(sorted(plain.keys() - known_names))
                reasons.append(f"{format_annotation(member.annotation)} has no field {unknown_names}")

        # Prefer a class with exactly the event's fields to a class that has further fields.
        best = [record for record in fitting if len(fields_of(record)) == len(plain)] or fitting or tagged
        if len(best) > 1:
            names = " and ".join(type(record).__name__ for record in best)
            raise InvalidArgument(f"{label} fits {names}", 'give each class a field such as `kind: Literal["paid"]`')
        return best[0] if best else self._read_as_dictionary(plain, label, reading, reasons)

    def _has_tag(self, member: Converter, names: Iterable[str]) -> bool:
        record = member if isinstance(member, RecordConverter) else self._model_records[member]
        return any(typing.get_origin(record.hints.get(name)) is typing.Literal for name in names)

    @cached_property
    def _model_records(self) -> dict[Converter, RecordConverter]:
        """The descriptions of the models' fields."""
        return {member: RecordConverter(member.annotation, self._analyse) for member in self._records}

    def _read_as_dictionary(self, plain: dict[str, Any], label: str, reading: Reading, reasons: list[str]) -> Any:
        """Rebuild an event that fits none of the record classes with another member of the union.

        If none accepts it, but the union includes `dict`, return the event unchanged. Otherwise raise InvalidArgument
        with the `reasons` why the record classes did not fit.
        """
        for member in self._members:
            if member not in self._records and member.annotation is not Any:
                try:
                    return member.rebuild(plain, label, reading)
                except InvalidArgument:
                    continue
        if any(member.cls is dict for member in self.arguments):
            return plain
        raise InvalidArgument(f"{label} fits no class: {'; '.join(reasons)}")

    # -- lost classes --------------------------------------------------------------------------------------------------

    def _find_restoring(self, plain: Any, classes: Container[str]) -> list[Converter]:
        """Return the members that have one of these lost classes, and the shape of the value."""
        members = [member for member in self.arguments if member.lost_class and member.lost_class in classes]
        members = [member for member in members if member.can_restore(plain)]
        return [*{member.cls: member for member in reversed(members)}.values()]

    def restore(self, plain: Any, classes: Container[str]) -> Any:
        """Give a value or its parts the lost `classes` back. Return it unchanged unless exactly one member applies."""
        if restoring := self._find_restoring(plain, classes):
            return restoring[0].restore(plain, classes) if len(restoring) == 1 else plain

        # The class may be further inside, as in `list[Point] | None`.
        members = [member for member in self._find_shaped(plain) if member.names_lost_class and not member.converts]
        if len(members) == 1:
            return members[0].restore(plain, classes)
        # Several members have the value's shape, so try each, and see which of them really restores a class.
        candidates = [(member, member.restore(plain, classes)) for member in members]
        restored = [value for member, value in candidates if _has_class(member, value)]
        return restored[0] if len(restored) == 1 else plain

    def _find_shaped(self, value: Any) -> list[Converter]:
        """Return the members that have the value's shape, or else the TypedDicts that would accept it all the same."""
        if shaped := [member for member in self.arguments if member.has_shape(value)]:
            return shaped
        typed_dicts = [member for member in self.arguments if isinstance(member, TypedDictConverter)]
        return [member for member in typed_dicts if member.tolerates(value)]

    def has_shape(self, value: Any) -> bool:
        return any(member.has_shape(value) for member in self.arguments)

    def list_parts(self, value: Any) -> Iterable[Part]:
        return [(member, value) for member in self.arguments]

    def has_lost_class(self, value: Any) -> bool:
        members = self._find_shaped(value)
        return bool(members) and all(member.has_lost_class(value) for member in members)

    # -- other questions -----------------------------------------------------------------------------------------------

    def is_left_plain(self, value: Any) -> bool:
        members = [member for member in self._find_shaped(value) if not _is_unfit_named_tuple(member, value)]
        return value is not None and bool(members) and all(member.is_left_plain(value) for member in members)

    def arrives_unchanged(self, value: Any) -> bool:
        if type(value) in self.kept_types:
            return True
        members = [member for member in self.arguments if member.cls is not NoneType]
        return len(members) == 1 and members[0].arrives_unchanged(value)


def _has_class(member: Converter, value: Any) -> bool:
    return any(not name.startswith(PLAIN_FORM) for name in member.find_lost_classes(value))


def _is_unfit_named_tuple(member: Converter, value: Any) -> bool:
    """Return whether `member` is a named tuple that a Python program cannot have sent as `value`."""
    if not isinstance(member, NamedTupleConverter):
        return False
    if isinstance(value, dict):  # Only JSON that somebody has written gives a named tuple as a dictionary.
        return True
    return not all(field.has_shape(item) for field, item in member.list_parts(value))


def _is_foreign(member: Converter, reading: Reading) -> bool:
    """Return whether a member is a class that cannot be checked or rebuilt, such as `numpy.ndarray`."""
    if type(member.annotation) is not type or member.check is not None or isinstance(member, NewerForm):
        return False
    if reading.is_event and isinstance(member, DictSubclassConverter):
        return False
    return not (member.needs_rebuilding or member.is_time or isinstance(member, NamedTupleConverter))

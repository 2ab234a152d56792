"""The converters for classes with annotated fields: dataclasses, named tuples and TypedDicts."""

import dataclasses
import typing
from collections.abc import Container, Iterable
from functools import cached_property
from types import MemberDescriptorType
from typing import Any

from ....common.errors import InvalidArgument
from ..annotations import (
    fill_in,
    find_inherited_variables,
    find_required_keys,
    find_variables,
    hints_of,
    replace_self,
)
from ..plain_values import Reading
from ..type_checks import format_annotation
from .base import Analyse, Converter, NewerForm, Part


class RecordConverter(Converter):
    """The base of the converters for classes with fields."""

    @cached_property
    def hints(self) -> dict[str, Any]:
        """The annotations of the fields that can be resolved."""
        return hints_of(self.cls)

    @cached_property
    def fields(self) -> dict[str, Converter]:
        """The converter of each field whose annotation can be resolved, by name."""
        # `annotation` has only the class's own type variables filled in. `full_annotation` also resolves inherited type
        # variables and `Self`. If the two differ, `NewerForm` keeps the simpler one as the fallback.
        variables = find_variables(self.annotation)
        all_variables = find_inherited_variables(self.annotation)
        fields = {}
        for name, hint in self.hints.items():
            try:
                annotation = fill_in(hint, variables)
                full_annotation = replace_self(fill_in(hint, all_variables), self.annotation)
            except TypeError:  # For example, the class has a `ParamSpec`.
                annotation = full_annotation = Any
            fields[name] = self._analyse(annotation)
            if repr(full_annotation) != repr(annotation):  # Not all annotations can be compared.
                fields[name] = NewerForm(self._analyse(full_annotation), fields[name])
        return fields

    @property
    def children(self) -> Iterable[Converter]:
        return [*self.arguments, *self.fields.values()]

    def has_shape(self, value: Any) -> bool:
        return isinstance(value, dict)

    def get_field(self, name: str) -> Converter:
        return self.fields.get(name) or self._analyse(Any)

    def _rebuild_fields(
        self, plain: Any, label: str, reading: Reading, nullable: Container[str] = ()
    ) -> dict[str, Any]:
        """Return a copy of a dictionary with each field converted to its annotated type. Raises InvalidArgument.

        Unknown keys stay as they are. The `nullable` fields may be None, whatever their annotations say.
        """
        if not isinstance(plain, dict):
            raise self.describe_mismatch(plain, label)
        fields = self.fields
        values = dict(plain)
        for name, item in plain.items():
            converter = fields.get(name)
            if converter is None or type(item) in converter.kept_types or (item is None and name in nullable):
                continue
            values[name] = converter.rebuild(item, f"{label}.{name}", reading)
        return values


class TypedDictConverter(RecordConverter):
    @cached_property
    def _required_keys(self) -> frozenset[str]:
        """The keys that the class asks for. A union uses them to choose a member."""
        return find_required_keys(self.cls)

    @cached_property
    def _enforced_keys(self) -> frozenset[str]:
        """The keys without which a value is refused."""
        if not typing.is_typeddict(self.cls):  # It is a TypedDict of `typing_extensions`.
            return self._required_keys
        # Earlier releases did not see `Required` in a string annotation, and their checks must not get stricter.
        return self._required_keys.intersection(self.cls.__required_keys__)

    def has_shape(self, value: Any) -> bool:
        return self.tolerates(value) and self._required_keys <= value.keys()

    def tolerates(self, value: Any) -> bool:
        """Return whether a value has this shape, apart from required keys that are not enforced."""
        if not isinstance(value, dict) or not self._enforced_keys <= value.keys():
            return False
        return all(field.has_shape(item) for field, item in self.list_parts(value) if field.cls is typing.Literal)

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        values = self._rebuild_fields(plain, label, reading)
        if missing := self._enforced_keys - values.keys():
            raise InvalidArgument(
                f"{label} needs the key {min(missing)!r}", f"give {format_annotation(self.annotation)}"
            )
        return self.cls(**values)

    def list_parts(self, value: Any) -> Iterable[Part]:
        if not isinstance(value, dict):
            return ()
        return [(converter, value[name]) for name, converter in self.fields.items() if name in value]

    def restore(self, plain: Any, classes: Container[str]) -> Any:
        if not self.names_lost_class or type(plain) is not dict:
            return plain
        return {name: self.get_field(name).restore(item, classes) for name, item in plain.items()}

    def is_left_plain(self, value: Any) -> bool:
        return any(converter.is_left_plain(item) for converter, item in self.list_parts(value))


class NamedTupleConverter(RecordConverter):
    def __init__(self, annotation: Any, analyse: Analyse) -> None:
        super().__init__(annotation, analyse)
        self.lost_class = self.cls.__name__

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        if isinstance(plain, list | tuple) and len(plain) <= len(self.cls._fields):
            plain = dict(zip(self.cls._fields, plain, strict=False))
        return self.cls(**self._rebuild_fields(plain, label, reading))

    def has_shape(self, value: Any) -> bool:
        if not isinstance(value, list | tuple):
            return isinstance(value, dict)
        return len(value) <= len(self.cls._fields)

    def list_parts(self, value: Any) -> Iterable[Part]:
        if not isinstance(value, list | tuple):
            return ()
        return zip(map(self.get_field, self.cls._fields), value, strict=False)

    def can_restore(self, plain: Any) -> bool:
        return type(plain) is tuple and len(plain) == len(self.cls._fields)

    def has_lost_class(self, value: Any) -> bool:
        return type(value) is list or super().has_lost_class(value)  # PENSTOCK_TUPLES turns tuples into lists.

    def restore(self, plain: Any, classes: Container[str]) -> Any:
        if not self.can_restore(plain):
            return plain
        items = plain
        if self._has_part_with_lost_class:
            items = [converter.restore(item, classes) for converter, item in self.list_parts(plain)]
        # A subclass may check or change its arguments, which has already happened in the sender.
        return tuple.__new__(self.cls, items) if self.lost_class in classes else tuple(items)

    def is_left_plain(self, value: Any) -> bool:
        return any(converter.is_left_plain(item) for converter, item in self.list_parts(value))


class DataclassConverter(RecordConverter):
    converts = True

    def __init__(self, annotation: Any, analyse: Analyse) -> None:
        super().__init__(annotation, analyse)
        self._declared = {field.name: field for field in dataclasses.fields(self.cls)}
        self._nullable = {name for name, field in self._declared.items() if field.default is None}
        # The fields that `__init__` does not accept.
        self._without_init = [name for name, field in self._declared.items() if not field.init]

    def _rebuild(self, plain: Any, label: str, reading: Reading) -> Any:
        """Build an instance of the dataclass from a dictionary of its fields."""
        if type(plain) is self.cls:
            return plain
        # Check the keys, unless they are exactly the fields and all annotations are resolved. An event (a JSON message)
        # may have further keys, but other values may not.
        if isinstance(plain, dict) and not (plain.keys() == self._declared.keys() and self._is_resolved):
            plain = self._select_fields(plain, label) if reading.is_event else self._refuse_unknown(plain, label)
        values = self._rebuild_fields(plain, label, reading, self._nullable)
        if self._only_stores_fields:  # The call runs none of the user's code, so it stores the values as they are.
            return self.cls(**values)

        record = self.cls(**{name: item for name, item in values.items() if name not in self._without_init})
        # Set the fields that `__init__` does not accept. Unless the values come from JSON, set the other fields again
        # too, since `__post_init__` already ran in the sender, and its changes must not apply twice.
        for name, item in values.items():
            if name in self._without_init or (name in self._declared and not reading.is_json):
                object.__setattr__(record, name, item)
        return record

    def _refuse_unknown(self, plain: dict[str, Any], label: str) -> dict[str, Any]:
        if self._declared and (unknown := plain.keys() - self._declared.keys()):
            hint = f"its fields are {', '.join(self._declared)}"
            raise InvalidArgument(f"{label} has no field {min(map(repr, unknown))}", hint)
        return plain

    def _select_fields(self, plain: dict[str, Any], label: str) -> dict[str, Any]:
        """Return the known fields of an event (a JSON message). Other keys are ignored, so that senders can add some.

        Raises InvalidArgument if a required field is missing, or if the annotation of a given field cannot be resolved.
        """
        for name, field in self._declared.items():
            if name in plain and name not in self.hints:
                hint = "define or import that class at the top of the module, outside `if TYPE_CHECKING`"
                raise InvalidArgument(
                    f"the type {format_annotation(field.type)!r} of {label}.{name} cannot be found", hint
                )
            has_default = field.default is not field.default_factory  # Otherwise both are MISSING.
            if name not in plain and field.init and not has_default:
                raise InvalidArgument(f"{label} lacks the field {name!r} of {self.cls.__name__}")
        return {name: plain[name] for name in self._declared if name in plain}

    @cached_property
    def _is_resolved(self) -> bool:
        return self._declared.keys() <= self.hints.keys()

    @cached_property
    def _only_stores_fields(self) -> bool:
        """Whether calling the class runs none of the user's code, and merely stores all its fields."""
        cls = self.cls
        code = getattr(cls.__init__, "__code__", None)
        if code is None or not code.co_filename.startswith("<string"):  # `dataclass` compiles it from a string.
            return False

        # `__init__` must be the one that `dataclass` has generated, with exactly the fields as parameters after `self`.
        parameters = code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount]
        is_generated = code.co_qualname.startswith("__create_fn__") and set(parameters) == self._declared.keys()

        # Assigning a field must not run a custom `__setattr__` or a descriptor. The descriptors of slots are harmless.
        sets_plainly = cls.__setattr__ is object.__setattr__ or cls.__dataclass_params__.frozen
        attributes = [vars(base).get(name) for base in cls.__mro__ for name in self._declared]
        has_setter = any(
            hasattr(type(attribute), "__set__") and type(attribute) is not MemberDescriptorType
            for attribute in attributes
        )

        # Neither `__post_init__`, `__new__` nor a metaclass may take part in the call.
        has_hook = hasattr(cls, "__post_init__") or cls.__new__ is not object.__new__
        return is_generated and sets_plainly and not has_setter and not has_hook and type(cls).__call__ is type.__call__

    def has_shape(self, value: Any) -> bool:
        return isinstance(value, (dict, self.cls))

    def list_parts(self, value: Any) -> Iterable[Part]:
        if not isinstance(value, self.cls):
            return ()
        return [(self.get_field(name), getattr(value, name, None)) for name in self._declared]

    def is_left_plain(self, value: Any) -> bool:
        return isinstance(value, str | int | float | dict | list)

    def arrives_unchanged(self, value: Any) -> bool:
        """Return True if the types alone show that the receiver would rebuild an equal instance.

        False proves nothing.
        """
        if type(value) is not self.cls or not self._only_stores_fields or not self._is_resolved:
            return False
        # Attributes that are not fields are not sent.
        if hasattr(value, "__dict__") and not value.__dict__.keys() <= self._declared.keys():
            return False
        for name, converter in self._declared_converters:
            item = getattr(value, name, dataclasses.MISSING)
            if type(item) not in converter.kept_types and not converter.arrives_unchanged(item):
                return False
        return True

    @cached_property
    def _declared_converters(self) -> list[tuple[str, Converter]]:
        return [(name, self.get_field(name)) for name in self._declared]

"""Describes the classes and the validators that decide whether a task accepts a value.

The text should change with these rules, and not with the rest of their module. If it changes needlessly, a wrong value
waits for another pool before it fails. If it misses a change, a job fails without having tried the other pool.
"""

import re
import typing
from collections.abc import Container
from datetime import date, timedelta
from enum import Enum
from functools import partial
from itertools import islice
from numbers import Number
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from ...client.values.annotations import hints_of
from ...client.values.type_checks import format_annotation
from ...common.annotate_functions import is_annotate_function

ITEMS_MAX: Final = 1_000  # Only the first items of a large constant count.
_CONSTANTS: Final = (str, bytes, Number, date, timedelta, range, Enum, re.Pattern, type(None))
_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+")


class RuleText:
    """Collects a description. It follows functions and constants only within the `user_modules`."""

    def __init__(self, user_modules: Container[str]) -> None:
        self.lines: list[str] = []
        self._user_modules = user_modules
        self._seen: dict[int, Any] = {}  # The objects are kept, so that no other object gets their ids.

    def __str__(self) -> str:
        return _ADDRESS.sub("", "\n".join(self.lines))

    def add_annotation(self, annotation: Any) -> None:
        self.lines.append(format_annotation(annotation))
        for argument in typing.get_args(annotation):
            if isinstance(argument, type) or typing.get_origin(argument) is not None:
                self.add_annotation(argument)
        cls = typing.get_origin(annotation) or annotation
        if isinstance(cls, type) and self._is_new(cls):
            self._add_class(cls)

    def add_value(self, value: Any) -> None:
        """Add a description of a value, including the items of a container and the code of a function.

        A container or function that has been described before is skipped.
        """
        kind = type(value)  # `isinstance` would ask the object for its class, which loads a lazy object.
        if issubclass(kind, _CONSTANTS):
            self.lines.append(repr(value))
        elif issubclass(kind, type):
            self.add_annotation(value)
        elif not self._is_new(value):
            return
        elif kind is FunctionType:
            self._add_function(value)
        elif kind in (set, frozenset):  # The order of a set differs between processes.
            self.lines += sorted(map(repr, value)) if len(value) <= ITEMS_MAX else [str(len(value))]
        else:
            self.lines.append(kind.__name__)
            for part in islice(_list_parts(value), ITEMS_MAX):
                self.add_value(part)

    def _is_new(self, value: Any) -> bool:
        is_new = id(value) not in self._seen
        self._seen[id(value)] = value
        return is_new

    def _add_class(self, cls: type) -> None:
        """Add a class's public annotations and required keys, and the members that the user's own classes define."""
        for name, annotation in hints_of(cls).items():
            if not name.startswith("_"):
                self.lines.append(name)
                self.add_annotation(annotation)
        self.lines += sorted(getattr(cls, "__required_keys__", ()))
        # A model of pydantic has its limits and its options here.
        self.lines += [repr(getattr(cls, name)) for name in ("model_fields", "model_config") if hasattr(cls, name)]

        for base in cls.__mro__:
            if base.__module__ not in self._user_modules:
                continue
            for name, member in vars(base).items():
                is_method = type(member) in (FunctionType, classmethod) and not is_annotate_function(name)
                if is_method or not name.startswith("_"):
                    self.add_value(member)

    def _add_function(self, function: FunctionType) -> None:
        self.lines.append(function.__qualname__)
        if function.__module__ not in self._user_modules:
            return
        self.add_value(function.__defaults__)
        self.add_value(function.__kwdefaults__)
        for cell in function.__closure__ or ():
            self.add_value(cell.cell_contents)
        self._add_code(function.__code__, function.__globals__)

    def _add_code(self, code: CodeType, namespace: dict[str, Any]) -> None:
        """Add a function's bytecode, its constants, and the global variables in `namespace` that it names."""
        self.lines.append(repr((code.co_code, code.co_varnames, code.co_names)))
        for constant in code.co_consts:
            if isinstance(constant, CodeType):
                self._add_code(constant, namespace)
            else:
                self.add_value(constant)

        variables = [namespace[name] for name in code.co_names if name in namespace]
        for variable in variables:
            self.add_value(variable)
            if type(variable) is ModuleType and variable.__name__ in self._user_modules:
                # The code may use attributes of this module, as in `limits.MAX`.
                self.add_value([vars(variable).get(name) for name in code.co_names])


def _list_parts(value: Any) -> Any:
    """Return the items of a container, or what a wrapper of a function holds."""
    kind = type(value)
    if kind is dict:
        return value.items()
    if kind in (list, tuple):
        return value
    if kind in (classmethod, staticmethod):
        return [value.__func__]
    if kind is partial:
        return [value.func, value.args, value.keywords]
    return ()

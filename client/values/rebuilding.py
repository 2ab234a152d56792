"""Rebuilds the arguments and results of a task from plain values, as its annotations describe them."""

from __future__ import annotations

import dataclasses
import inspect
import logging
import os
import sys
import types
import typing
from collections import abc
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from pathlib import Path, PurePath
from time import monotonic
from typing import Any, Final
from uuid import UUID

from ...common.errors import InvalidArgument, shown
from ...common.units import duration_ms
from .plain_values import Fields, difference, is_converted, is_model, knows_names, merged, restore_unset, to_plain
from .type_checks import check_of, words_of

log = logging.getLogger("penstock")

_UNIONS: Final = (typing.Union, types.UnionType)
_WRAPPERS: Final = (typing.Annotated, typing.Final, typing.Required, typing.NotRequired)
_MAPPINGS: Final = (dict, abc.Mapping, abc.MutableMapping)
_SEQUENCES: Final = (list, tuple, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)


def hints_of(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or class, omitting any that cannot be resolved at run time."""
    with suppress(NameError, TypeError, AttributeError):
        return typing.get_type_hints(owner)
    found: dict[str, Any] = {}
    for source in reversed(owner.__mro__) if isinstance(owner, type) else [inspect.unwrap(owner)]:
        names = getattr(source, "__globals__", None) or vars(sys.modules.get(source.__module__, types))
        for name, annotation in _written_annotations(source).items():
            with suppress(NameError, TypeError, AttributeError):
                found |= typing.get_type_hints(types.SimpleNamespace(__annotations__={name: annotation}), names)
    return found


def _written_annotations(source: Any) -> Mapping[str, Any]:
    if sys.version_info >= (3, 14):  # reading annotations would evaluate them
        from annotationlib import Format, get_annotations

        return get_annotations(source, format=Format.FORWARDREF)
    return inspect.get_annotations(source)


_hints_of_class: Final = lru_cache(maxsize=1_000)(hints_of)


def needs_rebuilding(annotation: Any, seen: tuple[Any, ...] = ()) -> bool:
    """Return whether an annotation mentions a class whose objects are converted to plain values for sending."""
    annotation = _unwrapped(annotation)
    cls, inner = typing.get_origin(annotation) or annotation, [*typing.get_args(annotation)]
    if annotation in seen or cls is typing.Literal:
        return any(isinstance(each, Enum) for each in inner)
    if isinstance(cls, type) and (cls is os.PathLike or is_converted(cls) or _is_time_of_pandas(cls)):
        return True
    if typing.is_typeddict(cls) or _is_named_tuple(cls):
        inner += _hints_of_class(cls).values()
    return any(needs_rebuilding(each, (*seen, annotation)) for each in inner)


def checked_plain(value: Any, annotation: Any, where: str, only_set: bool = False) -> Any:
    """Convert a value to types that msgpack can serialize.

    Raises InvalidArgument if the receiver could not rebuild the same value from the result and `annotation`.
    """
    # If a model does not accept the values of its own factories, it may still work without them.
    for fields in ("needed", "set") if only_set else ():
        with suppress(InvalidArgument):
            return _checked_plain(value, annotation, where, fields)
    return _checked_plain(value, annotation, where, "all")


def _checked_plain(value: Any, annotation: Any, where: str, fields: Fields) -> Any:
    try:
        plain = to_plain(value, fields)
        found = difference(value, Rebuilder(False).rebuild(plain, annotation, where), where)
    except (RecursionError, TypeError, ValueError) as error:
        raise InvalidArgument(f"{where} cannot be sent: {error}") from error
    if found:
        hint = "annotate it with exactly its type, because values are rebuilt from annotations; or send a plain value"
        if is_model(type(value)) and type(value) is _unwrapped(annotation):
            hint = (
                "a model must validate to the same value again: avoid secret or excluded fields, and validators that "
            )
            hint += "change a valid value"
        raise InvalidArgument(found, hint)
    return plain


class Rebuilder:
    """Rebuilds typed values from plain values. `is_json` means that they come from JSON rather than from `to_plain`."""

    def __init__(self, is_json: bool) -> None:
        self._is_json = is_json

    def rebuild(self, plain: Any, annotation: Any, where: str) -> Any:
        """Convert `plain` to the annotated type. `where` names the value in errors. Raises InvalidArgument."""
        annotation = _unwrapped(annotation)
        cls, inner = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
        if cls in _UNIONS:
            return self._union(plain, annotation, where)
        try:
            return self._rebuild(plain, annotation, cls, inner, where)
        except (TypeError, ValueError, ArithmeticError) as error:
            raise _mismatch(plain, annotation, where, error) from None

    def _rebuild(self, plain: Any, annotation: Any, cls: Any, inner: tuple[Any, ...], where: str) -> Any:
        if cls is typing.Literal:
            for option in inner:
                if option is plain or to_plain(option) == plain:
                    return option
            raise _mismatch(plain, annotation, where)
        if isinstance(cls, type):
            if is_converted(cls) and type(plain) is cls:
                return plain
            if isinstance(plain, datetime | timedelta) and _is_time_of_pandas(cls):
                return cls(plain)
            if is_model(cls):
                return self._model(plain, cls)
            if issubclass(cls, Enum):
                return cls(tuple(plain) if isinstance(plain, list) else plain)
            if dataclasses.is_dataclass(cls) or typing.is_typeddict(cls) or _is_named_tuple(cls):
                return self._record(plain, annotation, cls, where)
            if (scalar := _scalar(plain, cls, where)) is not None:
                return scalar
            if is_converted(cls) or (cls in (os.PathLike, datetime, date, time, timedelta) and self._is_json):
                if isinstance(plain, cls):
                    return plain
                raise _mismatch(plain, annotation, where)
        if cls in _MAPPINGS and inner and isinstance(plain, dict):
            return {
                self._key(key, inner[0], where): self.rebuild(item, inner[1], f"{where}[{key!r}]")
                for key, item in plain.items()
            }
        if (cls in _SEQUENCES or cls in _SETS) and isinstance(plain, list | tuple | set | frozenset):
            return self._items(plain, annotation, cls, inner, where)
        check = check_of(annotation)
        if check is not None and not check(plain):
            raise _mismatch(plain, annotation, where)
        return plain

    def _union(self, plain: Any, annotation: Any, where: str) -> Any:
        """Rebuild a value whose annotation is a union.

        Members that need no conversion are tried first, so that a string stays a string for `UUID | str`.
        """
        members = sorted(typing.get_args(annotation), key=lambda each: needs_rebuilding(each) or _is_time(each))
        errors = []
        for member in members:
            if _is_foreign(member) and not isinstance(plain, member):
                continue
            try:
                return self.rebuild(plain, member, where)
            except InvalidArgument as error:
                errors += [] if member is type(None) else [error]
        raise errors[0] if len(errors) == 1 else _mismatch(plain, annotation, where)

    def _key(self, key: Any, annotation: Any, where: str) -> Any:
        if self._is_json and isinstance(key, str) and _unwrapped(annotation) is int:  # JSON has only strings as keys
            key = int(key)
        return self.rebuild(key, annotation, f"a key of {where}")

    def _items(self, plain: Any, annotation: Any, cls: Any, inner: tuple[Any, ...], where: str) -> Any:
        is_fixed = cls is tuple and inner and inner[1:] != (...,)
        if is_fixed and len(plain) != len(inner):
            raise _mismatch(plain, annotation, where)
        annotations = inner if is_fixed else (inner[:1] or (Any,)) * len(plain)
        items = [self.rebuild(item, annotations[at], f"{where}[{at}]") for at, item in enumerate(plain)]
        if cls in (list, tuple, set, frozenset):
            return cls(items)
        return set(items) if cls in _SETS else type(plain)(items)

    def _model(self, plain: Any, model: Any) -> Any:
        by_name = {"by_name": True, "by_alias": False} if knows_names(model) and not self._is_json else {}
        made = model.model_validate(plain, strict=False, **by_name)
        merged(plain, made, restore_unset)
        return made

    def _find_variables(self, annotation: Any, cls: Any) -> dict[Any, Any]:
        """Return the types that an annotation gives to the type variables of its class."""
        return dict(zip(getattr(cls, "__parameters__", ()), typing.get_args(annotation), strict=False))

    def _record(self, plain: Any, annotation: Any, cls: Any, where: str) -> Any:
        """Rebuild a dataclass, a named tuple or a TypedDict."""
        if _is_named_tuple(cls) and isinstance(plain, list | tuple) and len(plain) <= len(cls._fields):
            plain = dict(zip(cls._fields, plain, strict=False))
        if not isinstance(plain, dict):
            raise _mismatch(plain, annotation, where)
        given = self._find_variables(annotation, cls)
        hints = {name: _filled_in(hint, given) for name, hint in _hints_of_class(cls).items()}
        fields = {each.name: each for each in dataclasses.fields(cls)} if dataclasses.is_dataclass(cls) else {}
        if fields and (unknown := plain.keys() - fields.keys()):
            raise InvalidArgument(
                f"{where} has no field {min(map(repr, unknown))}", f"its fields are {', '.join(fields)}"
            )
        rebuilt = {
            name: None
            if item is None and name in fields and fields[name].default is None
            else self.rebuild(item, hints.get(name, Any), f"{where}.{name}")
            for name, item in plain.items()
        }
        if typing.is_typeddict(cls) and (missing := cls.__required_keys__ - rebuilt.keys()):
            raise InvalidArgument(f"{where} needs the key {min(missing)!r}", f"give {words_of(annotation)}")
        made = cls(**{name: item for name, item in rebuilt.items() if name not in fields or fields[name].init})
        # `__post_init__` already ran in the sender, so restore the sent values rather than apply its changes twice.
        for name in fields.keys() & rebuilt.keys():
            if not self._is_json or not fields[name].init:
                object.__setattr__(made, name, rebuilt[name])
        return made


@lru_cache
def _warn_of_float(where: str, second: int) -> None:
    """Log the warning at most once a second, because a whole array may have such numbers."""
    log.warning('%s was read as a float, which may have lost digits: give it as a string, such as "1.10"', where)


def _scalar(plain: Any, cls: type, where: str) -> Any:
    """Convert a string or number to an instance of `cls`, or return None if there is no such conversion."""
    if issubclass(cls, Decimal) and type(plain) in (str, int, float):
        if type(plain) is float and (abs(plain) >= 1e15 or len(Decimal(str(plain)).as_tuple().digits) > 15):
            _warn_of_float(where.partition("[")[0], int(monotonic()))
        return cls(str(plain))
    if cls is timedelta and type(plain) in (str, int, float):
        return timedelta(milliseconds=duration_ms(plain, where))
    if type(plain) is not str:
        return None
    if cls in (datetime, date, time):
        parse: Callable[[str], Any] = cls.fromisoformat
        return parse(plain)
    return Path(plain) if cls is os.PathLike else cls(plain) if issubclass(cls, UUID | PurePath) else None


def _unwrapped(annotation: Any) -> Any:
    """Return the type behind `Annotated`, `NewType` and the `type` statement."""
    while True:
        if typing.get_origin(annotation) in _WRAPPERS:
            annotation = typing.get_args(annotation)[0]
        elif isinstance(annotation, typing.NewType):
            annotation = annotation.__supertype__
        elif type(annotation).__name__ == "TypeAliasType":
            annotation = annotation.__value__
        else:
            return annotation


def _filled_in(hint: Any, given: Mapping[Any, Any]) -> Any:
    """Replace the type variables of a generic class in the annotation of one of its fields."""
    if isinstance(hint, typing.TypeVar):
        return given.get(hint, Any)
    variables = getattr(hint, "__parameters__", ()) if typing.get_origin(hint) is not None else ()
    return hint[tuple(given.get(each, Any) for each in variables)] if given and variables else hint


def _is_named_tuple(cls: Any) -> bool:
    return isinstance(cls, type) and issubclass(cls, tuple) and hasattr(cls, "_fields")


def _is_time(annotation: Any) -> bool:
    return annotation in (datetime, date, time, timedelta)


def _is_time_of_pandas(annotation: Any) -> bool:
    pandas = sys.modules.get("pandas")
    return any(annotation is getattr(pandas, name, ...) for name in ("Timestamp", "Timedelta"))


def _is_foreign(annotation: Any) -> bool:
    """Return whether an annotation is a class that this module cannot check or rebuild, such as `numpy.ndarray`."""
    if type(annotation) is not type or check_of(annotation) is not None:
        return False
    return not (needs_rebuilding(annotation) or _is_time(annotation) or _is_named_tuple(annotation))


def _mismatch(plain: Any, annotation: Any, where: str, cause: Exception | None = None) -> InvalidArgument:
    why = ""
    if cause is not None and hasattr(cause, "errors"):  # a pydantic ValidationError
        why = "; ".join(f"{'.'.join(map(str, each['loc']))}: {each['msg']}" for each in cause.errors()[:3])
    elif cause is not None and not isinstance(cause, ArithmeticError):  # the errors of `Decimal` explain nothing
        why = str(cause)
    return InvalidArgument(f"{where} is {shown(plain)}{f' ({why})' if why else ''}", f"give {words_of(annotation)}")

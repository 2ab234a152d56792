"""Reads annotations, in the spellings of `typing`, `typing_extensions` and the built-ins."""

import dataclasses
import inspect
import sys
import types
import typing
from annotationlib import Format, get_annotations
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from ...common.library_values import get_loaded_class
from ...protocol.named_classes import is_named_tuple

WRAPPERS_MAX: Final = 100  # An alias may stand for itself.
_WRAPPERS: Final = (typing.Annotated, typing.Final, typing.Required, typing.NotRequired, typing.ReadOnly)


def hints_of(owner: Any, include_extras: bool = False) -> dict[str, Any]:
    """Return the annotations of a function or class, omitting any that cannot be resolved at run time."""
    with suppress(Exception):  # An annotation may be any expression, or even prose.
        return typing.get_type_hints(owner, include_extras=include_extras)

    # At least one annotation has failed, so resolve them one by one, each in the globals of the function or base class
    # that declares it. `holder` is a stand-in object with only that annotation.
    hints: dict[str, Any] = {}
    sources = reversed(owner.__mro__) if isinstance(owner, type) else [inspect.unwrap(owner)]
    for source in sources:
        # A function has its own globals, and a class uses its module's globals. `types` is only a harmless fallback.
        namespace = getattr(source, "__globals__", None) or vars(sys.modules.get(source.__module__, types))
        for name, annotation in get_annotations(source, format=Format.FORWARDREF).items():
            holder = types.SimpleNamespace(__annotations__={name: annotation})
            with suppress(Exception):
                hints |= _evaluate(holder, namespace, include_extras)
    return hints


def _evaluate(holder: Any, namespace: dict[str, Any], include_extras: bool) -> dict[str, Any]:
    # Without local names, `typing` would reuse what `Optional["Node"]` has meant in another module.
    return typing.get_type_hints(holder, namespace, {}, include_extras)


def resolve(annotation: Any) -> tuple[Any, bool]:
    """Return the type behind `Annotated`, `NewType` and aliases, and whether releases before 0.10.0 have ignored it."""
    is_newer_form = False
    for _ in range(WRAPPERS_MAX):
        origin = typing.get_origin(annotation)
        if origin in _WRAPPERS:
            is_newer_form |= origin is typing.ReadOnly
            annotation = typing.get_args(annotation)[0]
        elif isinstance(annotation, typing.NewType):
            annotation = annotation.__supertype__
        elif type(alias := origin or annotation).__name__ == "TypeAliasType":
            variables = dict(zip(alias.__type_params__, typing.get_args(annotation), strict=False))
            annotation = _fill_in(_evaluate_alias(alias), variables)
            is_newer_form |= annotation != alias.__value__
        else:
            cls = origin or annotation
            is_newer_form |= is_typed_dict(cls) and not typing.is_typeddict(cls)
            return types.NoneType if annotation is None else annotation, is_newer_form
    return Any, False


def _evaluate_alias(alias: Any) -> Any:
    # `typing` resolves quoted names only in annotations, so wrap the alias's value in a stand-in object.
    holder = types.SimpleNamespace(__annotations__={"value": alias.__value__})
    namespace = vars(sys.modules.get(alias.__module__, types)) | {alias.__name__: alias}
    with suppress(Exception):
        return _evaluate(holder, namespace, include_extras=True)["value"]
    return alias.__value__


def list_fields(annotation: Any) -> dict[str, Any]:
    """Return the resolvable annotations of the fields of a dataclass, model, TypedDict or named tuple."""
    cls = typing.get_origin(annotation) or annotation
    if isinstance(cls, type) and hasattr(cls, "__pydantic_fields__") and not dataclasses.is_dataclass(cls):
        return {name: field.annotation for name, field in cls.__pydantic_fields__.items()}
    if not (dataclasses.is_dataclass(cls) or is_typed_dict(cls) or is_named_tuple(cls)):
        return {}

    # Find the types for the type variables of the class and its bases, as in `class Paid(Envelope[Payment])`.
    variables = {typing.Self: annotation}
    for generic in annotation, *(base for owner in cls.__mro__ for base in vars(owner).get("__orig_bases__", ())):
        parameters = getattr(typing.get_origin(generic), "__parameters__", ())
        for parameter, argument in zip(parameters, typing.get_args(generic), strict=False):
            variables.setdefault(parameter, _fill_in(argument, variables))

    hints = hints_of(cls)
    names = [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else hints
    return {name: _fill_in(hints[name], variables) for name in names if name in hints}


def _fill_in(hint: Any, variables: Mapping[Any, Any]) -> Any:
    """Replace the type variables and `Self` in an annotation."""
    if isinstance(hint, typing.TypeVar) or hint is typing.Self:
        return variables.get(hint, Any)
    arguments = typing.get_args(hint)
    replaced = tuple(_fill_in(argument, variables) for argument in arguments)
    if all(new is old for new, old in zip(replaced, arguments, strict=True)):
        return hint
    origin: Any = typing.get_origin(hint)
    with suppress(TypeError):  # For example, the class has a `ParamSpec`.
        return origin[replaced if len(replaced) > 1 else replaced[0]]
    return Any


def only_stores_fields(cls: Any) -> bool:
    """Return whether calling a dataclass runs none of the user's code, and merely stores all its fields."""
    code = getattr(cls.__init__, "__code__", None)
    if code is None or not code.co_filename.startswith("<string"):  # `dataclass` compiles it from a string.
        return False

    # `__init__` must be the one that `dataclass` has generated, with exactly the fields as parameters after `self`.
    names = {field.name for field in dataclasses.fields(cls)}
    parameters = code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount]
    is_generated = code.co_qualname.startswith("__create_fn__") and set(parameters) == names

    # Assigning a field must not run a custom `__setattr__` or a descriptor. The descriptors of slots are harmless.
    sets_plainly = cls.__setattr__ is object.__setattr__ or cls.__dataclass_params__.frozen
    attribute_types = {type(vars(base).get(name)) for base in cls.__mro__ for name in names}
    has_setter = any(hasattr(kind, "__set__") for kind in attribute_types - {types.MemberDescriptorType})

    # Neither `__post_init__`, `__new__` nor a metaclass may take part in the call.
    has_hook = hasattr(cls, "__post_init__") or cls.__new__ is not object.__new__
    return is_generated and sets_plainly and not has_setter and not has_hook and type(cls).__call__ is type.__call__


def find_required_keys(typed_dict: Any) -> frozenset[str]:
    """Return the keys that a TypedDict needs.

    `__required_keys__` is wrong for annotations that are strings, because Python does not see `NotRequired` or
    `Required` in them. So this function corrects it from the resolved annotations.
    """
    required_keys = set(typed_dict.__required_keys__)
    for name, hint in hints_of(typed_dict, include_extras=True).items():
        # Look through `Annotated[...]` and `ReadOnly[...]`.
        while (origin := typing.get_origin(hint)) is typing.Annotated or origin is typing.ReadOnly:
            hint = typing.get_args(hint)[0]
        if origin is typing.NotRequired:
            required_keys.discard(name)
        elif origin is typing.Required:
            required_keys.add(name)
    return frozenset(required_keys)


def is_typed_dict(cls: Any) -> bool:
    """Return whether a class is a TypedDict. `typing.is_typeddict` does not know those of `typing_extensions`."""
    return isinstance(cls, type) and issubclass(cls, dict) and hasattr(cls, "__required_keys__")


def is_time_of_pandas(cls: Any) -> bool:
    return cls is get_loaded_class("pandas", "Timestamp") or cls is get_loaded_class("pandas", "Timedelta")

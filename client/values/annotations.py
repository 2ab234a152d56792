"""Reads annotations, in the spellings of `typing`, `typing_extensions` and the built-ins."""

import inspect
import sys
import types
import typing
from annotationlib import Format, get_annotations
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

_WRAPPERS: Final = (typing.Annotated, typing.Final, typing.Required, typing.NotRequired)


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


def unwrap(annotation: Any) -> Any:
    """Return the type directly behind `Annotated`, `NewType` or an alias. Return any other annotation as it is."""
    if typing.get_origin(annotation) in _WRAPPERS:
        return typing.get_args(annotation)[0]
    if isinstance(annotation, typing.NewType):
        return annotation.__supertype__
    return annotation.__value__ if _is_alias(annotation) else annotation


def expand(annotation: Any) -> Any:
    """Return the type behind `ReadOnly[...]` or an alias with arguments. Return any other annotation as it is."""
    origin = typing.get_origin(annotation)
    if _is_alias(origin):
        variables = dict(zip(origin.__type_params__, typing.get_args(annotation), strict=False))
        return fill_in(resolve_alias(origin) or origin.__value__, variables)
    if origin is typing.ReadOnly:
        return typing.get_args(annotation)[0]
    return annotation


def resolve_alias(annotation: Any) -> Any:
    """Return the type behind an alias whose value has names in quotes. Return None for any other annotation."""
    if not _is_alias(annotation):
        return None
    # `typing` resolves quoted names only in annotations, so wrap the alias's value in a stand-in object.
    holder = types.SimpleNamespace(__annotations__={"value": annotation.__value__})
    namespace = vars(sys.modules.get(annotation.__module__, types)) | {annotation.__name__: annotation}
    with suppress(Exception):
        resolved = _evaluate(holder, namespace, include_extras=True)["value"]
        return None if resolved is annotation or resolved == annotation.__value__ else resolved
    return None


def _is_alias(annotation: Any) -> bool:
    return type(annotation).__name__ == "TypeAliasType"


def find_variables(annotation: Any) -> dict[Any, Any]:
    """Return the types that an annotation gives to the type variables of its class."""
    parameters = getattr(typing.get_origin(annotation), "__parameters__", ())
    return dict(zip(parameters, typing.get_args(annotation), strict=False))


def find_inherited_variables(annotation: Any) -> dict[Any, Any]:
    """Like `find_variables`, but include the variables of base classes, as in `class Paid(Envelope[Payment])`."""
    variables = find_variables(annotation)
    for cls in (typing.get_origin(annotation) or annotation).__mro__:
        for base in vars(cls).get("__orig_bases__", ()):
            inherited = {variable: fill_in(hint, variables) for variable, hint in find_variables(base).items()}
            variables = inherited | variables
    return variables


def fill_in(hint: Any, variables: Mapping[Any, Any]) -> Any:
    """Replace the type variables of a generic class in the annotation of one of its fields."""
    if isinstance(hint, typing.TypeVar):
        return variables.get(hint, Any)
    parameters = getattr(hint, "__parameters__", ()) if typing.get_origin(hint) is not None else ()
    if not (variables and parameters):
        return hint
    return hint[tuple(variables.get(parameter, Any) for parameter in parameters)]


def replace_self(hint: Any, owner: Any) -> Any:
    """Return `hint`, the annotation of a field, with each `Self` in it replaced by the class `owner`."""
    if hint is typing.Self:
        return owner
    arguments = typing.get_args(hint)
    replaced = tuple(replace_self(argument, owner) for argument in arguments)
    if all(new is old for new, old in zip(replaced, arguments, strict=True)):
        return hint
    origin: Any = typing.get_origin(hint)
    return origin[replaced if len(replaced) > 1 else replaced[0]]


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


def is_named_tuple(cls: Any) -> bool:
    return isinstance(cls, type) and issubclass(cls, tuple) and hasattr(cls, "_fields")


def is_time_of_pandas(cls: Any) -> bool:
    pandas = sys.modules.get("pandas")
    return any(cls is getattr(pandas, name, ...) for name in ("Timestamp", "Timedelta"))

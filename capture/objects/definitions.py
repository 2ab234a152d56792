"""Takes apart and rebuilds what `pickle` can only refer to by name: type aliases, `NewType` and generic functions.

Stored jobs and results refer to these functions by name, so do not move them.
"""

import functools
import sys
import typing
from collections.abc import Callable, Mapping, Sequence
from types import FunctionType
from typing import Any, Final, NamedTuple

from . import namesakes, unpickling

_DISPATCHER: Final = functools.singledispatch(len)
_STARS: Final = {"TypeVar": "", "TypeVarTuple": "*", "ParamSpec": "**"}

# The definitions that this process has sent, and their keys, by `id`. A type alias cannot have weak references.
_sent: dict[int, tuple[object, str]] = {}


class Unresolved(NamedTuple):
    """A stand-in for a lazy value that cannot be evaluated, usually because only type checkers import a name in it."""

    message: str


def is_importable(value: Any) -> bool:
    """Return whether a worker process finds a definition by importing its module."""
    if value.__module__ == "__main__":
        return False

    target: object = sys.modules.get(value.__module__)
    for name in getattr(value, "__qualname__", value.__name__).split("."):
        target = getattr(target, name, None)
    return target is value


def is_dispatcher(function: FunctionType) -> bool:
    """Return whether `functools.singledispatch` has made this function."""
    return function.__code__ is _DISPATCHER.__code__  # type: ignore[attr-defined]


def dispatcher_state(function: Any) -> tuple[list[tuple[type, Any]], dict[str, Any]]:
    """Return the implementations of a generic function, and the attributes that `singledispatch` has not added."""
    attributes = {name: getattr(function, name) for name in ("__module__", "__name__", "__qualname__")}
    attributes |= {name: value for name, value in vars(function).items() if name not in vars(_DISPATCHER)}
    return [*function.registry.items()], attributes


def set_dispatcher(function: Any, state: tuple[Sequence[tuple[type, Any]], Mapping[str, Any]]) -> None:
    implementations, attributes = state
    for cls, implementation in implementations:
        function.register(cls, implementation)
    for name, value in attributes.items():
        setattr(function, name, value)


def lazy_value(owner: object, attribute: str, default: object = None) -> Any:
    """Return an attribute that Python evaluates on first use, or an `Unresolved` if that fails."""
    try:
        return getattr(owner, attribute) if hasattr(type(owner), attribute) else default
    except Exception as error:  # The worker raises an error if the call uses the value.
        return Unresolved(str(error))


def parameter_source(parameter: Any, values: list[Any]) -> str:
    """Return the source code of a type parameter, such as `T: __value__(1)`.

    Its bound, constraints and default are appended to `values`. The source refers to them as `__value__(index)`, which
    `run_statement` provides.
    """

    def refer_to(value: object) -> str:
        values.append(value)
        return f"__value__({len(values) - 1})"

    source = _STARS[type(parameter).__name__] + str(parameter.__name__)
    if type(parameter) is typing.TypeVar:
        if constraints := lazy_value(parameter, "__constraints__"):
            if isinstance(constraints, Unresolved):
                constraints = [constraints] * 2  # A `TypeVar` needs at least two.
            source += f": ({', '.join(map(refer_to, constraints))},)"
        elif (bound := lazy_value(parameter, "__bound__")) is not None:
            source += f": {refer_to(bound)}"
    if parameter.has_default():
        source += f" = {refer_to(lazy_value(parameter, '__default__'))}"
    return source


def alias_source(alias: Any) -> tuple[str, list[Any]]:
    """Return the `type` statement of an alias, and the values that the statement reads."""
    values = [lazy_value(alias, "__value__")]
    parameters = ", ".join(parameter_source(parameter, values) for parameter in alias.__type_params__)
    if parameters:
        parameters = f"[{parameters}]"
    return f"type {alias.__name__}{parameters} = __value__(0)", values


def run_statement(source: str, module: str, values: list[Any]) -> Any:
    """Run a `type` statement, and return the alias. `values` can be filled later, so an alias can contain itself."""

    def read(index: int) -> Any:
        if isinstance(values[index], Unresolved):
            raise NameError(values[index].message)
        return values[index]

    names: dict[str, Any] = {}
    exec(source, {"__name__": module, "__value__": read}, names)
    return names.popitem()[1]  # The alias is the only name that the statement defines.


def run_parameter(source: str, module: str, values: list[Any]) -> Any:
    return run_statement(source, module, values).__type_params__[0]


def set_values(definition: object, state: tuple[list[Any], list[Any]]) -> None:
    """Fill the list from which a `type` statement reads its lazy values."""
    lazy_values, values = state
    lazy_values[:] = values


def define(key: str, make: Callable[..., Any], *arguments: Any) -> Any:
    """Return the definition that has this key. It is made only once for a program, because it is compared with `is`."""
    definitions = unpickling.current_definitions()
    if key in definitions:
        return definitions[key]
    return definitions.setdefault(key, make(*arguments))


def key_of(value: object) -> str:
    """Return the key that identifies a definition in the pickles of calls and results."""
    _, key = _sent.get(id(value)) or _sent.setdefault(id(value), (value, namesakes.new_key(value)))
    return key


def definition_of(key: str) -> Any:
    """Return this program's definition for a key in a result."""
    sent = (value for value, sent_key in [*_sent.values()] if sent_key == key)
    return namesakes.find(key, next(sent, None) or unpickling.received_definitions().get(key))

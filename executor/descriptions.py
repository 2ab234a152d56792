"""Describes a call for lists and tables, which cannot load its pickle. See `client/types/calls.py` for the format.

No code of the user's objects runs for this, not even `__repr__`.

A *simple* value is a number, a short string, a boolean or None. A *cell* is the value of one column in a table.
"""

import sys
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from inspect import getargs, getattr_static
from itertools import islice
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final

from msgpack import packb

from ..client.types.calls import PARAMETERS_MAX, SCALARS, bind_names, shorten
from ..protocol.markers import is_task
from ..protocol.values import ParentValue

STRING_MAX: Final = 1_000  # A longer string is only shown, and gets no cell in a table.
ITEMS_SHOWN: Final = 6
LEVELS_MAX: Final = 4  # Fields that are nested more deeply get no cell.
TOP_DEPTH: Final = 2  # The description of an argument shows this many nested levels.
DECORATORS_MAX: Final = 10  # The names of parameters are sought through this many decorators.
_AS_STRINGS: Final = frozenset({"pathlib", "decimal", "datetime", "fractions", "uuid"})
_SUPPLIED: Final[weakref.WeakKeyDictionary[FunctionType, int | None]] = weakref.WeakKeyDictionary()


class Describer:
    """Makes the header CALLED. Calls of one function share it if their arguments can be read from their bodies."""

    def __init__(self) -> None:
        # The last description, with a weak reference to its function and its cache key.
        self._latest: tuple[Any, object, bytes] = lambda: None, None, b""

    def describe_function(self, function: Any, cache_key: object, is_pickled: bool, skip: int) -> bytes:
        """Return the packed description of a function, reusing the previous description if the function is the same.

        `cache_key` is the same object for as long as the function cannot change, or is None. The pool supplies the
        first `skip` arguments.
        """
        function_ref, cached_key, packed = self._latest
        may_have_changed = cache_key is None and type(function) is partial
        if function_ref() is function and cached_key is cache_key and not may_have_changed:
            return packed

        is_spread = type(function) is partial and not is_pickled  # The body has the arguments of the partial.
        packed = describe(function.func if is_spread else function, None, {}, skip)
        with suppress(TypeError):  # Not every callable has weak references.
            self._latest = weakref.ref(function), cache_key, packed
        return packed


def describe(function: Any, args: Sequence[Any] | None, kwargs: Mapping[str, Any], skip: int) -> bytes:
    """Describe a call, or only its function if `args` is None. The pool supplies the first `skip` arguments."""
    function, positional, kwargs = _unwrap_partial(function, args or (), kwargs)
    name, names = _read_signature(function.function if is_task(function) else function)
    described = {key: describe_value(value) for key, value in bind_names(names[skip:], 0, positional, kwargs).items()}

    # Without the arguments, a reader needs the parameters' names, and the number of those that a partial has filled.
    layout = None
    if args is None:
        layout = [names[skip:PARAMETERS_MAX], len(positional)]
    packed: bytes = packb([name, described, layout], unicode_errors="backslashreplace")
    return packed


def name_arguments(function: Any, args: Sequence[Any], kwargs: Mapping[str, Any], skip: int) -> dict[str, Any]:
    """Return the arguments of a call by the names of their parameters. The pool supplies the first `skip` arguments."""
    function, args, kwargs = _unwrap_partial(function, args, kwargs)
    _, names = _read_signature(function.function if is_task(function) else function)
    return bind_names(names[skip:], 0, args, kwargs)


def _unwrap_partial(
    function: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[Any, Sequence[Any], Mapping[str, Any]]:
    if type(function) is partial:
        return function.func, (*function.args, *args), {**function.keywords, **kwargs}
    return function, args, kwargs


def _read_signature(function: Any) -> tuple[str, Sequence[str]]:
    """Return the name of a callable and of its positional parameters. `inspect.signature` may call `__repr__`."""
    kind = type(function)
    skip = 1  # The number of leading parameters that the caller does not pass, such as `self`.
    if kind is MethodType:
        name, names = _read_signature(function.__func__)
        return name, names[1:]

    # Find the name, and the function that receives the arguments.
    if issubclass(kind, type):
        name = function.__name__
        function = getattr_static(function, "__init__", None)
    elif kind in (FunctionType, BuiltinFunctionType) or (kind.__module__, kind.__name__) == ("numpy", "ufunc"):
        name = function.__name__
        skip = 0
    elif type(inner := _get_wrapped(function)) is FunctionType:
        name = inner.__name__
        skip = 0
    else:
        name = kind.__name__
        function = getattr_static(kind, "__call__", None)

    return name, _find_parameter_names(function, skip)


def _find_parameter_names(function: Any, skip: int) -> Sequence[str]:
    """Return the names of a callable's positional parameters after the first `skip`, or () if they are unknown.

    A decorator with only *args gets the names of the function that it wraps, without those that it supplies itself.
    """
    for _ in range(DECORATORS_MAX):
        inner = _get_wrapped(function)
        if type(function) is FunctionType:
            body = function
            self_count = 0
        else:
            body = getattr_static(type(function), "__call__", None)
            self_count = 1  # `__call__` also has the parameter `self`.

        if type(body) is FunctionType:  # A compiled wrapper, such as a cache, is taken to pass on its arguments.
            code = body.__code__
            if code.co_argcount > self_count:
                return code.co_varnames[skip + self_count : code.co_argcount]
            if inner is None or (supplied := _count_supplied(function, body, inner)) is None:
                return ()
            skip += supplied

        if inner is None:
            return ()
        function = inner
    return ()


def _get_wrapped(wrapper: Any) -> Any:
    if type(wrapper) is FunctionType:  # This is much faster than `getattr_static`.
        return vars(wrapper).get("__wrapped__")
    return getattr_static(wrapper, "__wrapped__", None)


def _count_supplied(wrapper: Any, body: FunctionType, inner: Any) -> int | None:
    """Return how many arguments a decorator puts before the caller's arguments, as in `inner(session, *args)`.

    Return None if it may drop or reorder them. `body` is the wrapper itself, or its method `__call__`.
    """
    if body not in _SUPPLIED:
        from ..compute.tasks.wrappers import count_leading_arguments  # Only decorated functions need it.

        # Find the names by which the wrapper's code can refer to `inner`: the wrapper's attributes that hold it.
        references = {
            name: attribute
            for name in body.__code__.co_names
            if (attribute := getattr_static(wrapper, name, None)) is inner
        }
        if body is not wrapper:  # In a method, the first parameter, `self`, refers to the wrapper.
            references |= dict.fromkeys(getargs(body.__code__).args[:1], wrapper)
        _SUPPLIED[body] = count_leading_arguments(body, inner, references)
    return _SUPPLIED[body]


def describe_value(value: Any, depth: int = TOP_DEPTH) -> Any:
    """Return a simple value as it is, and any other value as a list that starts with a short description.

    `depth` is the number of nested levels to show. At the top level, the list also has the value's simple items or
    fields, and possibly its nested fields. These become cells in tables.
    """
    kind = type(value)
    # Convert NumPy's booleans, numbers and strings to Python's.
    if kind.__module__ == "numpy" and issubclass(kind, sys.modules["numpy"].generic) and value.dtype.kind in "biufU":
        value = value.item()
        kind = type(value)
    if kind is complex or (str(kind.__module__).partition(".")[0] in _AS_STRINGS):
        kind = str
        value = str(value)

    # Integers beyond 64 bits, and strings that are long or not valid Unicode, cannot be stored as they are.
    if kind is int and not -(2**63) <= value < 2**64:
        return str(value) if value.bit_length() < STRING_MAX else ["<int>"]
    if kind is str and (len(value) > STRING_MAX or value != value.encode(errors="replace").decode()):
        return [shorten(repr(value[:STRING_MAX]))]
    if kind in SCALARS:
        return value

    if depth != TOP_DEPTH:
        return [shorten(_format_value(value, depth)), {}]

    items = {key: describe_value(item, 0) for key, item in list_items(value).items()}
    simple_items = {key: item for key, item in items.items() if type(item) in SCALARS}
    described = [shorten(_format_value(value, depth)), simple_items]
    if further_cells := dict(islice(_list_further_cells(value, "", 0), PARAMETERS_MAX)):
        described.append(further_cells)
    return described


def _list_further_cells(value: Any, path: str, level: int) -> Iterator[tuple[str, Any]]:
    """Yield the names of enum members and the simple fields of nested dataclasses, each with its path in the value.

    A nested dictionary is left out, since it may hold data or passwords.
    """
    if issubclass(type(value), Enum):
        yield path, getattr_static(value, "_name_")
    # The simple fields of the first level are left out, because `describe_value` already has them.
    elif level > 1 and type(simple := describe_value(value, 0)) in SCALARS:
        yield path, simple
    elif level < LEVELS_MAX and (not level or type(value) is not dict):
        for key, item in list_items(value).items():
            yield from _list_further_cells(item, f"{path}.{key}", level + 1)


def list_items(value: Any) -> dict[str, Any]:
    """Return the items of a small dictionary, or the fields of a dataclass. A field with repr=False may be secret."""
    if type(value) is dict:
        if len(value) > PARAMETERS_MAX:
            return {}
        return {key: item for key, item in value.items() if type(key) is str}

    with suppress(AttributeError):
        fields = type.__getattribute__(type(value), "__dataclass_fields__")
        return {key: object.__getattribute__(value, key) for key, field in fields.items() if field.repr}
    return {}


def _format_value(value: Any, depth: int) -> str:
    """Return a short text for a value that is not simple, showing `depth` levels of its items or fields."""

    def show(item: Any) -> str:
        """Return the text for an item. `describe_value` returns a list with that text first, or a simple value."""
        description = describe_value(item, depth - 1)
        if type(description) is list:
            return str(description[0])
        return repr(description)

    kind = type(value)
    name = type(value).__name__

    if kind is ParentValue:
        return f"<{value.id}>"
    if issubclass(kind, Enum):
        return f"{name}.{getattr_static(value, '_name_')}"
    if kind in (FunctionType, BuiltinFunctionType, type):
        return str(value.__name__)
    # Show an array or a data frame as its element type, or else its class, followed by its shape.
    if str(kind.__module__).partition(".")[0] in ("numpy", "pandas", "polars", "scipy", "torch", "xarray"):
        with suppress(AttributeError, TypeError, RuntimeError):
            return f"{value.dtype if hasattr(kind, 'dtype') else name}{[*value.shape]}"
    # Show only the length of bytes, and of a container that is long or too deeply nested.
    if kind in (list, tuple, set, dict, bytes) and (kind is bytes or not depth or len(value) > ITEMS_SHOWN):
        return f"<{name} of {len(value):,}>"
    if kind is dict:
        return "{" + ", ".join(f"{show(key)}: {show(item)}" for key, item in value.items()) + "}"
    if kind in (list, tuple, set):
        return {"list": "[%s]", "tuple": "(%s)", "set": "{%s}"}[name] % ", ".join(map(show, value))
    if depth and (fields := list_items(value)):
        return f"{name}({', '.join(f'{key}={show(item)}' for key, item in fields.items())})"
    return f"<{name}>"

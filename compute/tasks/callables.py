"""Looks into a callable: what it wraps, which function runs first, and what its signature is.

A "wrapper" is the function or object that a decorator puts around another function.
"""

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from inspect import Parameter
from types import FunctionType, MethodType
from typing import Any, Final

from ...common.signatures import read_signature

BY_POSITION: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
STARRED: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
SUPPLIED: Final = ...  # The default of a parameter for which a wrapper may supply the argument.
_COLLECTING: Final = frozenset({"list", "tuple", "set", "dict", "sorted", "sum", "join"})
_RUN_A_LOOP: Final = frozenset({"run", "run_until_complete", "run_until_future", "async_to_sync"})


def inner_of(function: Any) -> Any:
    """Return the callable that a wrapper, a bound method or a partial function calls, or None."""
    if type(function) is MethodType:
        return function.__func__
    if type(function).__name__ == "AsyncToSync":  # asgiref sets no `__wrapped__`.
        return getattr(function, "awaitable", None)
    if isinstance(function, partial):
        return function.func
    return getattr(function, "__wrapped__", None)


def body_of(wrapper: Any) -> FunctionType | None:
    """Return the Python function that runs when `wrapper` is called, or None if it is compiled."""
    candidates = wrapper, getattr(wrapper, "_self_wrapper", None), type(wrapper).__call__  # The second is for `wrapt`.
    return next((candidate for candidate in candidates if type(candidate) is FunctionType), None)


def is_async(function: Any) -> bool:
    """Return whether a call returns a coroutine, which it does not if a wrapper runs an event loop of its own."""
    body = body_of(function)
    inner = inner_of(function)
    if inspect.iscoroutinefunction(body) or inspect.iscoroutinefunction(function):
        return True
    return inner is not None and not _mentions_any(body, _RUN_A_LOOP) and is_async(inner)


def is_generator(function: Any) -> bool:
    """Return whether a call returns a generator, which it does not if a wrapper collects the items."""
    body = body_of(function)
    inner = inner_of(function)
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        return True
    return inner is not None and not _mentions_any(body, _COLLECTING) and is_generator(inner)


def _mentions_any(body: FunctionType | None, names: frozenset[str]) -> bool:
    """Return whether a function uses a global or an attribute with one of these names."""
    return body is not None and not names.isdisjoint(body.__code__.co_names)


def signature_of(function: Callable[..., Any], follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature of a function, or of an object that a decorator has put in its place."""
    # `inspect` mistakes an object with `__get__` for a built-in function, so give it the object's `__call__`.
    is_mistaken = inspect.ismethoddescriptor(function) and not hasattr(function, "__wrapped__")
    if is_mistaken and (body := body_of(function)) and not hasattr(function, "__signature__"):
        function = MethodType(body, function)
    return read_signature(function, follow_wrapped)


def find_starred_names(parameters: Sequence[Parameter]) -> tuple[str | None, str | None]:
    """Return the names of the parameters `*args` and `**kwargs`."""
    names = {parameter.kind: parameter.name for parameter in parameters}
    return names.get(Parameter.VAR_POSITIONAL), names.get(Parameter.VAR_KEYWORD)


def without_first(parameters: Sequence[Parameter], count: int) -> list[Parameter]:
    """Return the parameters that remain after `count` arguments have been given by position."""
    return [
        parameter for index, parameter in enumerate(parameters) if index >= count or parameter.kind not in BY_POSITION
    ]


def make_optional(parameter: Parameter) -> Parameter:
    """Return a parameter with the default SUPPLIED, unless it is `*args` or `**kwargs`."""
    return parameter if parameter.kind in STARRED else parameter.replace(default=SUPPLIED)

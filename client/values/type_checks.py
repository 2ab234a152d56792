"""Turns type annotations into checks of values. A check is built once for each task and called once for each job."""

import sys
import typing
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import reduce
from numbers import Integral, Real
from typing import Any

Check = Callable[[Any], bool]

_LISTS = (list, tuple, Sequence)
_SETS = (set, frozenset, Collection)  # Arguments with these annotations may also be lists, because JSON has no sets.


def check_of(annotation: Any) -> Check | None:
    """Return a function that tests whether a value fits `annotation`, or None if there is nothing to check."""
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin is typing.Union:
        return _any_of([check_of(option) for option in arguments])
    if origin is typing.Literal:
        return lambda value: value in arguments
    if origin is typing.Annotated:
        return check_of(arguments[0])
    if origin in (dict, Mapping):
        return _map_of(*map(check_of, arguments if len(arguments) == 2 else (Any, Any)))
    # This is a tuple of fixed length, such as `tuple[int, str]`, and not `tuple[int, ...]` or a bare `Tuple`.
    if origin is tuple and arguments[1:] != (...,) and annotation is not typing.Tuple:  # noqa: UP006
        return _tuple_of([check_of(argument) for argument in arguments])
    if origin in _LISTS or origin in _SETS:
        fits = _is_list if origin in _LISTS else _is_set
        return _items_of(fits, arguments[0] if arguments else Any, exact=_exact_types(arguments))
    return _PLAIN.get(annotation) if isinstance(annotation, type) or annotation is None else None


def format_annotation(annotation: Any) -> str:
    """Format an annotation as people write it, such as `list[int]` or `int | None`."""
    if isinstance(annotation, type) and not typing.get_args(annotation):
        return annotation.__name__
    if isinstance(annotation, typing.ForwardRef):
        return annotation.__forward_arg__
    return str(annotation).replace("typing.", "").replace("collections.abc.", "")


def _is_int(value: Any) -> bool:
    # The exact type is tested first because that is faster.
    return type(value) is int or (isinstance(value, Integral) and not isinstance(value, bool))


def _is_float(value: Any) -> bool:
    return type(value) is float or (isinstance(value, Real) and not isinstance(value, bool))


def _is_bool(value: Any) -> bool:
    return type(value) is bool or type(value) is getattr(sys.modules.get("numpy"), "bool_", None)


def _is_list(value: Any) -> bool:
    return isinstance(value, (list, tuple))


def _is_set(value: Any) -> bool:
    return isinstance(value, set | frozenset | list | tuple)


_PLAIN: dict[Any, Check] = {
    int: _is_int,
    float: _is_float,
    bool: _is_bool,
    str: lambda value: isinstance(value, str),
    bytes: lambda value: isinstance(value, bytes | bytearray | memoryview),
    dict: lambda value: isinstance(value, dict),
    list: _is_list,
    tuple: _is_list,
    set: _is_set,
    frozenset: _is_set,
    type(None): lambda value: value is None,
    None: lambda value: value is None,
}


def _exact_types(arguments: tuple[Any, ...]) -> frozenset[type]:
    """Return the plain types that a list's items may have, so that one set comparison can accept most lists."""
    if not arguments:
        return frozenset()
    is_union = typing.get_origin(arguments[0]) is typing.Union
    options = typing.get_args(arguments[0]) if is_union else (arguments[0],)
    exact = {option for option in options if option in (int, float, str, bytes, bool)}
    return frozenset(exact | {int} if float in exact else exact)


def _items_of(is_container: Check, item: Any, exact: frozenset[type]) -> Check:
    check = check_of(item)

    def fits(value: Any) -> bool:
        if not is_container(value):
            return False
        return check is None or set(map(type, value)) <= exact or all(map(check, value))

    return fits


def _tuple_of(checks: list[Check | None]) -> Check:
    def fits(value: Any) -> bool:
        if not _is_list(value) or len(value) != len(checks):
            return False
        return all(check is None or check(item) for check, item in zip(checks, value, strict=True))

    return fits


def _map_of(key: Check | None, item: Check | None) -> Check:
    def fits(value: Any) -> bool:
        if not isinstance(value, dict):
            return False
        return (key is None or all(map(key, value))) and (item is None or all(map(item, value.values())))

    return fits


def _any_of(checks: list[Check | None]) -> Check | None:
    defined_checks = [check for check in checks if check is not None]
    if len(defined_checks) < len(checks):
        return None
    return reduce(lambda first, second: lambda value: first(value) or second(value), defined_checks)

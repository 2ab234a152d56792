"""Argument checks for mistakes that Python would not catch, such as a string in place of a list."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from ...common.errors import InvalidArgument, shown

T = TypeVar("T")


def several(given: Iterable[T], what: str, right: str) -> list[T]:
    """Return `given` as a list. Raise InvalidArgument if it is a string, bytes, a mapping, or not iterable.

    For the error message, `what` is the name of the argument, and `right` describes the expected items.
    """
    if type(given) is list:
        return given
    if is_frame(given):
        raise InvalidArgument(f"{what} is a data frame, which would yield its columns", f"give a list of {right}")
    if isinstance(given, (str, bytes, bytearray, memoryview, Mapping)) or not isinstance(given, Iterable):
        raise InvalidArgument(f"{what} is {shown(given)}, which is not a list", f"give a list of {right}")
    return list(given)


def is_frame(value: Any) -> bool:
    """Return whether `value` is a data frame of pandas or polars, or a table of Arrow, without importing them."""
    return any(hasattr(type(value), name) for name in ("iterrows", "get_columns", "column_names"))


def as_bytes(body: Any) -> bytes:
    """Return a message body as `bytes`. Raises InvalidArgument if it is not bytes-like."""
    if isinstance(body, (bytes, bytearray, memoryview)):
        return bytes(body)  # copy the body, since the caller may change it before it is sent
    raise InvalidArgument(
        f"a body is of type {type(body).__name__}",
        "give bytes, for example with text.encode(); for JSON, use send_json(); for a job, use submit()",
    )


def how_many(number: Any, what: str) -> int:
    """Return `number` if it is a non-negative integer. Otherwise raise InvalidArgument for the argument `what`."""
    if type(number) is not int or number < 0:
        raise InvalidArgument(f"{what} is {shown(number)}", "give a non-negative integer")
    return number

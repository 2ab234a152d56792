"""Checks for mistakes that Python would not catch or explain, such as a string in place of a list."""

from collections.abc import Iterable, Mapping
from types import CoroutineType
from typing import Any

from ...common.errors import InvalidArgument, shown
from ...common.library_values import to_built_in


def check_list[T](items: Iterable[T], name: str, expected: str) -> list[T]:
    """Return `items` as a list. Raise InvalidArgument if it is a string, bytes, a mapping, or not iterable.

    For the error message, `name` is the name of the argument, and `expected` describes the expected items.
    """
    return items if type(items) is list else list(check_iterable(items, name, expected))


def check_iterable[T](items: Iterable[T], name: str, expected: str) -> Iterable[T]:
    """Check `items` as `check_list` does, and return it unread."""
    if is_frame(items):
        raise InvalidArgument(f"{name} is a data frame, which would yield its columns", f"give a list of {expected}")
    if isinstance(items, (str, bytes, bytearray, memoryview, Mapping)) or not isinstance(items, Iterable):
        raise InvalidArgument(f"{name} is {shown(items)}, which is not a list", f"give a list of {expected}")
    return items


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


def read_bodies(bodies: Iterable[Any], name: str) -> list[bytes]:
    """Return message bodies as a list of `bytes`, which may be the caller's own list. Raises InvalidArgument."""
    if type(bodies) is not list:  # A generator may refill one buffer, so each is copied before the next is read.
        return [body if type(body) is bytes else as_bytes(body) for body in check_iterable(bodies, name, "bytes")]
    return bodies if set(map(type, bodies)) == {bytes} else [*map(as_bytes, bodies)]


def check_count(number: Any, name: str) -> int:
    """Return `number` if it is a non-negative integer. Otherwise raise InvalidArgument for the argument `name`."""
    number = to_built_in(number)
    if type(number) is not int or number < 0:
        raise InvalidArgument(f"{name} is {shown(number)}", "give a non-negative integer")
    return number


def refuse_coroutine(value: object, subject: str, hint: str) -> None:
    """Raise InvalidArgument if a function of the user has returned a coroutine that nobody will await."""
    if isinstance(value, CoroutineType):
        value.close()
        raise InvalidArgument(f"{subject} has returned a coroutine, which has not run", hint)

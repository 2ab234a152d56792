"""Validation of the user's message headers, and addition of Penstock's own headers."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgpack

from ...common.errors import InvalidArgument
from ...common.library_values import to_built_in
from ...protocol.headers import AFTER, DIGITS, FROM, KEY, RESERVED, SET_BY_CLIENTS
from .checks import check_iterable

Header = dict[str, Any] | None
Headers = list[Header] | None  # None if no message has headers

_IMMUTABLE = frozenset({str, int, float, bool, bytes, type(None), msgpack.ExtType})

# The W3C Trace Context headers, which programs in other languages also read and write.
TRACE = "traceparent"
TRACE_STATE = "tracestate"
_TRACE = re.compile(r"00-(?!0{32})([0-9a-f]{32})-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}")


def trace_id(headers: Mapping[str, Any] | None) -> str | None:
    """Return the trace id in a message's headers, or None if it is missing or malformed."""
    value = headers.get(TRACE) if headers else None
    match = _TRACE.fullmatch(value) if type(value) is str else None
    return None if match is None else match[1]


def build_header(headers: Mapping[str, Any] | None, key: str | None) -> Header:
    """Return the user's headers for one message, with its `key` added. Raises InvalidArgument."""
    header = {} if headers is None else _check_headers(headers)
    if key is not None:
        header[KEY] = SET_BY_CLIENTS[KEY].pack(key, "key")
    return header or None


def build_headers(headers: Sequence[Mapping[str, Any] | None] | None, count: int, key: str | None) -> Headers:
    """Return the headers for `count` messages, each with `key` added, or None if no message has any.

    Raises InvalidArgument.
    """
    header_iterable: Iterable[Mapping[str, Any] | None] = [None] * count if headers is None else headers
    if type(header_iterable) is not list:
        header_iterable = check_iterable(header_iterable, "headers", "dictionaries, or None")
    # A generator may refill one dictionary, so each is copied before the next is read.
    built = [None if header is None and key is None else build_header(header, key) for header in header_iterable]
    if len(built) != count:
        raise InvalidArgument(f"{len(built)} headers for {count} bodies", "give one, or None, for each body")
    return built if any(built) else None


def with_headers(options: Mapping[str, Any], extra: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the job options with the headers in `extra` added. Raises InvalidArgument."""
    return {**options, "headers": {**(build_header(options.get("headers"), None) or {}), **extra} or None}


def without_origin(header: Header) -> Header:
    """Return the headers of a job without those that say where its arguments come from."""
    return {name: value for name, value in (header or {}).items() if name not in (FROM, DIGITS)} or None


def with_parent_ids(header: Header, args: Mapping[str, Any]) -> Header:
    """Return `header` with the ids of the parent jobs added, if `args` has `after`."""
    return {**(header or {}), AFTER: args["after"]} if "after" in args else header


def with_parent_ids_each(headers: Headers, args: Mapping[str, Any], count: int) -> Headers:
    """Return the headers of `count` messages with the ids of their parent jobs added, if `args` has `after`."""
    return [with_parent_ids(header, args) for header in headers or [None] * count] if "after" in args else headers


def copy_nested(value: Any) -> Any:
    """Copy the dictionaries, lists and buffers in a value, so that the caller's later changes do not reach it.

    NumPy scalars and paths get their built-in classes.
    """
    if type(value) in _IMMUTABLE:
        return value
    if isinstance(value, dict):
        return dict(zip(map(to_built_in, value), map(copy_nested, value.values()), strict=True))
    if isinstance(value, list):
        return [*map(copy_nested, value)]
    if isinstance(value, tuple):
        return tuple(map(copy_nested, value))
    return bytes(value) if isinstance(value, bytearray | memoryview) else to_built_in(value)


def _check_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the user's headers. Raises InvalidArgument for a bad key, or a value that cannot be packed."""
    # Validate in the client. The broker would report an invalid header only later, and would refuse the whole batch.
    if type(headers) is not dict and not isinstance(headers, Mapping):
        raise InvalidArgument(f"headers are of type {type(headers).__name__}", "give a dictionary with string keys")
    header = dict(headers)
    is_flat = True  # If all values are immutable, the shallow copy is enough.
    for name, value in header.items():
        if type(value) not in _IMMUTABLE:
            is_flat = False
        if not isinstance(name, str) or name.startswith(RESERVED):
            raise InvalidArgument(
                f"headers have the key {name!r}", f"keys must be strings that do not start with {RESERVED!r}"
            )

    try:
        header = header if is_flat else copy_nested(header)  # The header is packed again when its batch leaves.
        msgpack.packb(header)  # This only tests that the header can be packed.
        return header
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidArgument(
            f"headers cannot be packed: {error}", "use numbers, strings, bytes, lists and dictionaries"
        ) from error

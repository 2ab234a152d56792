"""Validation of the user's message headers, and addition of Penstock's own headers."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgpack

from ...common.errors import InvalidArgument
from ...protocol.headers import AFTER, KEY, RESERVED, SET_BY_CLIENTS
from .checks import several

Header = dict[str, Any] | None
Headers = list[Header] | None  # None if no message has headers

# The W3C Trace Context headers, which programs in other languages also read and write.
TRACE, TRACE_STATE = "traceparent", "tracestate"
_TRACE = re.compile(r"00-(?!0{32})([0-9a-f]{32})-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}")


def trace_id(headers: Mapping[str, Any] | None) -> str | None:
    """Return the trace id in a message's headers, or None if it is missing or malformed."""
    value = headers.get(TRACE) if headers else None
    found = _TRACE.fullmatch(value) if type(value) is str else None
    return None if found is None else found[1]


def one_header(headers: Mapping[str, Any] | None, key: str | None) -> Header:
    """Return the user's headers for one message, with its `key` added. Raises InvalidArgument."""
    header = {} if headers is None else _checked(headers)
    if key is not None:
        header[KEY] = SET_BY_CLIENTS[KEY].pack(key, "key")
    return header or None


def many_headers(headers: Sequence[Mapping[str, Any] | None] | None, count: int, key: str | None) -> Headers:
    """Return the headers for `count` messages, or None if no message has any. Raises InvalidArgument."""
    headers = [None] * count if headers is None else several(headers, "headers", "dictionaries, or None")
    if len(headers) != count:
        raise InvalidArgument(f"{len(headers)} headers for {count} bodies", "give one, or None, for each body")
    checked = [None if header is None and key is None else one_header(header, key) for header in headers]
    return checked if any(checked) else None


def with_headers(options: Mapping[str, Any], more: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the job options with the headers in `more` added. Raises InvalidArgument."""
    return {**options, "headers": {**(one_header(options.get("headers"), None) or {}), **more} or None}


def with_own(header: Header, args: Mapping[str, Any]) -> Header:
    """Return `header` with the ids of the parent jobs added, if `args` has `after`."""
    return {**(header or {}), AFTER: args["after"]} if "after" in args else header


def with_own_each(headers: Headers, args: Mapping[str, Any], count: int) -> Headers:
    """Return the headers of `count` messages with the ids of their parent jobs added, if `args` has `after`."""
    return [with_own(header, args) for header in headers or [None] * count] if "after" in args else headers


def _checked(headers: Mapping[str, Any]) -> dict[str, Any]:
    # Validate in the client. The broker would report an invalid header only later, and would refuse the whole batch.
    if not isinstance(headers, Mapping):
        raise InvalidArgument(f"headers are of type {type(headers).__name__}", "give a dictionary with string keys")
    for name in headers:
        if not isinstance(name, str) or name.startswith(RESERVED):
            raise InvalidArgument(
                f"headers have the key {name!r}", f"keys must be strings that do not start with {RESERVED!r}"
            )
    header = dict(headers)
    try:
        msgpack.packb(header)
    except (TypeError, ValueError, OverflowError) as error:
        raise InvalidArgument(
            f"headers cannot be packed: {error}", "use numbers, strings, bytes, lists and dictionaries"
        ) from error
    return header

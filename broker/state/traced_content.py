"""Compares repeated messages without their trace headers, which differ each time that a message is sent."""

from typing import Any, Final
from zlib import crc32

import msgpack

from ...peers.commands import AppendMessages

TRACE_KEYS: Final = b"traceparent", b"tracestate"


def may_be_traced(command: AppendMessages, payload: bytes) -> bool:
    """Return whether appended messages may have trace headers, without unpacking them."""
    return not command.plain and TRACE_KEYS[0] in payload


def compute_content_checksum(command: AppendMessages, payload: bytes) -> int:
    """Return the checksum of the options, bodies and headers of appended messages, apart from their trace headers."""
    # Each dictionary becomes a list of pairs, so that any key is accepted.
    bodies, headers = msgpack.unpackb(payload, raw=True, strict_map_key=False, object_pairs_hook=_tag_pairs)
    user_headers = [
        [] if header is None else [pair for pair in header["pairs"] if pair[0] not in TRACE_KEYS]
        for header in headers or [None] * len(bodies)
    ]
    options = command._replace(size=0, plain=False)
    return crc32(msgpack.packb((options, bodies, user_headers)))


def _tag_pairs(pairs: Any) -> dict[str, list[Any]]:
    return {"pairs": [*pairs]}

"""Cuts messages out of payloads and joins them to new ones, without unpacking a message.

A payload is msgpack [bodies, headers]. `bounds_of` finds where each packed message begins and ends; callers keep its
result. `join_payload` then copies the packed messages into the payload of a delivery.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgpack

NIL = b"\xc0"


class Bounds(NamedTuple):
    """The byte at which each packed body and header of a payload begins, and at which the last one ends."""

    bodies: Sequence[int]
    headers: Sequence[int] | None  # None: no message has any

    def size(self, start: int, end: int) -> int:
        """How many bytes the messages from `start` to before `end` have, with their headers."""
        return sum(places[end] - places[start] for places in self if places is not None)

    @property
    def weight(self) -> int:
        """Roughly how many numbers it holds."""
        return sum(len(some) if isinstance(some, array) else 3 for some in self if some is not None)


def bounds_of(payload: bytes) -> Bounds:
    """The bounds of a payload that `unpack_payload` accepts."""
    reader = _reader(payload)
    bodies = _places(reader)
    return Bounds(bodies, _places(reader) if payload[bodies[-1]] != NIL[0] else None)


def _reader(payload: bytes) -> msgpack.Unpacker:
    reader = msgpack.Unpacker(max_buffer_size=len(payload))
    reader.feed(payload)
    reader.read_array_header()
    return reader


def _places(reader: msgpack.Unpacker) -> Sequence[int]:
    count, skip, tell = reader.read_array_header(), reader.skip, reader.tell
    places = array("L", [tell()])
    for _ in range(count):
        skip()
        places.append(tell())
    step = places[1] - places[0] if count else 1
    # Most batches have messages of one size: then a range replaces the list.
    regular = range(places[0], places[-1] + 1, step)
    return regular if array("L", regular) == places else places


class Part(NamedTuple):
    """Messages `start` to `end` of a payload. `plain`: no message has headers. `extra`: headers for each of them."""

    payload: bytes
    start: int
    end: int
    plain: bool
    bounds: Bounds | None  # of the payload; None: take the whole payload, without `extra`
    extra: dict[str, Any] | None = None


def join_payload(parts: Sequence[Part]) -> bytes:
    """One payload with the messages of all parts."""
    if len(parts) == 1 and parts[0].bounds is None:
        return parts[0].payload
    length = b"\xdd" + sum([part.end - part.start for part in parts]).to_bytes(4, "big")
    bodies, headers = [b"\x92", length], [length]
    bare = True  # no message has any header
    for part in parts:
        packed, theirs = _whole(part) if part.bounds is None else _cut(part, part.bounds)
        bodies.append(packed)
        headers.append(NIL * (part.end - part.start) if theirs is None else theirs)
        bare = bare and (theirs is None or theirs.count(NIL) == len(theirs))
    return b"".join(bodies) + (NIL if bare else b"".join(headers))


def with_headers(payload: bytes, headers: Sequence[bytes]) -> bytes:
    """A payload that has none, with these packed headers, one for each message."""
    return b"".join((payload[: -len(NIL)], b"\xdd", len(headers).to_bytes(4, "big"), *headers))


def _whole(part: Part) -> tuple[bytes, bytes | None]:
    payload = part.payload
    outer = _list_lead(payload, 0)
    start = outer + _list_lead(payload, outer)
    if part.plain:
        return payload[start:-1], None
    reader = _reader(payload)
    reader.skip()
    end = reader.tell()
    reader.read_array_header()
    return payload[start:end], payload[reader.tell() :]


def _list_lead(payload: bytes, at: int) -> int:
    """The size of the msgpack header of the list that begins at `at`."""
    lead = payload[at]
    return 1 if lead < 0xA0 else 3 if lead == 0xDC else 5


def _cut(part: Part, bounds: Bounds) -> tuple[bytes, bytes | None]:
    payload, start, end, extra = part.payload, part.start, part.end, part.extra
    packed, places = payload[bounds.bodies[start] : bounds.bodies[end]], bounds.headers
    if extra is not None:
        return packed, b"".join([_with(payload, places, at, extra) for at in range(start, end)])
    return packed, None if places is None else payload[places[start] : places[end]]


def _with(payload: bytes, places: Sequence[int] | None, at: int, extra: dict[str, Any]) -> bytes:
    header = {} if places is None else msgpack.unpackb(payload[places[at] : places[at + 1]]) or {}
    packed: bytes = msgpack.packb({**header, **extra})
    return packed

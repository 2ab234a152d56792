"""Passes large bodies along without copying or searching them (docs/internals/decisions/0076-large-bodies.md).

msgpack copies each body when it packs, unpacks or even skips it. These functions produce and read the same bytes, but
leave large bodies where they are. Small bodies still go through msgpack, whose loops run in C.

A *view* is a `memoryview` of a body. It has no `startswith`, and `in` finds no substring in it. Views and chains must
refer only to memory that nobody changes or unmaps afterwards.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby
from typing import Final, NamedTuple

import msgpack

type Buffer = bytes | bytearray | memoryview

BULKY_BYTES: Final = 16 << 10  # From this average size on, stepping over bodies in Python is faster than msgpack.
APART_BYTES: Final = 64 << 10  # A smaller buffer is joined with its neighbours, which saves a frame or a system call.
_FEED_BYTES: Final = 1 << 10
_NIL: Final = 0xC0
BIN_WIDTHS: Final = {0xC4: 1, 0xC5: 2, 0xC6: 4}  # The size of the length field after each type byte of bytes.
# The size of the headers of bytes, extensions and strings that have a length field of four bytes.
_LONG_HEADERS: Final = {0xC6: 5, 0xC9: 6, 0xDB: 5}


class Chain:
    """A string of bytes that is spread over several buffers."""

    __slots__ = ("_size", "buffers")

    def __init__(self, buffers: list[Buffer], size: int) -> None:
        self.buffers = buffers
        self._size = size

    def __len__(self) -> int:
        return self._size

    def __bytes__(self) -> bytes:
        return b"".join(self.buffers)


def concatenate(buffers: Sequence[Buffer]) -> bytes | Chain:
    """Return the buffers as one string of bytes, which is a chain if any of them is too large to be copied."""
    if max(map(len, buffers)) < APART_BYTES:
        return b"".join(buffers)

    links = list[Buffer]()
    for is_large, neighbours in groupby(buffers, lambda buffer: len(buffer) >= APART_BYTES):
        run = [*neighbours]
        links += run if is_large else [b"".join(run)]
    return Chain(links, sum(map(len, links)))


def list_buffers(data: Buffer | Chain) -> list[Buffer]:
    return data.buffers if isinstance(data, Chain) else [data]


def is_bulky(bodies: Sequence[Buffer | None]) -> bool:
    """Return whether `pack_bodies` is likely to be faster than msgpack. Summing all sizes would delay small bodies."""
    return bool(bodies) and (len(bodies[0] or b"") >= BULKY_BYTES or len(bodies[-1] or b"") >= BULKY_BYTES)


def pack_bodies(bodies: Sequence[Buffer | None]) -> list[Buffer]:
    """Return the bytes of `msgpack.packb(bodies)` as buffers, among which are the large bodies themselves."""
    if not is_bulky(bodies) or sum(map(len, filter(None, bodies))) < BULKY_BYTES * len(bodies):
        return [msgpack.packb(bodies)]

    buffers: list[Buffer] = [msgpack.Packer().pack_array_header(len(bodies))]
    for body in bodies:
        if body is None or len(body) < 1 << 16:
            buffers.append(msgpack.packb(body))
        else:
            buffers += b"\xc6" + len(body).to_bytes(4, "big"), body
    return buffers


class BodyViews(NamedTuple):
    """The bodies in a packed list. `positions` has where each packed body starts, and where the last one ends."""

    bodies: list[memoryview | None]
    positions: list[int]


def view_bodies(data: Buffer, start: int) -> BodyViews | None:
    """Return views of the bodies in the packed list at `start`, which more data must follow. A nil becomes None.

    Return None if the bodies are small on average, or if there is no such list. The caller then uses msgpack.
    """
    size = len(data)
    if size - start < BULKY_BYTES or is_map(data[start]):
        return None
    count, position = read_container_header(data, start)
    if not 0 < count <= size // BULKY_BYTES:
        return None

    view = memoryview(data)
    bodies = list[memoryview | None]()
    positions = [position]
    for _ in range(count):
        lead = view[position]
        if lead == _NIL:
            position += 1
            bodies.append(None)
        elif lead in BIN_WIDTHS:
            body_start = position + 1 + BIN_WIDTHS[lead]
            position = body_start + int.from_bytes(view[position + 1 : body_start], "big")
            bodies.append(view[body_start:position])
        else:
            return None
        if position >= size:
            return None
        positions.append(position)
    return BodyViews(bodies, positions)


def find_item_bounds(data: Buffer, start: int, count: int) -> list[int]:
    """Return where each of `count` packed values from `start` on starts, and where the last one ends.

    Large bytes, strings and extensions are not read. Raises ValueError or `msgpack.UnpackException` for invalid data.
    """
    if len(data) < BULKY_BYTES:
        reader = msgpack.Unpacker(max_buffer_size=len(data))
        reader.feed(data[start:])
        # `skip` returns None, so this skips each value and records the position after it.
        return [start, *[reader.skip() or start + reader.tell() for _ in range(count)]]

    view = memoryview(data)
    bounds = [start]
    for _ in range(count):
        bounds.append(_find_item_end(view, bounds[-1]))
    return bounds


def _find_item_end(view: memoryview, start: int) -> int:
    if start < len(view) and (header_size := _LONG_HEADERS.get(view[start])):
        end = start + header_size + int.from_bytes(view[start + 1 : start + 5], "big")
        if end <= len(view):
            return end

    # Double what the reader has until the value is complete, so that it copies little more than the value.
    reader = msgpack.Unpacker(max_buffer_size=len(view), read_size=_FEED_BYTES)
    fed_end = start
    while chunk := view[fed_end : fed_end + max(_FEED_BYTES, fed_end - start)]:
        reader.feed(chunk)
        fed_end += len(chunk)
        with suppress(msgpack.OutOfData):  # `skip` resumes where it has stopped.
            reader.skip()
            return start + int(reader.tell())
    raise msgpack.OutOfData


def read_container_header(data: Buffer, start: int) -> tuple[int, int]:
    """Return the number of values in the packed list or dictionary at `start`, and where the first value starts.

    The keys of a dictionary count as values. Any other type has no values.
    """
    lead = data[start]
    if 0x80 <= lead < 0xA0:
        count, first = lead & 0x0F, start + 1
    elif 0xDC <= lead <= 0xDF:
        first = start + (5 if lead & 1 else 3)
        count = int.from_bytes(data[start + 1 : first], "big")
    else:
        return 0, start
    return (2 * count if is_map(lead) else count), first


def is_map(lead: int) -> bool:
    """Return whether this type byte starts a packed dictionary."""
    return 0x80 <= lead < 0x90 or lead in b"\xde\xdf"

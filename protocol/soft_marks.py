"""Tells a client of 0.10.0 that a plain result was a named tuple, `Counter` or `OrderedDict`, or contained one.

Without a *soft mark*, such a client would use the plain value in place of the annotated class. The mark is one header
that is longer than necessary, so other readers do not notice it. It is the outermost header if a middle length is free
for that, and otherwise the header of one of the first items. This module can go when 0.10.0 is no longer the last
release.
"""

from typing import Final, NamedTuple

# A msgpack item starts with a byte, its *code*, which gives its type and the size of its header. A list, dictionary or
# extension has a short header, one of *middle* length (16 bits) or the longest (32 bits).
ARRAY16, ARRAY32, MAP16, MAP32, EXT16, EXT32, STR16, BIN16, UINT64 = b"\xdc\xdd\xde\xdf\xc8\xc9\xda\xc5\xcf"
_NEGATIVE_FIXINT: Final = 0xE0  # Each code from this code on is a whole item: a small negative integer.
SKIPPED_MAX: Final = 64  # The most items at the start of a list that are searched for a header.

# The sizes of the items that have no longer form here: None, booleans, floats and negative numbers.
_FIXED_SIZES: Final = {0xC0: 1, 0xC2: 1, 0xC3: 1, 0xCA: 5, 0xCB: 9, 0xD0: 2, 0xD1: 3, 0xD2: 5, 0xD3: 9}
# For each code that is followed by a number: the size of that number, and the code of the longer form.
_NUMBERED: Final = {
    0xCC: (1, UINT64), 0xCD: (2, UINT64), 0xCE: (4, UINT64), UINT64: (8, UINT64), 0xD9: (1, STR16), STR16: (2, STR16),
    0xC4: (1, BIN16), BIN16: (2, BIN16), 0xC7: (1, EXT32), EXT16: (2, EXT32), EXT32: (4, EXT32),
    ARRAY16: (2, ARRAY32), ARRAY32: (4, ARRAY32), MAP16: (2, MAP32), MAP32: (4, MAP32),
}  # fmt: skip
# For the longest code of each type of container: the code of middle length.
_MIDDLE: Final = {ARRAY32: ARRAY16, MAP32: MAP16, EXT32: EXT16}


class _Header(NamedTuple):
    """A msgpack header at [start, end).

    `number` is a length, or the value of an integer. `longer_code` is the code of a long header for the same type.
    """

    start: int
    end: int
    code: int
    number: int
    longer_code: int


def add_soft_mark(data: bytes) -> bytes:
    """Return a packed container with a soft mark: one header is rewritten in a longer form than it needs.

    Return `data` unchanged if it is not a container, or if no header near its start can be made longer.
    """
    outer = _read_header(data, 0)
    if outer is None or outer.longer_code not in _MIDDLE:  # Not a list, dictionary or extension.
        return data

    # If the container has a short header, the mark is a header of middle length in its place.
    middle_code = _MIDDLE[outer.longer_code]
    if outer.code not in (middle_code, outer.longer_code):
        return _format_header(middle_code, outer.number) + data[outer.end :]

    # Otherwise, lengthen the header of one of the first items.
    inner = _find_inner_header(data, outer)
    if inner is None:
        return data

    longer_header = _format_header(inner.longer_code, inner.number)
    prefix = data[: inner.start]
    if outer.longer_code == EXT32:
        # An extension's header has its length in bytes, which has just grown. So rewrite that header too.
        size = outer.number + len(longer_header) - (inner.end - inner.start)
        prefix = _format_header(outer.code if size < 1 << 16 else EXT32, size) + prefix[outer.end :]
    return prefix + longer_header + data[inner.end :]


def _find_inner_header(data: bytes, outer: _Header) -> _Header | None:
    """Return the header of the first item in the container `outer` that has a longer form.

    Items without a longer form, such as None and floats, are skipped. Return None if there is no suitable item among
    the first SKIPPED_MAX, or if the search meets an item that it cannot skip.
    """
    # The first item follows the header. An extension has one more byte in between, for its type.
    position = outer.end + (outer.longer_code == EXT32)
    for _ in range(SKIPPED_MAX):
        if position >= len(data):
            break
        if (header := _read_header(data, position)) is not None:
            return header

        if data[position] < _NEGATIVE_FIXINT and data[position] not in _FIXED_SIZES:
            break  # The size of this item is unknown.
        position += _FIXED_SIZES.get(data[position], 1)  # A small negative integer takes one byte.
    return None


def _read_header(data: bytes, start: int) -> _Header | None:
    """Parse the msgpack header at `start`. Return None for an item that has no longer form here, such as a float."""
    code = data[start]
    if code in _NUMBERED:
        size, longer_code = _NUMBERED[code]
        end = start + 1 + size
        return _Header(start, end, code, int.from_bytes(data[start + 1 : end], "big"), longer_code)
    if 0xD4 <= code <= 0xD8:  # These codes stand for extensions of 1, 2, 4, 8 and 16 bytes.
        return _Header(start, start + 1, code, 1 << (code - 0xD4), EXT32)

    # The other short forms have their number in the code.
    # The ranges of codes are the ranges for small integers, short dictionaries, short lists and short strings.
    for first, end, longer_code in (0, 0x80, UINT64), (0x80, 0x90, MAP32), (0x90, 0xA0, ARRAY32), (0xA0, 0xC0, STR16):
        if first <= code < end:
            return _Header(start, start + 1, code, code - first, longer_code)
    return None


def _format_header(code: int, number: int) -> bytes:
    return bytes([code]) + number.to_bytes(_NUMBERED[code][0], "big")

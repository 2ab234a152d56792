"""Finds a search string or a number in the arguments of jobs."""

import re
from typing import Any, Final

from msgpack import ExtType, packb

from ...common.errors import ProtocolError
from ...protocol import received
from ...protocol.limits import NESTING_MAX
from ...protocol.values import NESTED_MAX, WITH_CLASS

NUMBER: Final = re.compile(r"[-+]?(\d{1,19}|\d{1,30}\.\d{0,30}|\.\d{1,30})([eE][-+]?\d{1,3})?", re.ASCII)
DECODED_MAX: Final = 64 << 10  # Larger bodies are not decoded, so the numbers in them are not found.


def encode_lowercase(text: str) -> bytes:
    """Encode a string and lowercase its ASCII letters, for case-insensitive search."""
    return text.encode(errors="replace").lower()


def _find_plain_part(data: bytes) -> Any:
    """Return the plain value in the data of an extension that carries a class, such as a NumPy number."""
    match received.unpack(data, "a body", max_depth=NESTING_MAX):
        case ["enum" | "namedtuple", *_, plain] | [_, plain, *_]:
            return plain
    return None


class SearchText:
    """What a user searches for. It matches a part of a string, or a number with the same value."""

    def __init__(self, text: str) -> None:
        self._text = encode_lowercase(text)
        self._number: float | None = None
        self._packed: list[bytes] = []  # The ways in which msgpack encodes the number.
        if NUMBER.fullmatch(text := text.strip()):
            self._number = number = int(text) if text.lstrip("+-").isdecimal() else float(text)
            is_integer = -(2**63) <= number < 2**64 and number == int(number)
            self._packed = [packb(float(number)), *([packb(int(number))] if is_integer else [])]

    def is_in_text(self, text: str) -> bool:
        return self._text in encode_lowercase(text)

    def may_be_in(self, data: bytes) -> bool:
        """Return whether any body within `data` could match. This is much faster than `is_in_body` for each body."""
        return any(packed in data for packed in self._packed) or self._text in data.lower()

    def is_in_body(self, body: bytes) -> bool:
        if self._number is None or len(body) > DECODED_MAX:
            return self._text in body.lower()
        if not self.may_be_in(body):
            return False
        try:
            return self._is_in_value(received.unpack(body, "a body", max_depth=NESTING_MAX))
        except ProtocolError:  # A body may be any bytes.
            return self._text in body.lower()

    def _is_in_value(self, value: Any, depth: int = 0) -> bool:
        """Return whether a decoded value, or anything nested in it, equals the number or contains the string."""
        stack = [value]
        while stack:
            match item := stack.pop():
                case bool():  # A bool is an int, but True must not match the number 1.
                    pass
                case int() | float() if item == self._number:
                    return True
                case str() if self.is_in_text(item):
                    return True
                case bytes() if self._text in item.lower():
                    return True
                case dict():
                    stack += [*item, *item.values()]
                case ExtType(code=code, data=data) if code == WITH_CLASS and depth < NESTED_MAX:
                    if self._is_in_value(_find_plain_part(data), depth + 1):
                        return True
                case list() | tuple():  # An extension type, such as a date, is a tuple that holds bytes.
                    # Skip the first item of such a tuple, which is the number of the type.
                    stack += item[1:] if isinstance(item, tuple) else item
        return False

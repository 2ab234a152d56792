"""Packing and rebuilding of results whose types come from the task's return annotation.

A task that is annotated `-> Order` but returns a dictionary must deliver that dictionary. So the submitter has to know
whether a result was converted, while all other readers must see only the plain value. A converted result therefore
has the mark that `protocol/values.py` describes.
"""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from enum import Enum
from typing import Any, Final, get_args, is_typeddict

from ...client.values.plain_values import merged
from ...client.values.rebuilding import Rebuilder, _hints_of_class, _is_named_tuple, _unwrapped, checked_plain
from ...client.values.type_checks import words_of
from ...common.errors import InvalidArgument
from ...common.warnings import warn_once
from ...protocol import values
from .plain_arguments import is_left_plain
from .signature import Signature

# msgpack always uses its longest header for values of this length, so they cannot be marked as converted.
_LONG: Final = 1 << 16


def pack_converted(result: Any, annotation: Any) -> bytes:
    """Convert a result to a plain value and pack it, using msgpack's longest header to mark it as converted.

    Raises InvalidArgument if the result cannot be converted.
    """
    return values.pack_marked(checked_plain(result, annotation, "the result"))


class Decoder:
    """Rebuilds the values of one task's jobs for all readers. `returns` is the return annotation, or None.

    The methods raise InvalidArgument if a converted value does not fit its annotation.
    """

    def __init__(self, returns: Any, is_typed: bool, signature: Signature | None) -> None:
        self.returns, self._is_typed, self._signature = returns, is_typed, signature
        self._may_warn = not is_typed and _names_plain_enum(returns)

    def __call__(self, data: bytes) -> Any:
        """Unpack a job's result, and rebuild the object that the task returned."""
        value = self._decode(data)
        if (
            self._may_warn
            and not values.is_marked(data)
            and _can_be_marked(value)
            and is_left_plain(value, self.returns)
        ):
            self._may_warn = False
            warn_once(f"a result arrives as a plain value, and not as {words_of(self.returns)}: use @task(typed=True)")
        return value

    def _decode(self, data: bytes) -> Any:
        if self.returns is None:
            return values.unpack(data)
        plain, is_converted = values.unpack_marked(data), values.is_marked(data)
        is_plain = not is_converted and _can_be_marked(plain)
        if is_plain and not self._is_typed:
            return plain
        try:
            return Rebuilder(is_plain).rebuild(plain, self.returns, "the result")
        except InvalidArgument as error:
            if not is_converted:
                return values.unpack(data)
            error.hint = (
                "the pool may have another version of the task: client.job(id).result() returns the plain value"
            )
            raise

    def result(self, data: bytes, is_whole: bool) -> Any:
        """Return a result with its decimals and enums, or with all its types if `is_whole` is true."""
        value = self._decode(data) if is_whole else merged(values.unpack(data), self._decode(data), _decimal_or_enum)
        if not self._is_typed and not values.is_marked(data):
            # A `StrEnum` or `IntEnum` is sent without a mark. A result that does not fit was returned as it is.
            with suppress(InvalidArgument):
                return merged(value, Rebuilder(False).rebuild(value, self.returns, ""), _equal_enum)
        return value

    def argument(self, name: str, plain: Any) -> Any:
        """Return an argument with its decimals and enums. It may come from Python or from JSON."""
        if self._signature is None or plain is None:
            return plain
        try:
            value = self._signature.from_plain({name: plain}, is_json=False)
        except InvalidArgument:
            value = self._signature.from_plain({name: plain}, is_json=True)
        return merged(plain, value[name], _decimal_or_enum if self._is_typed else _unless_number)


def _names_plain_enum(hint: Any, depth: int = 8) -> bool:
    """Return whether an annotation mentions an enum whose members are sent as plain strings or numbers."""
    hint = _unwrapped(hint)
    if isinstance(hint, type) and issubclass(hint, Enum):
        return issubclass(hint, str | int | float)
    inner = _hints_of_class(hint).values() if is_typeddict(hint) or _is_named_tuple(hint) else get_args(hint)
    return isinstance(hint, Enum) or (depth > 0 and any(_names_plain_enum(each, depth - 1) for each in inner))


def _decimal_or_enum(plain: Any, value: Any) -> Any:
    members = value if isinstance(value, set | frozenset) and value else [value]  # Some sets are sent as lists.
    return value if all(isinstance(each, Decimal | Enum) for each in members) else plain


def _unless_number(plain: Any, value: Any) -> Any:
    """Keep a number that was given for a Decimal, because an untyped task has received that number."""
    return plain if isinstance(value, Decimal) and type(plain) is not str else _decimal_or_enum(plain, value)


def _equal_enum(plain: Any, value: Any) -> Any:
    return value if isinstance(value, Enum) and value == plain else plain


def _can_be_marked(plain: Any) -> bool:
    if type(plain) is int:
        return -(1 << 31) <= plain < 1 << 63
    return type(plain) in (dict, list, str) and len(plain) < (_LONG // 4 if type(plain) is str else _LONG)

"""Packing and rebuilding of results whose types come from the task's return annotation.

A task that is annotated `-> Order` but returns a dictionary must deliver that dictionary. So the submitter has to know
whether a result was converted, while all other readers must see only the plain value. A converted result therefore
has the mark that `protocol/values.py` describes, which is a msgpack header that is longer than necessary.

A result in plain form has lost classes such as `Counter`. It gets them back wherever it fits the annotation.

A `Converter` describes the annotation. It `needs_rebuilding` if it has a class that is converted for sending, such as a
dataclass, and `has_choice` if it has a union. Its `named_classes` are those that can be restored, such as named tuples.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from typing import Any, Final

from ...client.values.converter import Converter
from ...client.values.plain_values import BUILT_INS, EVERYTHING, JSON, NEWER_FORMS, PACKED, can_travel, merge_parts
from ...client.values.rebuilding import convert_checked
from ...client.values.translation import rebuild
from ...common.errors import InvalidArgument
from ...protocol import values
from .signature import Signature

# msgpack always uses its longest header for values of this length, so they cannot be marked as converted.
_UNMARKABLE_LENGTH: Final = 1 << 16
_WITH_CLASSES: Final = PACKED._replace(classes=EVERYTHING)
_ERROR_LABEL: Final = "the result"


def pack_converted(result: Any, converter: Converter, is_plain: bool) -> bytes:
    """Convert the dataclasses and models in a result, and pack it with its mark. Raises InvalidArgument.

    With `is_plain`, all other classes are converted too, for a reader that knows only plain forms.
    """
    readings = [_WITH_CLASSES]
    # Each form to try says whether the value keeps its classes, and which fields of a record it has.
    if is_plain:
        plain, _ = convert_checked(result, converter, _ERROR_LABEL, readings, [(False, "all")], EVERYTHING)
        return values.pack_marked(plain, values.pack_plain)
    plain, _ = convert_checked(result, converter, _ERROR_LABEL, readings, [(True, "all"), (False, "all")], BUILT_INS)
    return values.pack_marked(plain)


class Decoder:
    """Rebuilds the values of one task's jobs for all readers. `returns` is the result's converter, or None.

    The methods raise InvalidArgument if a converted value does not fit its annotation.
    """

    def __init__(self, returns: Converter | None, is_typed: bool, signature: Signature | None) -> None:
        self.returns = returns
        self._is_typed = is_typed
        self._signature = signature

    def __call__(self, data: bytes) -> Any:
        """Unpack a job's result, and rebuild the object that the task returned.

        A result that was not converted and does not fit the annotation is returned as it is.
        """
        returns = self.returns
        if returns is None:
            return values.unpack(data)
        if not (self._is_typed or returns.needs_rebuilding):
            return _restore(returns, values.unpack(data), data)

        plain = values.unpack_marked(data)
        is_converted = values.is_marked(data)
        # A value that could have a mark but has none was returned as it is. Only `typed` rebuilds it.
        is_plain = not is_converted and _can_be_marked(plain, data)
        if is_plain and not self._is_typed:
            has_lost_enum = returns.has_enums and _has_lost_class(plain, data, values.pack)
            if not has_lost_enum:
                return _restore(returns, plain, data)

        pack = values.pack_marked if is_converted else values.pack
        reading = _WITH_CLASSES
        if returns.named_classes and returns.has_choice and _has_lost_class(plain, data, pack):
            # A union prefers the members whose classes are named.
            reading = PACKED._replace(
                classes=frozenset({NEWER_FORMS, *(cls.__name__ for cls in returns.named_classes)})
            )
        if is_plain:
            reading = reading._replace(is_json=True)

        try:
            return rebuild(returns, plain, _ERROR_LABEL, reading)
        except InvalidArgument as error:
            if not is_converted:
                return _restore(returns, values.unpack(data), data)
            error.hint = (
                "the pool may have another version of the task: client.job(id).result() returns the plain value"
            )
            raise

    def result(self, data: bytes, is_whole: bool) -> Any:
        """Return a result with its decimals and enums, or with all its types if `is_whole` is true."""
        if is_whole:
            value = self(data)
        else:  # Take the decimals and enums from the rebuilt value, and all other parts from the plain value.
            value = merge_parts(values.unpack(data), self(data), _pick_decimal_or_enum)

        if self.returns is not None and self.returns.has_enums and not self._is_typed and not values.is_marked(data):
            # A `StrEnum` or `IntEnum` in plain form has no mark. A result that does not fit was returned as it is.
            with suppress(InvalidArgument):
                return merge_parts(value, rebuild(self.returns, value, "", PACKED), _pick_equal_enum)
        return value

    def decode_argument(self, name: str, plain: Any) -> Any:
        """Return an argument with its decimals and enums. It may come from Python or from JSON."""
        if self._signature is None or plain is None:
            return plain
        try:
            value = self._signature.conversions.rebuild({name: plain}, PACKED)
        except InvalidArgument:
            value = self._signature.conversions.rebuild({name: plain}, JSON)
        return merge_parts(plain, value[name], _pick_decimal_or_enum if self._is_typed else _pick_unless_number)


def _restore(returns: Converter, plain: Any, data: bytes) -> Any:
    """Give a result that was not converted the named tuples, counters and enums of its annotation."""
    restored = returns.restore(plain, EVERYTHING)
    if restored is plain or _has_lost_class(plain, data, values.pack):
        return restored
    # The task may have returned this very value. A string never becomes an enum then, and a union decides nothing.
    names = [cls.__name__ for cls in returns.named_classes if not issubclass(cls, Enum)]
    if returns.has_choice:
        return plain
    return returns.restore(plain, names)


def _has_lost_class(plain: Any, data: bytes, pack: Callable[[Any], bytes]) -> bool:
    """Return whether the bytes of a result say more than the value that this process has read from them.

    They may name a class that this process knows under another name. And 0.10.0 has made one header longer than
    necessary if it had dropped a class.
    """
    return len(pack(plain)) < len(data)


def _pick_decimal_or_enum(plain: Any, value: Any) -> Any:
    """Return the rebuilt `value` if it is a decimal, an enum member or a set of these, and else its `plain` form."""
    members = value if isinstance(value, set | frozenset) and value else [value]  # Some sets are sent as lists.
    return value if all(isinstance(member, Decimal | Enum) for member in members) else plain


def _pick_unless_number(plain: Any, value: Any) -> Any:
    """Keep a number that was given for a Decimal, because an untyped task has received that number."""
    if isinstance(value, Decimal) and type(plain) is not str:
        return plain
    return _pick_decimal_or_enum(plain, value)


def _pick_equal_enum(plain: Any, value: Any) -> Any:
    return value if isinstance(value, Enum) and value == plain else plain


def _can_be_marked(plain: Any, data: bytes) -> bool:
    """Return whether this result would have a mark if it had been converted."""
    if isinstance(plain, tuple | set | frozenset | deque | Counter | OrderedDict | defaultdict):
        # Early releases have marked none of these, but they could not have written a value with a class either.
        has_class = type(plain) not in BUILT_INS or not can_travel(plain, values.pack_plain)
        return has_class and len(data) < _UNMARKABLE_LENGTH
    if type(plain) is int:
        return -(1 << 31) <= plain < 1 << 63
    if type(plain) is str:
        return len(plain) < _UNMARKABLE_LENGTH // 4  # Each character takes up to 4 bytes.
    return type(plain) in (dict, list) and len(plain) < _UNMARKABLE_LENGTH

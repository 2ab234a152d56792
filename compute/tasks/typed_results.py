"""Packing and rebuilding of results whose types come from the task's return annotation.

A task that is annotated `-> Order` but returns a dictionary must deliver that dictionary. So the submitter has to know
whether a result was converted, while all other readers must see only the plain value. A converted result therefore
has the mark that `protocol/values.py` describes. A result that has merely lost a class such as `Counter` has the soft
mark of `protocol/soft_marks.py`. Both marks are msgpack headers that are longer than necessary, so the value itself
stays the same. A `Reading` says how a plain value is rebuilt, for example whether such classes are restored.
"""

from contextlib import suppress
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

from ...client.values.plain_values import (
    JSON,
    MARKED_RESULT,
    NEWER_FORMS,
    PACKED,
    SOFTLY_MARKED_RESULT,
    Reading,
    merge_parts,
)
from ...client.values.rebuilding import convert_checked
from ...client.values.type_checks import format_annotation
from ...common.errors import InvalidArgument
from ...common.warnings import warn_once
from ...protocol import values
from ...protocol.large_values import InPieces
from ...protocol.soft_marks import add_soft_mark, may_have_soft_mark
from .signature import Signature

if TYPE_CHECKING:
    from ...client.values.converters.base import Converter

# msgpack always uses its longest header for values of this length, so they cannot be marked as converted.
_UNMARKABLE_LENGTH: Final = 1 << 16
_WITHOUT_CLASSES: Final = Reading(is_json=False, classes={NEWER_FORMS})
_ERROR_LABEL: Final = "the result"


class ResultPacker:
    """Packs the results of a task so that its `Decoder` can rebuild them."""

    def __init__(self, converter: Converter, is_typed: bool) -> None:
        self._converter = converter
        self._decoder = Decoder(converter, is_typed, None)
        # Otherwise the reader only puts the classes back where the annotation names them, which cannot go wrong.
        self._needs_decoding_check = is_typed or converter.needs_rebuilding or converter.has_choice

    def pack_converted(self, result: Any) -> bytes:
        """Convert a result to a plain value, and pack it with its marks. Raises InvalidArgument."""
        # List the ways in which the reader could rebuild the result, best first. The first one that works is used.
        readings = [_WITHOUT_CLASSES, PACKED]
        has_classes = self._converter.names_lost_class and self._converter.find_restorable_classes(result, "a result")
        if has_classes:
            readings.insert(0, MARKED_RESULT)

        plain, reading = convert_checked(result, self._converter, _ERROR_LABEL, readings)
        data = values.pack_marked(plain)
        # That reading restores the lost classes. Under a union, check that the reader would choose the right member.
        if reading is MARKED_RESULT:
            marked = add_soft_mark(data)
            if not self._converter.has_choice or self._keeps_classes(marked, result):
                return marked

        # The result is sent without a soft mark, so its classes will not be restored.
        if has_classes:
            self._warn_of_loss()
        return data

    def mark_lost_classes(self, data: bytes | InPieces, result: Any) -> bytes | InPieces:
        """Return a packed result, with a soft mark if the result has lost a class that its reader can restore.

        `data` is `result` packed without conversion. If the reader would restore the wrong classes, warn, and return
        `data` unchanged.
        """
        if not self._converter.find_restorable_classes(result, "a result"):
            return data

        # A large result comes in pieces. Only its start is copied to add the mark.
        buffers = data.buffers if isinstance(data, InPieces) else [data]
        start = add_soft_mark(b"".join(buffers[:2]))  # These are the outermost header and the start of an item.
        if self._needs_decoding_check and not self._keeps_classes(b"".join([start, *buffers[2:]]), result):
            self._warn_of_loss()
            return data
        return InPieces([start, *buffers[2:]]) if isinstance(data, InPieces) else start

    def _warn_of_loss(self) -> None:
        """Warn in the pool too, because under a union the reader may take the plain value for another member."""
        annotation = format_annotation(self._converter.annotation)
        warn_once(f"a part of a result arrives as a plain value, because {annotation} does not identify its class")

    def _keeps_classes(self, data: bytes, result: Any) -> bool:
        """Return whether a reader would give a packed result the classes that it has had, and no others."""
        try:
            arrived = self._decoder.decode(data)
        except InvalidArgument:
            return False
        find_classes = self._converter.find_restorable_classes
        return find_classes(arrived, "a result") == find_classes(result, "a result")


class Decoder:
    """Rebuilds the values of one task's jobs for all readers. `returns` is the result's converter, or None.

    The methods raise InvalidArgument if a converted value does not fit its annotation.
    """

    def __init__(self, returns: Converter | None, is_typed: bool, signature: Signature | None) -> None:
        self.returns = returns
        self._is_typed = is_typed
        self._signature = signature
        self._has_plain_enum = not is_typed and returns is not None and returns.names_plain_enum
        self._may_warn_of_enum = self._has_plain_enum
        self._may_warn_of_class = returns is not None and returns.names_lost_class

    def __call__(self, data: bytes) -> Any:
        """Unpack a job's result, and rebuild the object that the task returned."""
        value = self.decode(data)
        if self._may_warn_of_enum and not values.is_marked(data) and _can_be_marked(value):
            self._warn_of_enum(value)
        if self._may_warn_of_class:
            self._warn_of_class(value)
        return value

    def _warn_of_enum(self, value: Any) -> None:
        if self.returns is not None and self.returns.is_left_plain(value):
            self._may_warn_of_enum = False
            annotation = format_annotation(self.returns.annotation)
            warn_once(f"a result arrives as a plain value, and not as {annotation}: use @task(typed=True)")

    def _warn_of_class(self, value: Any) -> None:
        if self.returns is not None and self.returns.has_lost_class(value):
            self._may_warn_of_class = False
            warn_once(
                f"a result arrives as a plain value, and not as {format_annotation(self.returns.annotation)}, so "
                "convert it: "
                "Penstock rebuilds only a named tuple, Counter or OrderedDict that a pool of 0.10.0 or later has "
                "returned, and only if no other class of the annotation has the same shape"
            )

    def decode(self, data: bytes) -> Any:
        """Unpack a result, and rebuild the annotated types as far as its marks ask for, without warnings.

        Raises InvalidArgument if a converted result does not fit the annotation. Any other result that does not fit is
        returned as a plain value.
        """
        if self.returns is None:
            return values.unpack(data)
        has_soft_mark = self.returns.names_lost_class and may_have_soft_mark(data)
        # The annotation names nothing to rebuild, so at most the lost classes are restored.
        if not (self._is_typed or self.returns.needs_rebuilding):
            plain = values.unpack(data)
            return self.returns.restore(plain, SOFTLY_MARKED_RESULT.classes) if has_soft_mark else plain

        plain = values.unpack_marked(data)
        is_converted = values.is_marked(data)
        # A value that could have a mark but has none was returned as a plain value. Only `typed` rebuilds it.
        is_plain = not is_converted and not has_soft_mark and _can_be_marked(plain)
        if is_plain and not self._is_typed:
            return plain

        # Choose how to read the value: like hand-written JSON if it was plain, and with its classes if softly marked.
        reading = JSON if is_plain else _WITHOUT_CLASSES
        if has_soft_mark:
            reading = MARKED_RESULT if is_converted else SOFTLY_MARKED_RESULT
        try:
            return self.returns.rebuild(plain, _ERROR_LABEL, reading)
        except InvalidArgument as error:
            if not is_converted:
                return values.unpack(data)
            error.hint = (
                "the pool may have another version of the task: client.job(id).result() returns the plain value"
            )
            raise

    def result(self, data: bytes, is_whole: bool) -> Any:
        """Return a result with its decimals and enums, or with all its types if `is_whole` is true."""
        # `merge_parts` takes the decimals and enums from the rebuilt value, and all other parts from the plain value.
        value = (
            self.decode(data)
            if is_whole
            else merge_parts(values.unpack(data), self.decode(data), _pick_decimal_or_enum)
        )
        if is_whole and self._may_warn_of_class:
            self._warn_of_class(value)
        if self._has_plain_enum and self.returns is not None and not values.is_marked(data):
            # A `StrEnum` or `IntEnum` is sent without a mark. A result that does not fit was returned as it is.
            with suppress(InvalidArgument):
                return merge_parts(value, self.returns.rebuild(value, "", PACKED), _pick_equal_enum)
        return value

    def decode_argument(self, name: str, plain: Any) -> Any:
        """Return an argument with its decimals and enums. It may come from Python or from JSON."""
        if self._signature is None or plain is None:
            return plain
        try:
            value = self._signature.from_plain({name: plain}, is_json=False)
        except InvalidArgument:
            value = self._signature.from_plain({name: plain}, is_json=True)
        return merge_parts(plain, value[name], _pick_decimal_or_enum if self._is_typed else _pick_unless_number)


def _pick_decimal_or_enum(plain: Any, value: Any) -> Any:
    members = value if isinstance(value, set | frozenset) and value else [value]  # Some sets are sent as lists.
    return value if all(isinstance(member, Decimal | Enum) for member in members) else plain


def _pick_unless_number(plain: Any, value: Any) -> Any:
    """Keep a number that was given for a Decimal, because an untyped task has received that number."""
    return plain if isinstance(value, Decimal) and type(plain) is not str else _pick_decimal_or_enum(plain, value)


def _pick_equal_enum(plain: Any, value: Any) -> Any:
    return value if isinstance(value, Enum) and value == plain else plain


def _can_be_marked(plain: Any) -> bool:
    if type(plain) is int:
        return -(1 << 31) <= plain < 1 << 63
    # A string's length is in characters, each of which takes up to 4 bytes.
    return type(plain) in (dict, list, str) and len(plain) < (
        _UNMARKABLE_LENGTH // 4 if type(plain) is str else _UNMARKABLE_LENGTH
    )

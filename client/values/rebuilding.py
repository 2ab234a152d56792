"""Finds the converter of an annotation, and checks that a converted value would be rebuilt as it was."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from ...common.errors import InvalidArgument
from .plain_values import Fields, Reading, difference, is_model, to_plain

if TYPE_CHECKING:
    from .converters.base import Converter

_BUILT_IN: Final = (int, float, str, bytes, bool, None, type(None), list, dict, tuple, Any)


def find_converter(annotation: Any) -> Converter:
    """Return the converter of an annotation."""
    return _load_analysis()(annotation)


@cache
def _load_analysis() -> Callable[[Any], Converter]:
    from .converters.analysis import analyse  # A task with only built-in annotations starts faster without them.

    return analyse


def is_built_in(annotation: Any) -> bool:
    """Return whether an annotation obviously names no class that a converter would rebuild."""
    return any(annotation is built_in for built_in in _BUILT_IN)


def convert_checked(
    value: Any, converter: Converter, label: str, readings: Sequence[Reading], only_set: bool = False
) -> tuple[Any, Reading]:
    """Convert a value to types that msgpack can serialize, and return it with the first reading that rebuilds it.

    A `Reading` is a set of options with which the receiver converts the plain value back. With `only_set`, a pydantic
    model's unset fields are left out if possible. Raises InvalidArgument if no reading works.
    """
    # If the types alone prove that the value arrives unchanged, skip the trial. After a RecursionError, the trial
    # below raises a proper error.
    with suppress(RecursionError):
        if converter.arrives_unchanged(value):
            return to_plain(value), readings[0]

    errors = []
    for reading in readings:
        # With `only_set`, first omit the unset fields that have constant defaults ("needed"). If the model does not
        # accept the values of its own default factories, it may still work without any unset field ("set").
        if only_set:
            for fields in ("needed", "set"):
                with suppress(InvalidArgument):
                    return _convert_checked(value, converter, label, reading, fields), reading
        try:
            return _convert_checked(value, converter, label, reading, "all"), reading
        except InvalidArgument as error:
            errors.append(error)
    raise errors[0]


def _convert_checked(value: Any, converter: Converter, label: str, reading: Reading, fields: Fields) -> Any:
    """Return the plain form of a value, after checking that the receiver would rebuild an equal value from it.

    `fields` selects which fields of pydantic models are included. Raises InvalidArgument if the check fails.
    """
    try:
        plain = to_plain(value, fields)
        change = difference(value, converter.rebuild(plain, label, reading), label)
    except (RecursionError, TypeError, ValueError) as error:
        raise InvalidArgument(f"{label} cannot be sent: {error}") from error
    if not change:
        return plain

    hint = "annotate it with exactly its type, because values are rebuilt from annotations; or send a plain value"
    if is_model(type(value)) and type(value) is converter.annotation:
        hint = (
            "a model must validate to the same value again: avoid secret or excluded fields, and validators that "
            "change a valid value"
        )
    raise InvalidArgument(change, hint)

"""Converts a value to a plain one, and checks that the receiver would rebuild it as it was."""

from collections.abc import Container, Sequence
from contextlib import suppress
from itertools import product
from typing import Any, Final

from ...common.errors import InvalidArgument
from .converter import Converter
from .differences import difference
from .plain_values import Fields, Reading, is_model, to_plain
from .translation import rebuild

# A model's unset fields are left out if they have constant defaults ("needed"). If the model does not accept the values
# of its own default factories, it may still work without any unset field ("set").
FEWEST_FIELDS: Final[tuple[Fields, ...]] = ("needed", "set", "all")


def convert_checked(
    value: Any,
    converter: Converter,
    label: str,
    readings: Sequence[Reading],
    forms: Sequence[tuple[bool, Fields]],
    loose: Container[type] = (),
) -> tuple[Any, Reading]:
    """Return the first plain form of a value that the receiver would rebuild, and the reading that it needs for that.

    Each form has the arguments `keeps_classes` and `fields` of `to_plain`. Parts whose classes are in `loose` may
    arrive as equal values of their annotated classes. Raises InvalidArgument if no form works.
    """
    # If the types alone prove that the value arrives unchanged, skip the trial. After a RecursionError, the trial
    # below raises a proper error.
    with suppress(RecursionError):
        if converter.arrives_unchanged(value):
            return to_plain(value, keeps_classes=forms[0][0]), readings[0]

    for (keeps_classes, fields), reading in product(forms, readings):
        try:
            plain = to_plain(value, fields, keeps_classes)
            if not (change := difference(value, rebuild(converter, plain, label, reading), label, loose=loose)):
                return plain, reading
            refusal = InvalidArgument(change, _suggest_fix(value, converter))
        except (RecursionError, TypeError, ValueError) as error:
            refusal = InvalidArgument(f"{label} cannot be sent: {error}")
        except InvalidArgument as error:
            refusal = error
    raise refusal


def _suggest_fix(value: Any, converter: Converter) -> str:
    if is_model(type(value)) and type(value) is converter.annotation:
        return (
            "a model must validate to the same value again: avoid secret or excluded fields, and validators that "
            "change a valid value"
        )
    return "annotate it with exactly its type, because values are rebuilt from annotations; or send a plain value"

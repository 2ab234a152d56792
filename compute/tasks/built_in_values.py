"""Gives a value the built-in class that its annotation asks for, such as `float` for a NumPy scalar.

A job would carry the value's own class, but a task that asks for a `str` or an `int` calls `path.endswith(...)` or
`json.dumps(count)`.

A `Converter` describes one annotation: its class `cls`, the `members` of a union, the `arguments` of a container, the
`fields` of a dataclass, and the `options` of a literal. Its `check` tests a value, and is None for some classes.
"""

import gc
from collections import Counter
from datetime import datetime
from typing import Any, Final

from ...client.values.converter import TIMES, Converter
from ...client.values.plain_values import BUILT_INS, SCALARS, iterate_parts
from ...common.library_values import get_loaded_class, is_numpy_scalar, to_built_in

LEVELS_MAX: Final = 6  # This ends the search in a list that contains itself.


def simplify(converter: Converter, value: Any) -> Any:
    """Return a value whose parts have the annotated built-in classes, or the value itself if nothing changes."""
    if type(value) in SCALARS or converter.cls is Any or _is_flat(converter, value):
        return value

    if converter.is_union:
        # A member that names the value's own class wins, so a path stays a path for `str | Path`.
        own_members = [member for member in converter.members if type(value) is member.cls or member.cls is Any]
        own_members += [member for member in converter.members if member.check is None and member.is_instance(value)]
        for member in own_members or converter.members:
            simplified = simplify(member, value)
            if simplified is not value and not _loses_mentioned_class(converter, value, simplified):
                return simplified
        return value

    has_no_parts = converter.cls in SCALARS or converter.cls in TIMES
    if has_no_parts or (converter.options and not converter.needs_rebuilding):
        built_in = _convert_exactly(value, converter.cls)
        fits = converter.is_instance if converter.check is None else converter.check
        if built_in is not value and fits(built_in):
            return built_in
        return value
    return converter.replace_parts(value, simplify)


def _loses_mentioned_class(union: Converter, value: Any, simplified: Any) -> bool:
    """Return whether one member has dropped a class that another member asks for, as in `list[str] | list[Path]`."""
    if len(union.members) == 1:
        return False
    lost_classes = Counter(map(type, iterate_parts(value))) - Counter(map(type, iterate_parts(simplified)))
    examples = {type(part): part for part in iterate_parts(value) if type(part) in lost_classes}
    return any(map(union.mentions_class_of, examples.values()))


def _is_flat(converter: Converter, value: Any) -> bool:
    """Return True if a value obviously has no part to simplify. This spares most values the walk."""
    if type(value) not in BUILT_INS:
        return converter.is_dataclass and converter.arrives_unchanged(value)
    if not (converter.arguments or converter.fields):  # The annotation says nothing about the parts.
        return True
    if type(value) is list and SCALARS.issuperset(map(type, value)):
        return True

    # Look at a whole level of nesting at a time, which needs no loop in Python over the items.
    level = [value]
    for _ in range(LEVELS_MAX):
        level = gc.get_referents(*level)
        classes = set(map(type, level))
        if classes <= SCALARS:
            return True
        if not classes <= BUILT_INS:
            return converter.arrives_unchanged(value)
    return False


def _convert_exactly(value: Any, annotated: Any) -> Any:
    """Return the built-in value that stands for this one, or the value itself if that would lose nanoseconds."""
    if isinstance(value, bytearray):
        return bytes(value)
    if type(value) is get_loaded_class("pandas", "Timedelta"):
        return value if value.nanoseconds else value.to_pytimedelta()
    if type(value) is get_loaded_class("pandas", "Timestamp") and value.nanosecond:
        return value
    if not is_numpy_scalar(value, "mM"):  # These kinds are NumPy's durations and dates.
        return to_built_in(value)

    is_moment = annotated is datetime and value.dtype.kind == "M"  # With days as its unit, it would become a date.
    built_in = to_built_in(value.astype("M8[us]") if is_moment else value)
    return built_in if type(value)(built_in) == value else value

"""Converts an object that carries no class to its base class, or explains why it cannot be sent."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..common.errors import InvalidArgument, shown
from ..common.library_values import get_loaded_class, is_numpy_scalar

# An object that does not carry its class is sent as its base class. These converters bypass overridden methods,
# because, for example, `str()` of a string enum returns its name.
_BASES: tuple[tuple[type, Callable[[Any], Any]], ...] = (
    (bool, bool), (int, int.__index__), (float, float.__float__), (str, str.__str__), (bytes, bytes),
    (bytearray, bytes), (memoryview, bytes), (dict, dict), (list, list), (tuple, tuple), (complex, complex),
)  # fmt: skip

# Conversion hints for unsupported objects, keyed by an attribute that identifies the type.
_HINTS = {
    "_source": "a job or future can be an argument of a task or an executor, also inside a list, tuple or dictionary",
    "_value2member_map_": "x.value is the value of an enum",
    "to_pydict": "send an Arrow table as x.to_pydict()",
    "as_unit": "send None for NaT, and x.round('us') for a time with nanoseconds",
    "to_flat_index": "x.to_series() is a series with the same labels",
    "reset_index": "a column or the index has a dtype that cannot be sent: convert it with astype",
    "to_frame": "x.to_numpy() is an array",
    "to_dict": "send a polars table as x.to_dict(as_series=False)",
    "__dataclass_fields__": "dataclasses.asdict(x) is a dictionary",
    "__fspath__": "str(x) is its path",
    "tocsr": "x.tocsr() can be sent",
    "astype": "x.item() is a plain value, numpy.asarray(x) an array",
    "as_integer_ratio": "float(x) is a number, str(x) keeps all digits",
    "urn": "str(x) is its text",
    "__next__": "list(x) has its items",
    "__iter__": "list(x) has its items",
}


def check_items(mapping: dict[Any, Any], pack: Callable[[Any], bytes]) -> None:
    """Raise InvalidArgument if a subclass of dict returns other items than it would arrive with."""
    for key, item in dict(mapping).items():
        shown_item = mapping[key]
        if shown_item is not item and not _is_equal(shown_item, item, pack):
            raise InvalidArgument(
                f"a {type(mapping).__name__} has {shown(shown_item)} for the key {shown(key)}, but would arrive as a "
                f"dictionary with {shown(item)}",
                "send {key: x[key] for key in x}, or dict(x) for the items as they are stored",
            )


def _is_equal(first: Any, second: Any, pack: Callable[[Any], bytes]) -> bool:
    with suppress(ValueError):  # An array has no single truth value.
        if first == second:
            return True
    return pack(first) == pack(second)  # This also covers NaN, and a wrapper that arrives as the wrapped value.


def convert_to_base(value: Any) -> Any:
    """Return an object of a subclass as its base class, or None if it has no supported base class."""
    if is_numpy_scalar(value, "biufcSU"):  # These are booleans, numbers and strings.
        value = value.item()
    for base, convert in _BASES:
        if isinstance(value, base):
            return convert(value)

    # Convert a pandas time or duration to Python's type, unless it has nanoseconds, which would be lost.
    if type(value) is get_loaded_class("pandas", "Timestamp") and not value.nanosecond:
        return value.to_pydatetime()
    if type(value) is get_loaded_class("pandas", "Timedelta") and not value.nanoseconds:
        return value.to_pytimedelta()
    return None


def make_type_error(kind: type, default_hint: str) -> InvalidArgument:
    """Return the error for a type that cannot be packed, with a hint on how to convert its values."""
    hint = next((hint for name, hint in _HINTS.items() if hasattr(kind, name)), default_hint)
    return InvalidArgument(f"a {kind.__module__}.{kind.__qualname__} cannot be packed", hint)

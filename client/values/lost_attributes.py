"""Refuses an object whose attributes would not arrive because they are not fields.

The receiver calls the class with the fields, so `__post_init__` sets such attributes again. That is harmless if it
gives them the same values. It is also taken to be harmless if it gives them new values each time, such as the time.
"""

import dataclasses
import pickle
from typing import Any

from ...common.errors import InvalidArgument
from .plain_values import EVERYTHING, difference, fields_of, is_converted, is_model, validate_model


def refuse_lost_attributes(sent: Any, arrived: Any, label: str) -> None:
    """Raise InvalidArgument if an attribute of a dataclass or model differs in the object that the receiver builds."""
    for name, value in _list_attributes(sent).items():
        arrived_value = getattr(arrived, name, dataclasses.MISSING)
        if _differs(value, arrived_value) and not _differs(arrived_value, getattr(_rebuild(sent), name, arrived_value)):
            raise InvalidArgument(
                f"{label}.{name} is not a field of {type(sent).__name__}, so its value would not arrive",
                f"declare it as a field, as in `{name.lstrip('_')}: {type(value).__name__}`, or pass it separately",
            )


def _list_attributes(record: Any) -> dict[str, Any]:
    """Return the private attributes of a model, or the public attributes of a dataclass that are not fields."""
    cls = type(record)
    if is_model(cls):
        return record.__pydantic_private__ or {}
    # The private attributes of a dataclass count as caches, like the value of a `cached_property`.
    names = [name for name in vars(record).keys() - fields_of(record).keys() if not name.startswith("_")]
    return {name: vars(record)[name] for name in sorted(names) if not hasattr(getattr(cls, name, None), "__get__")}


def _rebuild(record: Any) -> Any:
    cls = type(record)
    if is_model(cls):
        return validate_model(cls, record.model_dump(round_trip=True), by_name=True)
    return cls(**{field.name: getattr(record, field.name) for field in dataclasses.fields(cls) if field.init})


def _differs(first: Any, second: Any) -> bool:
    try:
        return bool(difference(first, second, "", _is_alike, loose=EVERYTHING))
    except TypeError, ValueError:  # Comparing unequal arrays gives no single truth value.
        return True


def _is_alike(first: Any, second: Any) -> bool:
    """Return whether two arrays or tables are equal, or whether two objects such as locks cannot be told apart."""
    cls: Any = type(first)
    if cls is not type(second) or is_converted(cls):
        return False
    has_items = hasattr(cls, "__array__") or hasattr(cls, "tocoo")
    return pickle.dumps(first) == pickle.dumps(second) if has_items else cls.__eq__ is vars(object)["__eq__"]

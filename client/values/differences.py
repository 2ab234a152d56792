"""Compares what is sent with what would arrive. `==` is not enough: 3 equals 3.0, and a time equals its offset."""

import dataclasses
import pickle
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from pathlib import PurePath
from typing import Any, Final

from ...common.errors import InvalidArgument
from ...protocol import values
from ...protocol.named_classes import is_named_tuple
from ...protocol.time_zones import split_zone
from .annotations import is_time_of_pandas
from .plain_values import BUILT_INS, EVERYTHING, fields_of, is_converted, is_model, is_record, validate_model

_SEQUENCES: Final = (list, tuple, deque)

type IsSame = Callable[[Any, Any], bool]
type ChooseComparisons = Callable[[Any], Mapping[str, IsSame]]


def difference(
    sent: Any,
    arrived: Any,
    label: str,
    is_same: IsSame | None = None,
    loose: Container[type] = (),
    choose_comparisons: ChooseComparisons | None = None,
) -> str:
    """Describe the first part of `sent` that differs in `arrived`, or return "" if there is none.

    `label` names the value in the description. A part also counts as equal if `is_same` returns true for it. A part
    whose class is in `loose` may arrive as an equal value of another class, unless it is an object such as a `Decimal`.
    `choose_comparisons` gets each dataclass or model, and returns what replaces `is_same` in some of its fields.
    """
    if sent is arrived or (is_same is not None and is_same(sent, arrived)):
        return ""

    cls = type(sent)
    if cls is not type(arrived) and _must_keep_class(sent, loose):
        return _describe_type_change(sent, arrived, label)
    if cls is deque and cls not in loose and sent.maxlen != arrived.maxlen:
        return f"{label} would arrive without its maxlen"

    if is_record(cls):
        return _compare_records(sent, arrived, label, is_same, loose, choose_comparisons)

    # Split the values into parts to compare. Each part is what was sent, what has arrived, and their label.
    if isinstance(sent, dict) and isinstance(arrived, dict) and len(sent) == len(arrived):
        parts = [(*keys, f"a key of {label}") for keys in zip(sent, arrived, strict=True)]
        parts += [(sent[key], item, f"{label}[{key!r}]") for key, item in zip(sent, arrived.values(), strict=True)]
    elif isinstance(sent, _SEQUENCES) and isinstance(arrived, _SEQUENCES) and len(sent) == len(arrived):
        if getattr(sent, "__dict__", None) and is_named_tuple(cls):
            values.pack(sent)  # This refuses attributes that are not fields.
        parts = [(*items, f"{label}[{index}]") for index, items in enumerate(zip(sent, arrived, strict=True))]
    elif isinstance(sent, set | frozenset) and isinstance(arrived, set | frozenset) and sent == arrived:
        arrived_items = {item: item for item in arrived}
        parts = [(item, arrived_items[item], f"an item of {label}") for item in sent]
    else:
        return "" if _is_equal(sent, arrived) else _describe_change(sent, arrived, label)

    differences = (difference(*part, is_same, loose, choose_comparisons) for part in parts)
    return next(filter(None, differences), "")


def _compare_records(
    sent: Any,
    arrived: Any,
    label: str,
    is_same: IsSame | None,
    loose: Container[type],
    choose: ChooseComparisons | None,
) -> str:
    """Describe the first field of a dataclass or model that differs, like `difference`."""
    sent_fields = fields_of(sent)
    arrived_fields = fields_of(arrived)
    if getattr(sent, "__pydantic_private__", None) or getattr(sent, "__dict__", {}).keys() - sent_fields.keys():
        _refuse_lost_attributes(sent, arrived, label)

    comparisons = choose(sent) if choose else {}
    for name, item in sent_fields.items():
        is_same_field = comparisons.get(name, is_same)
        if change := difference(item, arrived_fields.get(name), f"{label}.{name}", is_same_field, loose, choose):
            return change
    return ""


def _must_keep_class(value: Any, loose: Container[type]) -> bool:
    """Return whether a value must arrive with its own class. An object of any other subclass arrives as its base."""
    cls = type(value)
    if cls in loose:
        return is_converted(cls) and not isinstance(value, str | int | float | PurePath)
    has_factory = isinstance(value, defaultdict) and isinstance(value.default_factory, type | None)
    is_container = has_factory or is_named_tuple(cls) or isinstance(value, Counter | OrderedDict | deque)
    return cls in BUILT_INS or is_container or is_converted(cls) or is_time_of_pandas(cls)


def _is_equal(sent: Any, arrived: Any) -> bool:
    """Compare two values that have no parts, including those for which `==` misses a change or invents one."""
    if isinstance(sent, datetime | time) and isinstance(arrived, datetime | time):
        # A time equals its offset. In the hour that the end of daylight saving time repeats, it equals no other zone.
        has_same_zone = sent.tzinfo is arrived.tzinfo or _find_zone_name(sent) == _find_zone_name(arrived)
        return has_same_zone and sent.isoformat() == arrived.isoformat()
    if isinstance(sent, float | Decimal | PurePath) and str(sent) == str(arrived):  # NaN is not equal to itself.
        return True
    return bool(sent == arrived)


def _find_zone_name(moment: datetime | time) -> str:
    """Return the name of a time's zone, or "" if it has none or merely labels a fixed offset."""
    with suppress(InvalidArgument):
        kind, name = split_zone(moment) or ("", "")
        return "" if kind == "timezone" else name
    return ""


def _describe_change(sent: Any, arrived: Any, label: str) -> str:
    """Describe how two unequal values differ that cannot be compared part by part."""
    if isinstance(sent, set | frozenset) and sent:
        return f"the items of {label} would arrive as other values"
    if type(sent) is not type(arrived):
        return _describe_type_change(sent, arrived, label)
    return f"{label} would arrive with another value"


def _describe_type_change(sent: Any, arrived: Any, label: str) -> str:
    return f"{label} is of type {type(sent).__name__}, and would arrive as {type(arrived).__name__}"


# -- attributes that are not fields ------------------------------------------------------------------------------------


def _refuse_lost_attributes(sent: Any, arrived: Any, label: str) -> None:
    """Raise InvalidArgument if an attribute of a dataclass or model differs in the object that the receiver builds.

    The receiver calls the class with the fields, so `__post_init__` sets other attributes again. That is harmless if it
    gives them the same values. It is also taken to be harmless if it gives them new values each time, such as the time.
    """
    for name, value in _list_attributes(sent).items():
        arrived_value = getattr(arrived, name, dataclasses.MISSING)
        if _differs(value, arrived_value) and not _differs(arrived_value, getattr(_rebuild(sent), name, arrived_value)):
            raise InvalidArgument(
                f"{label}.{name} is not a field of {type(sent).__name__}, so its value would not arrive",
                f"declare it as a field, as in `{name.lstrip('_')}: {type(value).__name__}`, or pass it separately. "
                "If it is only a cache, make it a functools.cached_property",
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

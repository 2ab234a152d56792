"""Splits the objects of standard classes into [name, parts...], which is the data of extension type 88.

The names come from a fixed table, so data cannot choose what a reader imports or calls. The parts may be any values
that can be packed. Packing imports no library, because a process that has an object has already imported its class.
"""

import os
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import datetime, time, timedelta
from functools import cache, lru_cache, partial
from importlib import import_module
from typing import Any, Final

from ..common.errors import InvalidArgument
from ..common.library_values import get_loaded_class
from .time_zones import attach_zone, split_zone

type Parts = list[Any]
type Splitter = Callable[[Any], Parts | None]

# The NumPy scalars that a Python value describes exactly. Any other scalar is sent as an array without dimensions.
_NUMPY_SCALARS: Final = (
    "bool", "int8", "int16", "int32", "int64", "intc", "longlong", "uint8", "uint16", "uint32", "uint64", "uintc",
    "ulonglong", "float16", "float32", "float64", "complex64", "complex128", "str_", "bytes_",
)  # fmt: skip
_BUILT_INS: Final = (bool, int, float, complex, str, bytes, bytearray, list, tuple, set, frozenset, dict)
_FACTORIES: Final[dict[str, type]] = {
    cls.__name__: cls for cls in (*_BUILT_INS, Counter, OrderedDict, defaultdict, deque)
}
_TIME_UNITS: Final = {"s": "seconds", "ms": "milliseconds", "us": "microseconds"}


def split_standard(value: Any) -> Parts | None:
    """Return [name, parts...] for an object of a standard class, and None for any other. Raises InvalidArgument."""
    cls: Any = type(value)
    split = _find_splitter(cls)
    return None if split is None else split(value)


def rebuild_standard(name: str, parts: Parts) -> Any:
    """Rebuild an object from the result of `split_standard`. Invalid parts or a missing library raise an exception."""
    if name not in _REBUILDERS:
        raise ValueError(f"the class {name!r} is unknown, so a newer Penstock may have packed it")
    return _REBUILDERS[name](*parts)


@lru_cache(maxsize=1_000)
def _find_splitter(cls: type) -> Splitter | None:
    if split := _SPLITTERS.get((str(cls.__module__).partition(".")[0], cls.__qualname__)):
        return split

    # A subclass of these dictionaries arrives as the nearest of them, because their methods differ from a `dict`'s.
    for base in cls.__mro__:
        if base in (Counter, OrderedDict, defaultdict):
            return _SPLITTERS["collections", base.__name__]

    if issubclass(cls, get_loaded_class("numpy", "generic")):
        return _find_numpy_splitter(sys.modules["numpy"], cls)
    if issubclass(cls, get_loaded_class("pandas.tseries.offsets", "BaseOffset")):
        return _split_offset
    return None


def _require[T](cls: type[T], part: Any) -> T:
    """Return a part if it has this class. A constructor might read another value as a size, or split a string."""
    if type(part) is not cls:
        raise TypeError(f"a part is of type {type(part).__name__}, and not {cls.__name__}")
    return part


@cache
def _load_class(module: str, name: str) -> Any:
    return getattr(import_module(module), name)


# -- the standard library ----------------------------------------------------------------------------------------------


def _split_string(value: Any) -> Parts:
    return [type(value).__name__, str(value)]


def _rebuild_string(module: str, name: str, string: str) -> Any:
    return _load_class(module, name)(_require(str, string))


def _split_defaultdict(value: defaultdict[Any, Any]) -> Parts | None:
    """Return the parts of a `defaultdict`, or None if its factory is not a built-in class."""
    factory = value.default_factory
    name = getattr(factory, "__name__", "")
    if factory is not None and _FACTORIES.get(name) is not factory:
        return None
    return ["defaultdict", dict(value), name or None]


def _rebuild_defaultdict(items: dict[Any, Any], factory: str | None) -> defaultdict[Any, Any]:
    return defaultdict(None if factory is None else _FACTORIES[factory], _require(dict, items))


def _split_moment(moment: datetime | time) -> Parts | None:
    """Return the parts of a time, or None if its own extension type, which has only an offset, loses nothing."""
    zone = split_zone(moment)
    has_lost_fold = type(moment) is time and moment.fold and moment.tzinfo is None
    if zone is None and not has_lost_fold:
        return None
    return [type(moment).__name__, moment.isoformat(), moment.fold, zone]


def _rebuild_moment(cls: Any, string: str, fold: int, zone: list[str] | None) -> Any:
    moment = cls.fromisoformat(string).replace(fold=fold)
    return moment if zone is None else attach_zone(moment, *zone)


# -- NumPy -------------------------------------------------------------------------------------------------------------


def _find_numpy_splitter(numpy: Any, cls: type) -> Splitter | None:
    for name in _NUMPY_SCALARS:
        if cls is getattr(numpy, name):
            # `item` would drop the null characters at the end of a string.
            convert = {"str_": str.__str__, "bytes_": bytes.__bytes__}.get(name) or getattr(numpy, name).item
            return partial(_split_scalar, f"numpy.{name}", convert)

    if cls is numpy.record:
        return lambda record: ["numpy.record", numpy.asarray(record)]
    if cls.__module__ in ("numpy", "ml_dtypes"):
        return lambda scalar: ["numpy.scalar", numpy.asarray(scalar)]
    return None


def _split_scalar(name: str, convert: Callable[[Any], Any], scalar: Any) -> Parts:
    return [name, convert(scalar)]


def _rebuild_scalar(name: str, item: Any) -> Any:
    cls = _load_class("numpy", name)
    if name == "bytes_":
        return cls(_require(bytes, item))
    if type(item) not in (bool, int, float, complex, str):  # For a list, NumPy would return an array.
        raise TypeError(f"a numpy.{name} is of type {type(item).__name__}")
    return cls(item)


def _require_array(part: Any) -> Any:
    return _require(_load_class("numpy", "ndarray"), part)


def _split_array(array: Any) -> Parts | None:
    # `fnc` means contiguous in Fortran order, and not in C order. The transposed array has the same bytes in C order.
    return ["numpy.fortran", array.T] if array.flags.fnc else None


def _rebuild_recarray(array: Any) -> Any:
    return _require_array(array).view(_load_class("numpy", "recarray"))


# -- pandas ------------------------------------------------------------------------------------------------------------


@cache
def _find_pandas() -> Any:
    """Return pandas, or None if it is not installed. A reader without pandas gets Python's classes for its times."""
    try:
        return import_module("pandas")
    except ModuleNotFoundError:
        return None


def _rebuild_timestamp(moment: datetime, nanosecond: int, unit: str) -> Any:
    _require(datetime, moment)
    if not nanosecond and _find_pandas() is None:
        return moment
    return _load_class("pandas", "Timestamp")(moment, nanosecond=nanosecond).as_unit(unit)


def _rebuild_timedelta(count: int, unit: str) -> Any:
    if unit == "ns" and not count % 1000 and _find_pandas() is None:
        return timedelta(microseconds=count // 1000)
    if unit in _TIME_UNITS and _find_pandas() is None:
        return timedelta(**{_TIME_UNITS[unit]: count})
    return _load_class("pandas", "Timedelta")(_load_class("numpy", "timedelta64")(count, unit))


def _split_offset(offset: Any) -> Parts:
    """Return the parts of a frequency of pandas. Raises InvalidArgument if they do not describe it completely."""
    arguments = dict(offset.kwds)
    if (calendar := arguments.get("calendar")) is not None:
        arguments["calendar"] = [calendar.weekmask, calendar.holidays]
        arguments["holidays"] = sys.modules["numpy"].array(offset.holidays, "M8[D]")

    name = type(offset).__name__
    parts: Parts = [name, offset.n, offset.normalize, arguments]
    is_of_pandas = getattr(sys.modules["pandas"].offsets, name, None) is type(offset)
    if not is_of_pandas or _rebuild_offset(*parts) != offset:
        raise InvalidArgument(
            f"the frequency {offset!r} cannot be packed", "set x.index.freq = None, and restore it where it is needed"
        )
    return ["pandas.offset", *parts]


def _rebuild_offset(name: str, count: int, normalize: bool, arguments: dict[str, Any]) -> Any:
    offsets = import_module("pandas").offsets
    if name not in offsets.__all__:
        raise ValueError(f"the frequency {name!r} is unknown")
    if arguments.get("calendar") is not None:
        calendar = _load_class("numpy", "busdaycalendar")(*arguments["calendar"])
        arguments = arguments | {"calendar": calendar, "holidays": tuple(arguments["holidays"])}
    return getattr(offsets, name)(n=count, normalize=normalize, **arguments)


# -- the table ---------------------------------------------------------------------------------------------------------

_PATHS: Final = ("PosixPath", "WindowsPath", "PurePosixPath", "PureWindowsPath")
_FOREIGN_PATH: Final = "PosixPath" if os.name == "nt" else "WindowsPath"  # This system has only its pure form.

# The keys are the package and the name of a class, so that its module need not be imported.
_SPLITTERS: Final[dict[tuple[str, str], Splitter]] = {
    ("decimal", "Decimal"): _split_string,
    ("uuid", "UUID"): _split_string,
    **{("pathlib", name): _split_string for name in _PATHS},
    ("builtins", "bytearray"): lambda value: ["bytearray", bytes(value)],
    ("collections", "Counter"): lambda value: ["Counter", dict(value)],
    ("collections", "OrderedDict"): lambda value: ["OrderedDict", dict(value)],
    ("collections", "defaultdict"): _split_defaultdict,
    ("collections", "deque"): lambda value: ["deque", [*value], value.maxlen],
    ("datetime", "datetime"): _split_moment,
    ("datetime", "time"): _split_moment,
    ("numpy", "ndarray"): _split_array,
    ("numpy", "memmap"): _split_array,
    ("numpy", "recarray"): lambda array: ["numpy.recarray", array.view(sys.modules["numpy"].ndarray)],
    ("pandas", "Timestamp"): lambda value: [
        "pandas.Timestamp", value.to_pydatetime(warn=False), value.nanosecond, value.unit
    ],
    ("pandas", "Timedelta"): lambda value: ["pandas.Timedelta", int(value.asm8.view("i8")), value.unit],
}  # fmt: skip

_REBUILDERS: Final[dict[str, Callable[..., Any]]] = {
    "Decimal": partial(_rebuild_string, "decimal", "Decimal"),
    "UUID": partial(_rebuild_string, "uuid", "UUID"),
    **{name: partial(_rebuild_string, "pathlib", f"Pure{name}" if name == _FOREIGN_PATH else name) for name in _PATHS},
    "bytearray": lambda data: bytearray(_require(bytes, data)),
    "Counter": lambda items: Counter(_require(dict, items)),
    "OrderedDict": lambda items: OrderedDict(_require(dict, items)),
    "defaultdict": _rebuild_defaultdict,
    "deque": lambda items, maxlen: deque(_require(list, items), maxlen),
    "datetime": partial(_rebuild_moment, datetime),
    "time": partial(_rebuild_moment, time),
    **{f"numpy.{name}": partial(_rebuild_scalar, name) for name in _NUMPY_SCALARS},
    "numpy.scalar": lambda array: _require_array(array).reshape(())[()],
    "numpy.record": lambda array: _rebuild_recarray(array).reshape(1)[0],
    "numpy.recarray": _rebuild_recarray,
    "numpy.fortran": lambda array: _require_array(array).T,
    "pandas.Timestamp": _rebuild_timestamp,
    "pandas.Timedelta": _rebuild_timedelta,
    "pandas.offset": _rebuild_offset,
}
NAMES: Final = tuple(_REBUILDERS)

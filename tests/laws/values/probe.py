"""Describes values inside and outside of workers. It is copied to `site-packages`, so that no key depends on it.

Two things are left out of a description, as the manual says: the identity of a function, and the full name of a class.
"""

import collections
import datetime
import enum
import functools
import sys

STANDARD = ("builtins", "datetime", "decimal", "pathlib", "uuid")


def describe(value, for_task=False, keeps_enums=True):
    """Return a string with the contents and types of a value. `for_task` applies the conversions of the manual."""
    if not keeps_enums and isinstance(value, enum.Enum) and isinstance(value, int | str):
        value = value.value
    value = _convert(value) if for_task else value
    kind = type(value)
    if (parts := _list_parts(value, for_task)) is None:
        return f"{kind.__name__} {value!r}"
    return f"{kind.__name__}({', '.join(describe(part, for_task, keeps_enums) for part in parts)})"


def observe(value, use):
    """Describe a value, and the outcome of using it."""
    described = describe(value)
    try:
        return described, describe(use(value))
    except (ValueError, TypeError, AttributeError, LookupError, NameError) as error:
        return described, f"raises {type(error).__name__}"


def _convert(value):
    if isinstance(value, getattr(sys.modules.get("numpy"), "generic", ())):
        return value.item()
    if isinstance(value, datetime.datetime):
        return value.isoformat()
    if isinstance(value, datetime.timedelta):
        return value.total_seconds()
    if isinstance(value, tuple | dict):
        return tuple(value) if isinstance(value, tuple) else dict(value)
    return value


def _list_parts(value, for_task):
    library = type(value).__module__.partition(".")[0]
    if library == "pandas":
        return _list_pandas(value, for_task) if hasattr(value, "iloc") else None
    if library == "numpy":
        return str(value.dtype), str(value.shape), str(value)
    if isinstance(value, enum.Enum):
        return value.name, value.value
    if isinstance(value, dict):
        return value.items()
    if isinstance(value, list | tuple | set | frozenset | collections.deque):
        return value
    if isinstance(value, BaseException):
        return value.args, getattr(value, "status", None)
    if isinstance(value, functools.partial):
        return value.func, value.keywords
    if callable(value):
        return [value.__name__]
    if library in STANDARD:
        return None
    slots = (name for cls in type(value).__mro__ for name, it in vars(cls).items() if type(it).__name__[:6] == "member")
    names = {*getattr(value, "__dict__", ()), *slots}
    return [(name, getattr(value, name, "unset")) for name in sorted(names) if not name.startswith("_")]


def _list_pandas(value, for_task):
    frequency = getattr(value.index, "freq", None)
    if for_task and frequency is not None and type(frequency).__name__.startswith(("Custom", "Date", "BusinessHour")):
        frequency = None  # The name of such a frequency does not describe it.
    dtypes = value.dtypes.tolist() if value.ndim == 2 else [value.dtype]
    return value.to_csv(), repr([*dtypes, value.index.dtype]), repr(frequency)

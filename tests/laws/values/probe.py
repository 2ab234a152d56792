"""Describes values inside and outside of workers. It is copied to `site-packages`, so that no key depends on it.

Two things are left out of a description, as the manual says: the identity of a function, and the full name of a class.
"""

import collections
import datetime
import enum
import functools

STANDARD = ("builtins", "datetime", "decimal", "pathlib", "uuid")


def describe(value, is_json=False):
    """Return a string with the contents and types of a value.

    `is_json` leaves out what JSON cannot say and `==` ignores: the fold of a time, a factory and a maximum length.
    """
    kind = type(value)
    if isinstance(value, datetime.datetime | datetime.time):
        # pydantic has its own class for a fixed offset, so only the names of zones are compared.
        has_fold = not (is_json or isinstance(value.tzinfo, datetime.timezone))  # A fixed offset repeats no hour.
        details = getattr(value.tzinfo, "key", None), getattr(value, "unit", None), has_fold and value.fold
        return f"{kind.__name__} {value.isoformat()} {details}"
    if (parts := _list_parts(value)) is None:
        return f"{kind.__name__} {value!r}"
    if isinstance(value, collections.deque | collections.defaultdict) and not is_json:
        parts = [*parts, getattr(value, "maxlen", None), getattr(value, "default_factory", None)]
    return f"{kind.__name__}({', '.join(describe(part, is_json) for part in parts)})"


def observe(value, use):
    """Describe a value, and the outcome of using it."""
    described = describe(value)
    try:
        return described, describe(use(value))
    except (ValueError, TypeError, AttributeError, LookupError, NameError) as error:
        return described, f"raises {type(error).__name__}"


def _list_parts(value):
    library = type(value).__module__.partition(".")[0]
    if library == "pandas":
        return _list_pandas(value) if hasattr(value, "iloc") else None
    if library == "numpy":
        return str(value.dtype), str(value.shape), str(value), value.flags.fnc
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


def _list_pandas(value):
    frequency = getattr(value.index, "freq", None)
    dtypes = value.dtypes.tolist() if value.ndim == 2 else [value.dtype]
    return value.to_csv(), repr([*dtypes, value.index.dtype]), repr(frequency), getattr(frequency, "holidays", ())

"""Loads a case, describes its values, and asks pydantic whether it carries them."""

import dataclasses
import itertools
import sys
import types
import typing
import warnings
from collections import deque
from collections.abc import Callable, Iterator
from datetime import datetime

import pydantic

from .source import Case

_module_numbers = itertools.count()


def load_module(name: str, source: str) -> types.ModuleType:
    # `typing` shares `Optional["Node"]` between modules, along with the class that it has first found for that name.
    for clear_cache in typing._cleanups:
        clear_cache()
    module = types.ModuleType(name)
    sys.modules[name] = module
    exec(compile(source, name, "exec"), vars(module))
    return module


def is_carried(case: Case) -> bool:
    """Return whether the value comes back from pydantic's JSON with the same types and contents, apart from zones."""
    with warnings.catch_warnings(action="ignore"):
        try:
            adapter, value = _load_control(case)
            arrived = adapter.validate_json(adapter.dump_json(value))
        except ValueError, pydantic.PydanticUserError:
            return False
    return describe(arrived) == describe(value, drop_zone)


def write_json(case: Case) -> bytes:
    """Return pydantic's JSON of the value, which stands for text that a user has written."""
    with warnings.catch_warnings(action="ignore"):
        adapter, value = _load_control(case)
        return adapter.dump_json(value)


def fits_strictly(module: types.ModuleType, value: object) -> bool:
    """Return whether a value has the types of the module's annotation, so that pydantic needs no conversion."""
    with warnings.catch_warnings(action="ignore"):
        try:
            adapter = pydantic.TypeAdapter(module.ANNOTATION)
            adapter.rebuild(_types_namespace=vars(module))
            adapter.validate_python(value, strict=True)
        except ValueError, pydantic.PydanticUserError:
            return False
    return True


def _load_control(case: Case) -> tuple[pydantic.TypeAdapter, object]:
    module = load_module(f"control_{next(_module_numbers)}", case.source)
    adapter = pydantic.TypeAdapter(module.ANNOTATION)
    adapter.rebuild(_types_namespace=vars(module))
    return adapter, module.VALUE


def drop_zone(part: object) -> object:
    """Return a time with its offset in place of its zone, which plain JSON cannot name."""
    return datetime.fromisoformat(part.isoformat()) if isinstance(part, datetime) else part


def describe(value: object, simplify: Callable[[object], object] | None = None) -> str:
    """Return a string with the types and contents of a value. `simplify` replaces each part first."""
    if simplify is not None:
        value = simplify(value)
    name = type(value).__name__
    if isinstance(value, datetime):
        return f"{name} {value.isoformat()} {getattr(value.tzinfo, 'key', '')}"  # pydantic has its own class for UTC.
    parts = list_parts(value)
    if parts is None:
        return f"{name} {value!r}"
    descriptions = [describe(part, simplify) for part in parts]
    if isinstance(value, set | frozenset):
        descriptions.sort()
    return f"{name}({', '.join(descriptions)})"


def list_parts(value: object) -> list | None:
    """Return the items, keys and fields of a value, or None if it is not a container."""
    if isinstance(value, pydantic.BaseModel):
        return [getattr(value, name) for name in type(value).model_fields]
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name) for field in dataclasses.fields(value)]
    if isinstance(value, dict):
        return [part for pair in value.items() for part in pair]
    if isinstance(value, list | tuple | set | frozenset | deque):
        return list(value)
    return None


def walk(value: object) -> Iterator[object]:
    """Yield a value and everything in it."""
    yield value
    for part in list_parts(value) or ():
        yield from walk(part)

"""Describes the dataclasses and models in a saved value, which has no annotation from which it could be rebuilt.

A *shape* is None for a value that `pack` carries as it is. Otherwise it is the name of the value's class and the shapes
of its parts. If all parts have the same shape, it is listed once. Releases up to 0.10.0 also have shapes for enums,
decimals, UUIDs and paths. A job saves its shapes as one more value. Names are looked up only among the classes that the
process has, because importing a module runs its code.
"""

import logging
import zlib
from collections import deque
from contextlib import suppress
from dataclasses import is_dataclass
from itertools import cycle
from typing import Any, Final

from ...common.errors import InvalidArgument
from ...protocol.named_classes import ENUM, iterate_namesakes, keep_unknown_classes
from ...protocol.values import pack, unpack, unpack_marked
from .converter import find_converter
from .differences import difference
from .plain_values import PACKED, SCALARS, can_travel, fields_of, is_converted, refill, to_plain
from .translation import rebuild

log = logging.getLogger("penstock")

_CONTAINERS: Final = (dict, list, tuple, set, frozenset, deque)


class SavedTypes:
    """The shapes of one job's values, by the value's name and the checksum of its bytes."""

    def __init__(self, data: bytes | None) -> None:
        self.shapes: dict[str, dict[int, Any]] = unpack(zlib.decompress(unpack(data))) if data else {}
        self._classes: dict[str, Any] = {_name_of(cls): cls for cls in _CONTAINERS}

    def pack(self, value: Any) -> tuple[bytes, Any]:
        """Return a value's bytes and its entry for `add`. Raises InvalidArgument.

        The entry is None if the value needs no shape, and otherwise [shape, flag]. The flag says whether the plain
        value may stand in for the value, which is true only in the entries of earlier releases.
        """
        with suppress(InvalidArgument):
            return pack(value), None

        # The value needs a conversion, so check that its shape rebuilds it.
        try:
            data = pack(plain := to_plain(value, keeps_classes=True))
            shape = self._shape_of(value)
            if change := difference(value, self._rebuild(plain, shape), "the value"):
                raise InvalidArgument(change, "save a plain value")
        except (RecursionError, TypeError, ValueError) as error:
            raise InvalidArgument(f"this value cannot be packed: {error}") from error
        return data, [shape, False]

    def add(self, name: str, data: bytes, entry: Any, stored: bytes | None) -> bytes:
        """Record the entry for `data`, and return all shapes, packed.

        The entry for the `stored` value stays, because the process may die before it has replaced that value.
        """
        old_checksum = zlib.crc32(stored or b"")
        self.shapes[name] = {old_checksum: self.shapes.get(name, {}).get(old_checksum), zlib.crc32(data): entry}
        return pack(zlib.compress(pack(self.shapes)))

    def find_entry(self, name: str, data: bytes) -> Any:
        return self.shapes[name].get(zlib.crc32(data)) if name in self.shapes else None

    def unpack(self, data: bytes, entry: Any, is_needed: bool = True) -> Any:
        """Rebuild a value. If that fails, raise InvalidArgument, or warn and return the plain value if it will do."""
        with keep_unknown_classes() as unknown:
            plain = unpack_marked(data) if entry else unpack(data)

        # A tuple will do for a named tuple, and a string for the member of a `StrEnum`. The second part of a
        # member says whether it equals its plain value.
        needs_class = {(name[0], name[1]): kind == ENUM and not parts[1] for kind, name, *parts in unknown}
        for (module, path), is_essential in needs_class.items():
            _report(_make_unknown_error(module, path), is_needed and is_essential)
        if unknown:
            plain = unpack_marked(data)

        try:
            return self._rebuild(plain, entry[0]) if entry else plain
        except InvalidArgument as error:
            _report(error, is_needed and not entry[1])
            return unpack(data)

    def _shape_of(self, value: Any) -> Any:
        """Return None for a value that needs no conversion, and otherwise [class name, shapes of its parts].

        The parts of a dataclass or dictionary are its (key, value) pairs. The classes are remembered for `_rebuild`.
        """
        if (cls := type(value)) in SCALARS:
            return None
        if is_converted(cls):
            if can_travel(value):
                return None
            self._classes[_name_of(cls)] = cls
            return [_name_of(cls), [*map(self._shape_of, fields_of(value).items())] if is_dataclass(cls) else []]

        # A container needs a shape only if one of its parts has one.
        base = next((container for container in _CONTAINERS if isinstance(value, container)), None)
        if base is None or SCALARS.issuperset(map(type, value.items() if base is dict else value)):
            return None
        shapes = [*map(self._shape_of, _parts_of(value, base))]
        if not any(shapes):
            return None
        # If all parts have the same shape, list it only once.
        return [_name_of(base), shapes[:1] if shapes.count(shapes[0]) == len(shapes) else shapes]

    def _rebuild(self, plain: Any, shape: Any) -> Any:
        if shape is None:
            return plain
        name, shapes = shape
        cls = self._classes[name] = self._classes.get(name) or _find_class(name)
        parts = [*map(self._rebuild, _parts_of(plain, cls), cycle(shapes))] if shapes else []
        if cls in _CONTAINERS:
            # A `Counter` or a named tuple has arrived with its class, but a set of dataclasses as a list.
            return refill(plain, parts) if isinstance(plain, cls) else cls(parts)
        return rebuild(find_converter(cls), dict(parts) if shapes else plain, "the saved value", PACKED)


def _parts_of(value: Any, cls: type) -> Any:
    """Return the parts of a container in an order that is the same for its plain form, and in every process."""
    if cls in (set, frozenset):
        return sorted(value, key=lambda item: repr(to_plain(item)))
    return value.items() if isinstance(value, dict) else value


def _name_of(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def _find_class(name: str) -> type:
    """Return the loaded class "module:qualified name", if Penstock converts its values. Raises InvalidArgument."""
    module, _, path = name.partition(":")
    for cls in iterate_namesakes(module, path, object):
        if is_converted(cls):
            return cls
    raise _make_unknown_error(module, path)


def _make_unknown_error(module: str, path: str) -> InvalidArgument:
    return InvalidArgument(
        f"the saved value has the unknown class {module}:{path}", f"import {module} before you read the value"
    )


def _report(error: InvalidArgument, is_fatal: bool) -> None:
    if is_fatal:
        raise error
    log.warning("a saved value is returned as a plain value, because %s", error)

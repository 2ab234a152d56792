"""Describes the types in a saved value, which has no annotation from which it could be rebuilt.

A *shape* is None for a plain value. Otherwise it is the name of the value's class and the shapes of its parts. If all
parts have the same shape, it is listed once. A job saves its shapes as one more value, so the saved values themselves
stay plain. Names are looked up only among the classes that the process has, because importing a module runs its code.
"""

import logging
import sys
import zlib
from dataclasses import is_dataclass
from functools import partial
from itertools import cycle
from pathlib import PosixPath
from typing import Any, Final

from ...common.errors import InvalidArgument
from ...protocol.values import pack, unpack, unpack_marked
from .converter import find_converter
from .plain_values import PACKED, SCALARS, difference, fields_of, is_converted, to_plain

log = logging.getLogger("penstock")

_CONTAINERS: Final = (dict, list, tuple, set, frozenset)


class SavedTypes:
    """The shapes of one job's values, by the value's name and the checksum of its bytes."""

    def __init__(self, data: bytes | None) -> None:
        self.shapes: dict[str, dict[int, Any]] = unpack(zlib.decompress(unpack(data))) if data else {}
        self._classes: dict[str, Any] = {_name_of(cls): cls for cls in _CONTAINERS}

    def pack(self, value: Any) -> tuple[bytes, Any]:
        """Return a value's plain bytes and its entry for `add`. Raises InvalidArgument.

        The entry is None if the value needs no shape, and otherwise [shape, flag]. The flag says whether the plain
        value may stand in for the value, as a string may for a `StrEnum`.
        """
        try:
            try:
                # Most values can be packed as they are. `and` makes the entry None if there is no shape. The
                # argument False says that `to_plain` is not used.
                return pack(value), (shape := self._shape_of(False, value)) and [shape, True]
            except InvalidArgument:
                # The value needs a conversion, so check below that its shape rebuilds it.
                data = pack(plain := to_plain(value))
                shape = self._shape_of(True, value)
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
        try:
            return self._rebuild(unpack_marked(data), entry[0]) if entry else unpack(data)
        except InvalidArgument as error:
            if is_needed and not entry[1]:
                raise
            log.warning("a saved value is returned as a plain value, because %s", error)
            return unpack(data)

    def _shape_of(self, has_lists: bool, value: Any) -> Any:
        """Return a value's shape: None for a plain value, and otherwise [class name, shapes of its parts].

        `has_lists` means that the value is saved through `to_plain`, which turns some sets into lists. The parts of a
        dataclass or dictionary are its (key, value) pairs. The classes are remembered for `_rebuild`.
        """
        if (cls := type(value)) in SCALARS:
            return None
        shape_of = partial(self._shape_of, has_lists)
        if cls not in _CONTAINERS and is_converted(cls):  # For example, a dataclass, an enum or a path.
            self._classes[_name_of(cls)] = cls
            return [_name_of(cls), [*map(shape_of, fields_of(value).items())] if is_dataclass(cls) else []]

        # A container needs a shape only if one of its parts has one, or if it is a set that may become a list.
        base = next((container for container in _CONTAINERS if isinstance(value, container)), None)
        if base is None or SCALARS.issuperset(map(type, value.items() if base is dict else value)):
            return None
        shapes = [*map(shape_of, _parts_of(value, base))]
        if not any(shapes) and not (has_lists and base in (set, frozenset)):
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
            return cls(parts)
        return find_converter(cls).rebuild(dict(parts) if shapes else plain, "the saved value", PACKED)


def _parts_of(value: Any, cls: type) -> Any:
    """Return the parts of a container in an order that is the same for its plain form, and in every process."""
    if cls in (set, frozenset):
        return sorted(value, key=lambda item: repr(to_plain(item)))
    return value.items() if isinstance(value, dict) else value


def _name_of(cls: type) -> str:
    # The module that defines PosixPath depends on the version of Python.
    return "pathlib:Path" if cls is PosixPath else f"{cls.__module__}:{cls.__qualname__}"


def _find_class(name: str) -> type:
    """Return the class "module:qualified name", without importing anything. Raises InvalidArgument.

    Look in the module first. Otherwise take the newest class of that name, which may be local or unpickled. Only
    classes whose values Penstock converts are accepted.
    """
    module, _, path = name.partition(":")
    cls: Any = getattr(sys.modules.get(module), "__dict__", {}).get(path)
    if isinstance(cls, type) and is_converted(cls):
        return cls

    # Walk through all classes of this process, starting from `object`.
    classes: list[type] = [object]
    while classes:
        candidate = classes.pop()
        classes += type.__subclasses__(candidate)
        if candidate.__qualname__ == path and candidate.__module__ == module and is_converted(candidate):
            return candidate
    raise InvalidArgument(f"the saved value has the unknown class {name}", f"import {module} before you read the value")

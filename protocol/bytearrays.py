"""Finds a `bytearray` in a value, because msgpack packs it as bytes without asking its `default` hook."""

import gc
from collections import deque
from collections.abc import Collection
from functools import lru_cache
from typing import Any, Final

_CONTAINERS: Final = (dict, list, tuple, deque)
_BUILT_IN: Final = frozenset({type(None), bool, int, float, str, bytes, dict, list, tuple})


def has_bytearray(value: Any) -> bool:
    """Return whether a value is or contains a `bytearray`. The value must have been packed, and so be finite.

    The search takes a whole level of the value at once, so that its loops run in C.
    """
    level: Collection[Any] = value.values() if type(value) is dict else value if type(value) is list else (value,)
    while True:
        classes = frozenset(map(type, level))
        if bytearray in classes:
            return True
        if not _has_containers(classes):
            return False
        # The referents of built-in containers are their items. Other objects also refer to their class, for example.
        level = gc.get_referents(*level) if classes <= _BUILT_IN else _list_items(level)


@lru_cache(maxsize=1_000)
def _has_containers(classes: frozenset[type]) -> bool:
    return any(issubclass(cls, _CONTAINERS) for cls in classes)


def _list_items(level: Collection[Any]) -> list[Any]:
    items: list[Any] = []
    for value in level:
        if isinstance(value, dict):
            items += (value if type(value) is dict else dict(value)).values()
        elif isinstance(value, _CONTAINERS):
            items += value
    return items

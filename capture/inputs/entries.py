"""Stand-ins for the results of `os.scandir`, because no hook sees the calls of `DirEntry.stat`."""

import os
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Self


class _StandIn:
    def __init__(self, wrapped: Any, on_stat: Callable[[FrameType, Any], None]) -> None:
        self._real = wrapped
        self._on_stat = on_stat

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_real"), name)

    def __repr__(self) -> str:
        return repr(self._real)


class _Entry(_StandIn):
    __class__ = os.DirEntry  # type: ignore[assignment]  # for `isinstance`

    def __fspath__(self) -> Any:
        return self._real.path

    def stat(self, *, follow_symlinks: bool = True) -> Any:
        self._on_stat(sys._getframe(1), self._real.path)
        return self._real.stat(follow_symlinks=follow_symlinks)


class Entries(_StandIn):
    """Wraps the iterator of `os.scandir`. `on_stat` gets the calling frame and the path for each call of `stat`."""

    def __iter__(self) -> Self:
        return self

    __enter__ = __iter__

    def __next__(self) -> _Entry:
        return _Entry(next(self._real), self._on_stat)

    def __exit__(self, *error: object) -> None:
        self._real.close()

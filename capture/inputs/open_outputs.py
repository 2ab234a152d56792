"""Keeps track of the output files that stay open between calls, since calls write to them without an event."""

import gc
import io
import logging
import os
import threading
import weakref
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ...common.system import system
from .origins import is_data
from .record import size_of, status_of

_BUFFERED_TYPES: Final = io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom


class OpenOutputs:
    """The files that the user's code has opened for writing, and has not closed. Thread-safe."""

    def __init__(self) -> None:
        """Start with the files that are open already, which imported modules may have opened."""
        self.first_sizes: dict[str, int] = {}  # the size of each file when it was opened
        self._buffers: dict[str, weakref.WeakSet[io.IOBase]] = {}  # the objects of the files that have stayed open
        self._emptied: set[str] = set()
        self._lock = threading.Lock()
        for file in _find_open_outputs():
            self.add(os.path.abspath(os.fsdecode(file.name)), is_emptied=file.mode == "wb")

    def add(self, path: str, is_emptied: bool) -> None:
        """Note a file that is about to be opened."""
        self.first_sizes.setdefault(path, 0 if is_emptied else size_of(path))
        if is_emptied:
            self._emptied.add(path)

    def is_emptied_by_each_worker(self, path: str) -> bool:
        """Return whether the next worker will empty an open file again. It will not if the name has its pid."""
        return path in self._emptied and str(os.getpid()) not in os.path.basename(path)

    def measure(self) -> dict[str, int]:
        """Flush the files that are still open, and return their sizes by their paths."""
        if not self.first_sizes:
            return {}

        with self._lock:
            paths = [*self.first_sizes]
            open_paths = _filter_open_files(paths)
            for path in {*paths} - {*open_paths}:
                del self.first_sizes[path]
                self._buffers.pop(path, None)
                self._emptied.discard(path)

            for path in open_paths:
                if path not in self._buffers:
                    self._buffers[path] = _find_buffers(path)
                for file in self._buffers[path]:
                    with suppress(ValueError):  # This object has been closed.
                        file.flush()
            return {path: size_of(path) for path in open_paths}


def _find_open_outputs() -> list[io.FileIO]:
    """Return the files with the user's data that are open for writing, except the log files of `logging`."""
    objects = gc.get_objects()
    handlers = [handler for handler in objects if issubclass(type(handler), logging.StreamHandler)]
    log_names = [getattr(handler.stream, "name", None) for handler in handlers]

    files = [file for file in objects if type(file) is io.FileIO and not file.closed and file.writable()]
    named_files = [file for file in files if not isinstance(file.name, int) and file.name not in log_names]
    return [file for file in named_files if is_data(os.path.abspath(os.fsdecode(file.name)), os.getcwd())]


def _filter_open_files(paths: Iterable[str]) -> list[str]:
    """Return those files that this process has open."""
    open_inodes = {*map(_identify, system.descriptors())} - {None}
    return [path for path in paths if _identify(path) in open_inodes]


def _find_buffers(path: str) -> weakref.WeakSet[io.IOBase]:
    """Return the file objects that may hold unwritten data for a path."""
    identity = _identify(path)
    buffers = weakref.WeakSet[io.IOBase]()
    for file in gc.get_referrers(*_BUFFERED_TYPES):
        with suppress(OSError, ValueError):  # The object is closed or detached, or has no descriptor.
            if type(file) in _BUFFERED_TYPES and _identify(file.fileno()) == identity:
                buffers.add(file)
    return buffers


def _identify(file: str | int) -> tuple[int, int] | None:
    status = status_of(file)
    return None if status is None else (status.st_dev, status.st_ino)

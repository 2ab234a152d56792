"""Detects edits to a pool's source files. The pool itself keeps running the code that it read at startup."""

import json
import os
from contextlib import suppress
from pathlib import Path

from ...sources.modules import Source, Sources, files_of, is_own, stamp_of
from ..loading.pool_code import PoolCode


def list_changed_inputs(list_file: Path) -> list[str]:
    """Return the files that have changed since the `around_worker` hooks of the pool's processes read them."""
    try:
        *lines, _unfinished = list_file.read_bytes().split(b"\n")
    except FileNotFoundError:
        return []
    stamps = {tuple(json.loads(line)) for line in lines}
    return sorted({stamp[0] for stamp in stamps if stamp_of(stamp[0]) != stamp})


class SourceFiles:
    """The source files of a pool's code.

    `code.beside` holds the modules next to the tasks module, which jobs may import later. When a job imports one of
    them, a marker file is created in the directory that the `imported` argument names.
    """

    def __init__(self, code: PoolCode, imported: Path) -> None:
        self._code = code
        self._marker_directory = imported
        self._stamps: dict[str, object] = {}  # The metadata of each file when it was last compared, by path.
        self._reported: set[str] = set()  # The paths that `take_changed` has already reported.

    @property
    def in_use(self) -> list[Source]:
        """Return the sources that the pool's tasks depend on, or that its jobs have imported."""
        names = []
        with suppress(OSError):  # The directory is removed when the pool exits.
            names = os.listdir(self._marker_directory)
        return [*self._code.modules.values(), *(self._code.beside[name] for name in names if name in self._code.beside)]

    @property
    def sources(self) -> Sources:
        """Return all sources that the pool has read, whether or not it uses them."""
        return self._code.beside | self._code.modules

    def list_added(self) -> list[tuple[str, str]]:
        """Return the name and path of each module that is new in one of the packages of the pool's code."""
        sources = self._code.modules
        # Collect each top-level package, and whether it is the user's own code rather than installed like a library.
        packages = {(name.partition(".")[0], is_own(name, source.path, "")) for name, source in sources.items()}
        return [
            file
            for top, is_user_code in packages
            for file in files_of(top, "" if is_user_code else top)
            if file[0] not in sources  # `file` is (module name, path).
        ]

    def take_changed(self) -> list[str]:
        """Return the names of the source files that were edited since the pool read them.

        Each file is reported only once.
        """
        names = []
        for path, text in self.in_use:
            with suppress(OSError):  # The file may be missing while an editor replaces it.
                # Read a file only if its metadata has changed since the last comparison.
                if path not in self._reported and (stamp := stamp_of(path)) != self._stamps.get(path):
                    self._stamps[path] = stamp
                    if Path(path).read_bytes() != text:
                        self._reported.add(path)
                        names.append(Path(path).name)
        return names

"""Imports modules from sources that were read earlier, whatever their files contain now."""

import linecache
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import cache_from_source, decode_source, spec_from_file_location
from types import CodeType, ModuleType

from .modules import Source, Sources


class FrozenModules:
    """A `sys.meta_path` finder that serves stored sources. It calls `imported` with each module name that it finds.

    With `gives_way`, it only replaces the contents of the original files. A module with the same name earlier on the
    path is then imported as usual, and `importlib.reload` reads the file again.
    """

    def __init__(self, sources: Sources, gives_way: bool, imported: Callable[[str], None] = lambda name: None) -> None:
        self.sources = sources
        self._gives_way = gives_way
        self._imported = imported
        # the packages above the stored modules, such as "a" and "a.b" for "a.b.c"
        self._parents = {name.rsplit(".", cut)[0] for name in sources for cut in range(1, name.count(".") + 1)}

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return a spec that loads a module from its stored source, or None to leave the import to other finders."""
        source = self.sources.get(name)
        if source is None:
            if name not in self._parents or self.usual_spec(name, path) is not None:
                return None
            return ModuleSpec(name, None, is_package=True)  # a namespace package whose directory is missing here

        # `target` is set only by `importlib.reload`, and `path` is None for a top-level module.
        if self._gives_way and (target is not None or (path is None and self._is_elsewhere(name, source))):
            return None

        self._imported(name)
        search_locations = [os.path.dirname(source.path)] if source.is_package else None
        return spec_from_file_location(
            name, source.path, loader=_Loader(name, source), submodule_search_locations=search_locations
        )

    def usual_spec(self, name: str, path: Sequence[str] | None = None) -> ModuleSpec | None:
        """Return the spec that Python would find for a module if no `FrozenModules` finder were installed."""
        finders = (
            finder for finder in sys.meta_path if not isinstance(finder, FrozenModules) and hasattr(finder, "find_spec")
        )
        return next(filter(None, (finder.find_spec(name, path) for finder in finders)), None)

    def _is_elsewhere(self, name: str, source: Source) -> bool:
        spec = self.usual_spec(name)
        if spec is None or spec.origin is None:
            return False
        return not spec.has_location or root_of(name, spec.origin) != root_of(name, source.path)


def root_of(name: str, path: str) -> str:
    """Return the directory that contains the top-level package of the module in this file."""
    root = os.path.dirname(os.path.abspath(path))
    for _ in range(name.count(".") + os.path.basename(path).startswith("__init__.")):
        root = os.path.dirname(root)
    return root


def show_in_tracebacks(source: Source) -> None:
    """Make tracebacks show the stored text of `source`, instead of what its file contains now."""
    with suppress(SyntaxError, ValueError):  # the file has an invalid encoding, which the compiler will report
        lines = [f"{line}\n" for line in decode_source(source.text).split("\n")]
        linecache.cache[source.path] = len(source.text), None, lines, source.path


class _Loader(SourceFileLoader):
    def __init__(self, name: str, source: Source) -> None:
        super().__init__(name, source.path)
        self._source = source

    def get_data(self, path: str) -> bytes:
        return self._source.text if path == self.path else super().get_data(path)

    def get_code(self, fullname: str) -> CodeType | None:
        show_in_tracebacks(self._source)
        if self._may_use_cache():
            with suppress(OSError, SyntaxError):
                code = SourceFileLoader(self.name, self.path).get_code(fullname)
                # Check again, because the file may have been edited while its bytecode was loaded.
                if self._may_use_cache():
                    return code
        return self.source_to_code(self._source.text, self.path)

    def _may_use_cache(self) -> bool:
        """Return whether the file is unchanged, and has not been written since Python cached its bytecode.

        Python itself overlooks an edit that keeps the size of a file and happens within the same second.
        """
        try:
            with open(self.path, "rb") as file:
                if file.read() != self._source.text:
                    return False
            cached = cache_from_source(self.path)
            return not os.path.exists(cached) or os.stat(cached).st_mtime_ns > os.stat(self.path).st_mtime_ns
        except OSError:
            return False

"""Finds the user's modules that the Python code of a subprocess may import, without importing anything."""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, lru_cache
from typing import Final, NamedTuple

from ...sources.modules import files_below, imports_in, is_own, read_source

_RELATIVE_IMPORT: Final = re.compile(rb"\bfrom[ \t]*(\.++)[\w. \t]*\bimport\b")


class _Mentions(NamedTuple):
    """What a source says about modules, besides the top-level names that it imports."""

    words: frozenset[str]
    levels: frozenset[int]  # the numbers of dots with which its relative imports start


class ModuleSearch:
    """Follows the imports of one command. A module of an imported package counts if the source has its name.

    All scripts of the command may import from the directories of `search_path`.
    """

    def __init__(self, search_path: Sequence[str]) -> None:
        self._search_path = search_path
        self.paths: set[str] = set()  # the files of all modules so far
        self._list_modules = cache(_list_modules)

    def follow(self, text: bytes, path: str, directories: Iterable[str]) -> list[str]:
        """Return the new files that a script imports, directly or not. It may import from any of `directories`."""
        roots = dict.fromkeys([*directories, *self._search_path])
        sources = [(text, path)]
        for source_text, source_path in sources:  # The list grows while the modules are read.
            for imported_path in self._list_imported(source_text, source_path, roots):
                if imported_path not in self.paths and (source := read_source("", imported_path)):
                    self.paths.add(imported_path)
                    sources.append((source.text, imported_path))
        return [source_path for _, source_path in sources[1:]]

    def _list_imported(self, text: bytes, path: str, roots: Iterable[str]) -> Iterator[str]:
        mentions = _scan(text)
        locations = [os.path.join(root, name) for name in sorted(imports_in(text)) for root in roots]
        locations += [os.path.normpath(os.path.join(path, *[".."] * level)) for level in mentions.levels]
        for location in locations:
            for parts, module_path in self._list_modules(location):
                if mentions.words.issuperset(parts):
                    yield module_path


@lru_cache(maxsize=1_000)
def _scan(text: bytes) -> _Mentions:
    words = re.findall(r"\w+", text.decode(errors="replace"))
    return _Mentions(frozenset(words), frozenset(map(len, _RELATIVE_IMPORT.findall(text))))


def _list_modules(location: str) -> list[tuple[list[str], str]]:
    """Return the files of the user's module or package at a location, each with the parts of its name inside it."""
    top = os.path.basename(location)
    files = [*files_below(location, f"{top}.")]
    if os.path.isfile(f"{location}.py"):
        files.append((top, f"{location}.py"))
    return [(name.removeprefix(top).split(".")[1:], path) for name, path in files if is_own(name, path, "")]

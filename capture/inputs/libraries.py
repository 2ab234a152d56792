"""Finds the distributions and the compiled code behind the modules that a call uses."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Collection, Iterable
from functools import cache, lru_cache
from pathlib import Path
from types import ModuleType
from typing import Final

from ...common.system import system
from ..code import modules
from ..code.modules import attributes_of
from ..code.variables import SETUP, SETUP_PATH, digest_of_variable
from .footprint import Inputs
from .origins import task_packages
from .record import (
    LIBRARY,
    READ,
    TESTED,
    UNKNOWN,
    VARIABLE,
    canonical,
    distributions,
    state_of,
    status_of,
    text_in,
    version_in,
)

_PACKAGE: Final = __name__.partition(".")[0]
_STARTED_S: Final = time.time()
# These libraries have compiled code, but open the user's files in ways that `observer.py` sees. Keep the list short.
_WATCHED: Final = frozenset({
    "h5py", "matplotlib", "mpi4py", "numba", "numpy", "pandas", "pillow", "polars", "pyarrow", "scikit_learn", "scipy",
})  # fmt: skip
_REQUIREMENT: Final = re.compile(r"^Requires-Dist: *([\w.-]+)(.*)", re.MULTILINE)


@lru_cache(maxsize=1_000)
def libraries_of(names: frozenset[str], loaded: int) -> Inputs:
    """Return the distributions that these modules import, directly or indirectly. `loaded` is `len(sys.modules)`."""
    tops = _foreign(_imported_through(names))
    waiting = [name for top in tops for name in _providers(top)]
    found = _unversioned(tops)
    while waiting:
        if (LIBRARY, name := waiting.pop()) not in found and not name.startswith(_PACKAGE):
            metadata = _installed()[name]
            found[LIBRARY, name] = (None, version_in(metadata)) if _is_older(metadata) else UNKNOWN
            waiting += _imported_by(name, loaded)
    # The program does not see the libraries that the `setup` of a cluster adds, but it can check their files.
    if of_setup := os.environ.get(SETUP_PATH):
        found[VARIABLE, SETUP] = None, digest_of_variable(SETUP, os.environ.get(SETUP))
        for name, metadata in _installed().items():
            if os.path.dirname(metadata) in of_setup.split(os.pathsep) and (LIBRARY, name) in found:
                del found[LIBRARY, name]
                found[TESTED, metadata] = state_of(TESTED, metadata)  # Its name includes the version.
    return found


@lru_cache(maxsize=1_000)
def unwatched_in(names: frozenset[str], loaded: int) -> tuple[str, ...]:
    """Return the libraries behind these modules that can read files without Python's help."""
    tops = _imported_through(names)
    found = {top.lstrip("_") for top in tops} & {"sqlite3", "dbm", "shelve", "ctypes"}
    seen = {*_WATCHED}
    waiting = [name for top in _foreign(tops) for name in _providers(top)]
    while waiting:
        if (name := waiting.pop()) not in seen and not name.startswith(_PACKAGE):
            seen.add(name)
            found.add(name) if _is_compiled(name) else waiting.extend(_imported_by(name, loaded))
    return (*sorted(found), *["scipy.io"] * ("scipy" in tops and "scipy.io" in sys.modules))


@cache
def _is_compiled(name: str) -> bool:
    listed = text_in(_installed()[name], "RECORD")
    # The packages of a Linux distribution have no such list.
    folders = [] if listed else [Path(_installed()[name]).parent / top for top in _tops_of(name)]
    return bool(re.search(r"\.(so[.\d]*|dylib),", listed)) or any(any(it.rglob("*.so")) for it in folders)


def _imported_through(names: Iterable[str]) -> set[str]:
    """Return the packages of these modules, with the user's own packages replaced by what they import."""
    tops = {name.partition(".")[0] for name in names}
    for also in ["", *task_packages.intersection(_foreign(tops))]:
        own = modules.reachable({}, _foreign(tops), also=also)
        tops |= {name.partition(".")[0] for source in own.values() for name in modules.imports_in(source.text)}
        tops -= {name.partition(".")[0] for name in own} - {also}
    return tops


def compiled_files(directories: Collection[str], has_sources: bool) -> dict[str, bool]:
    """Return the user's code that no fingerprint covers, and the loaded shared libraries in these directories.

    That code is in extension modules, and in modules that were not sent, such as one that a pickle has named. The
    value for each path says whether the file has been replaced since this process loaded it. `has_sources` means that
    the program has sent its modules.
    """
    paths = ((name, attributes_of(module).get("__file__")) for name, module in sys.modules.copy().items())
    found = {
        path: False
        for name, path in paths
        if isinstance(path, str) and name not in modules.frozen
        if modules.is_own_extension(name, path) or (has_sources and modules.is_own(name, path, ""))
    }
    inside = tuple(os.path.join(each, "") for each in directories if each != "/")
    for mapped in system.open_paths(os.getpid()):
        path = mapped.removesuffix(" (deleted)")
        if path.startswith(inside) and re.search(r"\.(so(\.\d+)*|dylib)$", path):
            found[path] = found.get(path, False) or path != mapped
    return found


def _unversioned(tops: set[str]) -> Inputs:
    """Return the loaded files of those libraries that have no metadata, and therefore no version."""
    tops = {top for top in tops if not _providers(top)}
    found = Inputs()
    if tops:
        for name, module in sys.modules.copy().items():
            path = attributes_of(module).get("__file__") if name.partition(".")[0] in tops else None
            if isinstance(path, str) and "-packages/" in path and os.path.isfile(path):
                found[READ, path] = state_of(READ, path) if _is_older(path) else UNKNOWN
    return found


def _is_older(path: str) -> bool:
    """Return whether a file is older than this process. Otherwise it is unknown which version was imported."""
    status = status_of(path)
    return status is not None and not _STARTED_S <= status.st_mtime <= time.time()


def _foreign(names: Iterable[str]) -> set[str]:
    return {name.partition(".")[0] for name in names} - sys.stdlib_module_names - {_PACKAGE, "__main__", "None", ""}


@cache
def _installed() -> dict[str, str]:
    return distributions()


@cache
def _providers(top: str) -> list[str]:
    """Return the distributions that contain a top-level module."""
    if canonical(top) in _installed() and top in _tops_of(canonical(top)):
        return [canonical(top)]
    return [name for name in _installed() if top in _tops_of(name)]


@cache
def _tops_of(name: str) -> frozenset[str]:
    metadata = _installed()[name]
    listed = text_in(metadata, "top_level.txt").split()
    found = listed or re.findall(r"^(\w+)(?:/|(?:\.[\w-]+)?\.(?:py|so),)", text_in(metadata, "RECORD"), re.MULTILINE)
    return frozenset(found or [name]) - {"__pycache__"}


@lru_cache(maxsize=1_000)
def _imported_by(name: str, loaded: int) -> list[str]:
    """Return the distributions that a distribution requires, its loaded extras, and those that its modules hold."""
    found = []
    tops = _tops_of(name)
    for required, condition in _REQUIREMENT.findall(text_in(_installed()[name], "METADATA")):
        other = canonical(required)
        if other in _installed() and ("extra" not in condition or any(map(sys.modules.get, _tops_of(other)))):
            found.append(other)
    own = [attributes_of(module) for each, module in sys.modules.copy().items() if each.partition(".")[0] in tops]
    held = {value for namespace in own for value in [*namespace.values()] if type(value) is ModuleType}
    return [*found, *(other for top in _foreign(it.__name__ for it in held) - tops for other in _providers(top))]

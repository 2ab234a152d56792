"""Finds the distributions and the compiled code behind the modules that a call uses.

A *package* is a top-level module, such as `sklearn`, and a *distribution* is what pip has installed, such as
`scikit_learn`. A library is *unwatched* if it can open files in compiled code, where no hook sees it.
"""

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
from ...sources import modules
from ...sources.distributions import canonicalize_name, find_distributions, read_metadata_file, read_version
from ...sources.modules import attributes_of
from ..code.variables import SETUP, SETUP_PATH, digest_of_variable
from .footprint import Inputs
from .origins import task_packages
from .record import (
    LIBRARY,
    READ,
    TESTED,
    UNKNOWN,
    VARIABLE,
    state_of,
    status_of,
)
from .unchecked import WATCHED

_PACKAGE: Final = __name__.partition(".")[0]
_STARTED_S: Final = time.time()
# These libraries connect to servers in compiled code, where no audit event shows it.
SERVER_CLIENTS: Final = frozenset({
    "confluent_kafka", "grpcio", "mariadb", "mysqlclient", "oracledb", "psycopg", "psycopg2", "psycopg2_binary",
    "pycurl", "pymssql", "pyodbc", "pyzmq", "uvloop",
})  # fmt: skip
_MATRIX_MARKET: Final = "scipy.io._fast_matrix_market._fmm_core"  # SciPy imports it on first use, to open files in C++.
_REQUIREMENT: Final = re.compile(r"^Requires-Dist: *([\w.-]+)(.*)", re.MULTILINE)


@lru_cache(maxsize=1_000)
def libraries_of(names: frozenset[str], module_count: int) -> Inputs:
    """Return an input with the version of each distribution that these modules import, even indirectly.

    `module_count` is `len(sys.modules)`, which makes the cache expire after an import. An input maps a kind and a name
    to a state, which is a pair of a file stamp (None here) and a digest.
    """
    # Start with the distributions that provide the modules. A package without metadata is recorded by its files.
    packages = _third_party_packages(_resolve_packages(names))
    pending = [name for package in packages for name in _find_providers(package)]
    inputs = _find_unversioned_files(packages)

    # Follow the dependencies of each distribution, except Penstock's own.
    while pending:
        name = pending.pop()
        if (LIBRARY, name) in inputs or name.startswith(_PACKAGE):
            continue
        metadata = _get_distributions()[name]
        if _is_older_than_process(metadata):
            inputs[LIBRARY, name] = None, read_version(metadata)
        else:
            inputs[LIBRARY, name] = UNKNOWN
        pending += _find_dependencies(name, module_count)

    if setup_path := os.environ.get(SETUP_PATH):
        _replace_libraries_of_setup(inputs, setup_path.split(os.pathsep))
    return inputs


def _replace_libraries_of_setup(inputs: Inputs, directories: list[str]) -> None:
    """For each library in these directories, record that its metadata directory exists, instead of its version.

    `setup`, the shell commands that prepare a cluster's nodes, has added the directories. The submitting program does
    not see their libraries, so it cannot compare versions.
    """
    inputs[VARIABLE, SETUP] = None, digest_of_variable(SETUP, os.environ.get(SETUP))
    for name, metadata in _get_distributions().items():
        if os.path.dirname(metadata) in directories and (LIBRARY, name) in inputs:
            del inputs[LIBRARY, name]
            inputs[TESTED, metadata] = state_of(TESTED, metadata)  # Its name includes the version.


@lru_cache(maxsize=1_000)
def find_unwatched_libraries(names: frozenset[str], module_count: int) -> tuple[str, ...]:
    """Return the libraries behind these modules that can use files or servers where no hook sees it.

    `module_count` is `len(sys.modules)`, which makes the cache expire after an import.
    """
    packages = _resolve_packages(names)
    unwatched = {package.lstrip("_") for package in packages} & {"sqlite3", "dbm", "shelve", "ctypes"}

    # Follow the dependencies of pure Python distributions, and collect the compiled ones that are not in WATCHED.
    seen = {*WATCHED}
    pending = [name for package in _third_party_packages(packages) for name in _find_providers(package)]
    while pending:
        name = pending.pop()
        if name in seen or name.startswith(_PACKAGE):
            continue
        seen.add(name)
        if name in SERVER_CLIENTS or _is_compiled(name):
            unwatched.add(name)
        else:
            pending += _find_dependencies(name, module_count)

    libraries = sorted(unwatched)
    if "scipy" in packages and _MATRIX_MARKET in sys.modules:
        libraries.append("scipy.io")
    return tuple(libraries)


@cache
def _is_compiled(name: str) -> bool:
    """Return whether a distribution has a shared library among its files."""
    metadata = _get_distributions()[name]
    if file_list := read_metadata_file(metadata, "RECORD"):
        return bool(re.search(r"\.(so[.\d]*|dylib),", file_list))

    # The packages of a Linux distribution have no such list.
    directories = [Path(metadata).parent / package for package in _packages_of(name)]
    return any(any(directory.rglob("*.so")) for directory in directories)


def _resolve_packages(names: Iterable[str]) -> set[str]:
    """Return the top-level packages of these modules, with the user's own packages replaced by what they import."""
    packages = {name.partition(".")[0] for name in names}
    # The first pass ("") is for code that is not installed. Each later pass treats the installed package of one task as
    # the user's code, but keeps that package in the result.
    for task_package in ["", *task_packages.intersection(_third_party_packages(packages))]:
        user_sources = modules.collect_reachable({}, _third_party_packages(packages), also=task_package)
        # Add the packages that the user's modules import, and then remove the user's own packages.
        packages |= {
            name.partition(".")[0] for source in user_sources.values() for name in modules.imports_in(source.text)
        }
        packages -= {name.partition(".")[0] for name in user_sources} - {task_package}
    return packages


def find_compiled_files(directories: Collection[str], has_sources: bool) -> dict[str, bool]:
    """Return the user's code that no fingerprint covers, and the loaded shared libraries in these directories.

    That code is in extension modules, and in modules that were not sent, such as one that a pickle has named. The
    value for each path says whether the file has been replaced since this process loaded it. `has_sources` means that
    the program has sent its modules.
    """
    # Find the user's loaded extension modules, and the source modules that are not in the program's snapshot.
    is_replaced_by_path: dict[str, bool] = {}
    for name, module in sys.modules.copy().items():
        path = attributes_of(module).get("__file__")
        if not isinstance(path, str) or name in modules.frozen:
            continue
        if modules.is_own_extension(name, path) or (has_sources and modules.is_own(name, path, "")):
            is_replaced_by_path[path] = False

    # Add the shared libraries that this process has open. Linux appends " (deleted)" to a replaced file's path.
    prefixes = tuple(os.path.join(directory, "") for directory in directories if directory != "/")
    for open_path in system.open_paths(os.getpid()):
        path = open_path.removesuffix(" (deleted)")
        if path.startswith(prefixes) and re.search(r"\.(so(\.\d+)*|dylib)$", path):
            is_replaced_by_path[path] = is_replaced_by_path.get(path, False) or path != open_path
    return is_replaced_by_path


def _find_unversioned_files(packages: set[str]) -> Inputs:
    """Return an input for each loaded file of those packages that have no metadata, and therefore no version."""
    unversioned = {package for package in packages if not _find_providers(package)}
    inputs = Inputs()
    if not unversioned:
        return inputs

    for name, module in sys.modules.copy().items():
        if name.partition(".")[0] not in unversioned:
            continue
        path = attributes_of(module).get("__file__")
        if isinstance(path, str) and "-packages/" in path and os.path.isfile(path):  # site- or dist-packages
            inputs[READ, path] = state_of(READ, path) if _is_older_than_process(path) else UNKNOWN
    return inputs


def _is_older_than_process(path: str) -> bool:
    """Return whether a file is older than this process. Otherwise it is unknown which version was imported."""
    status = status_of(path)
    return status is not None and not _STARTED_S <= status.st_mtime <= time.time()


def _third_party_packages(names: Iterable[str]) -> set[str]:
    return {name.partition(".")[0] for name in names} - sys.stdlib_module_names - {_PACKAGE, "__main__", "None", ""}


@cache
def _get_distributions() -> dict[str, str]:
    return find_distributions()


@cache
def _find_providers(package: str) -> list[str]:
    """Return the distributions that contain a top-level module."""
    namesake = canonicalize_name(package)
    if namesake in _get_distributions() and package in _packages_of(namesake):
        return [namesake]
    return [name for name in _get_distributions() if package in _packages_of(name)]


@cache
def _packages_of(name: str) -> frozenset[str]:
    """Return the top-level modules of a distribution: those that it declares, or else those in its list of files."""
    metadata = _get_distributions()[name]
    packages = read_metadata_file(metadata, "top_level.txt").split()
    if not packages:
        file_list = read_metadata_file(metadata, "RECORD")
        packages = re.findall(r"^(\w+)(?:/|(?:\.[\w-]+)?\.(?:py|so),)", file_list, re.MULTILINE)
    return frozenset(packages or [name]) - {"__pycache__"}


@lru_cache(maxsize=1_000)
def _find_dependencies(name: str, module_count: int) -> list[str]:
    """Return the distributions that a distribution requires, its loaded extras, and those that its modules import.

    `module_count` is `len(sys.modules)`, which makes the cache expire after an import.
    """
    return [*_find_requirements(name), *_find_imported_distributions(name)]


def _find_requirements(name: str) -> list[str]:
    """Return the installed requirements in a distribution's metadata. An extra counts only if it is imported."""
    requirements = []
    for required, condition in _REQUIREMENT.findall(read_metadata_file(_get_distributions()[name], "METADATA")):
        requirement = canonicalize_name(required)
        if requirement not in _get_distributions():
            continue
        is_extra = "extra" in condition
        if not is_extra or any(map(sys.modules.get, _packages_of(requirement))):
            requirements.append(requirement)
    return requirements


def _find_imported_distributions(name: str) -> list[str]:
    """Return the distributions of the modules that are globals in this distribution's loaded modules."""
    packages = _packages_of(name)
    namespaces = [
        attributes_of(module)
        for module_name, module in sys.modules.copy().items()
        if module_name.partition(".")[0] in packages
    ]
    imported_modules = {
        value for namespace in namespaces for value in [*namespace.values()] if type(value) is ModuleType
    }
    other_packages = _third_party_packages(module.__name__ for module in imported_modules) - packages
    return [distribution for package in other_packages for distribution in _find_providers(package)]

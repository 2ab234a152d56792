"""Decides whether code or a file belongs to the user, a library, the system or Penstock."""

import os
import sys
from enum import Enum, auto
from functools import lru_cache
from types import FrameType
from typing import Any, Final

from ...sources.modules import is_own

_PACKAGE: Final = __name__.partition(".")[0]
# The modules of Penstock that have this global call the user's function, which may itself belong to a library.
_CALLER_MARKER: Final = "CALLS_USER_CODE"
# What these modules and functions do with files is no input: logs, source lines, temporary files and cleaning up.
_IGNORED_MODULES: Final = frozenset(
    {"logging", "traceback", "warnings", "inspect", "tempfile", "ctypes.util", "importlib.metadata"}
)
_IGNORED_FUNCTIONS: Final = frozenset({"rmtree", "realpath"})
_SYSTEM_DIRECTORIES: Final = (
    "proc",
    "sys",
    "dev",
    "etc",
    "usr",
    "bin",
    "sbin",
    "lib",
    "lib64",
    "run",
    "System",
    "Library",
)
_LIBRARY_PREFIXES: Final = (
    *(f"/{name}/" for name in _SYSTEM_DIRECTORIES),
    *(os.path.expanduser(f"~/{name}/") for name in (".cache", ".config/matplotlib", ".matplotlib", "Library/Caches")),
    *(os.path.join(prefix, "") for prefix in (sys.prefix, sys.base_prefix, os.environ.get("XDG_CACHE_HOME")) if prefix),
)
_LIBRARY_PARTS: Final = ("/site-packages/", "/dist-packages/", "/__pycache__")

task_packages: Final[set[str]] = set()  # The package of a task is the user's code even if it is installed.


class Origin(Enum):
    """On whose behalf something happens."""

    NOBODY = auto()  # It does not concern a result.
    CALL = auto()
    KEPT = auto()  # A cached function or a late import, whose outcome later calls get without running it.
    IMPORT = auto()  # The import of a module that the submitting program has loaded too.


def is_user_namespace(namespace: dict[str, Any]) -> bool:
    """Return whether these globals belong to the user's code."""
    name = str(namespace.get("__name__"))
    path = namespace.get("__file__")
    if name == "__main__":
        return f"{_PACKAGE}." not in str(namespace.get("__package__"))
    package = name.partition(".")[0]
    task_package = package if package in task_packages else ""
    return isinstance(path, str) and is_own(name, path, task_package)


def origin_of(frame: FrameType | None) -> Origin:
    """Return on whose behalf the code in this frame runs, judging by its callers.

    The search goes outward, up to the module of Penstock that has called the user's function. The result is NOBODY if
    the import system, Penstock or an ignored module is found before any of the user's code.
    """
    has_user = False  # One of the frames so far is the user's code.
    is_importing = False  # The outermost of the user's frames was run by an import, and not by other code of the user.
    is_cached = False  # One of the frames runs only once for many calls, as an import or a cached function does.
    while frame is not None:
        namespace = frame.f_globals
        function = frame.f_code.co_name
        module = str(namespace.get("__name__"))

        if frame.f_code.co_filename.startswith("<frozen importlib"):
            if not has_user:
                return Origin.NOBODY
            is_cached = is_importing = True
        elif module.startswith(f"{_PACKAGE}."):
            if _CALLER_MARKER in namespace:
                break
            if not has_user:
                return Origin.NOBODY
        elif is_user_namespace(namespace):
            has_user = True
            is_importing = False
        elif not has_user and (module in _IGNORED_MODULES or function in _IGNORED_FUNCTIONS):
            return Origin.NOBODY

        has_lru_cache = type(namespace.get(function)).__name__ == "_lru_cache_wrapper"
        if has_lru_cache or module == "linecache":
            is_cached = True
        frame = frame.f_back

    if is_importing:
        return Origin.IMPORT
    if is_cached:
        return Origin.KEPT
    return Origin.CALL


@lru_cache(maxsize=10_000)
def is_data(path: str, directory: str) -> bool:
    """Return whether an absolute path may hold the user's data. `directory` is the call's working directory."""
    if any(part in path for part in _LIBRARY_PARTS):
        return False
    is_in_project = directory.count("/") > 1 and path.startswith(directory + "/")
    return is_in_project or path.startswith(("/dev/shm/", "/run/media/")) or not path.startswith(_LIBRARY_PREFIXES)

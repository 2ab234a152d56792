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
# What these modules and functions do is no input: logs and traces, source lines, temporary files, questions about the
# system, and cleaning up. A package stands for its modules too.
_IGNORED_MODULES: Final = frozenset({
    "logging", "opentelemetry", "sentry_sdk", "traceback", "warnings", "inspect", "tempfile", "platform", "ctypes.util",
    "importlib.metadata", "multiprocessing.resource_tracker",
})  # fmt: skip
# The user's code uses a client of its own if it has called one of these parts of Penstock.
_CLIENT_PARTS: Final = ("client", "executor", "adapters", "compute.tasks.task")
_IGNORED_FUNCTIONS: Final = frozenset({"rmtree", "realpath", "cpu_count"})  # joblib counts cores with a subprocess.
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
    *(os.path.join(prefix, "") for prefix in (sys.prefix, sys.base_prefix)),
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
    is_in_task = False  # The frames so far are an asyncio task, for which the code that runs the loop does not act.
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
            if not has_user and not is_in_task:
                return Origin.NOBODY
        elif module == "asyncio.events":
            is_in_task = True
        elif is_user_namespace(namespace):
            has_user = True
            is_importing = False
        elif not has_user and (_is_ignored(module) or function in _IGNORED_FUNCTIONS):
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


def _is_ignored(module: str) -> bool:
    return module in _IGNORED_MODULES or module.partition(".")[0] in _IGNORED_MODULES


def find_client_user(frame: FrameType | None) -> FrameType | None:
    """Return the frame of the user's code for which a client makes a request, or None if the worker makes it.

    The requests of `current_job()`, such as those that save a step, are the worker's.
    """
    entry = ""  # the outermost module of Penstock so far
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if module.startswith(f"{_PACKAGE}."):
            entry = module.removeprefix(f"{_PACKAGE}.")
        elif is_user_namespace(frame.f_globals):
            return frame if entry.startswith(_CLIENT_PARTS) else None
        frame = frame.f_back
    return None


@lru_cache(maxsize=10_000)
def is_data(path: str, directory: str) -> bool:
    """Return whether an absolute path may hold the user's data. `directory` is the call's working directory."""
    if any(part in path for part in _LIBRARY_PARTS):
        return False
    is_in_project = directory.count("/") > 1 and path.startswith(directory + "/")
    return is_in_project or path.startswith(("/dev/shm/", "/run/media/")) or not path.startswith(_LIBRARY_PREFIXES)

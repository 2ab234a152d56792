"""The arguments of jobs that call plain functions rather than tasks.

A pool that was started with `--allow` has two built-in tasks for these jobs. `FUNCTION` takes an importable
"module:name" and plain values as arguments. `PICKLED` takes the function and its arguments as one pickle, for functions
that exist only in this process. Unpickling can run arbitrary code, so only a pool that allows everything does it.
Results are plain values, which are safe to read, unless the program asks for `pickled_results`.

With `final`, an exception in the function makes the job dead at once, as callers of a function expect. The job is still
retried if its process or pool is lost.
"""

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import msgpack

from ...common.errors import InvalidArgument
from ...protocol.headers import CALL
from ...protocol.pythons import PYTHON, SCRIPT_NAMES, format_python

FUNCTIONS_QUEUE = "functions"  # the default queue for function calls and for pools that run them
HOOKS_ARGUMENT = "penstock.hooks"  # The keyword argument in which a private executor sends the hooks of a task.
TASK_ARGUMENT = "penstock.task"  # Likewise for a task that must validate a call whose arguments have futures.
EVERYTHING = "*"  # the value of `--allow` that allows all modules and pickled functions
VERSIONED_CALL = f"{CALL}.{PYTHON}"
APPENDIX_END = b"penstock"  # the last bytes of a pickle that has extra data appended; a bare pickle ends with a dot

_UNIMPORTABLE_HINT = (
    "move it into a module that the pool can import, or send it as a pickle: pickled=True, and a pool with "
    f"--allow '{EVERYTHING}'"
)


def name_of(function: Callable[..., Any]) -> str:
    """Return the "module:name" by which a pool can import this function. Raises InvalidArgument if it has none."""
    if not callable(function):
        raise InvalidArgument(f"{function!r} is no function", "give a function, followed by its arguments")
    module = getattr(function, "__module__", None)
    path = getattr(function, "__qualname__", None)
    if not isinstance(module, str) or not isinstance(path, str):
        raise InvalidArgument(f"{function!r} has no name by which a pool could find it", _UNIMPORTABLE_HINT)
    if module in SCRIPT_NAMES:
        raise InvalidArgument(
            f"{path} is defined in the program itself, where no pool can import it", _UNIMPORTABLE_HINT
        )

    # Look the name up as a pool would, and check that it leads to the same function.
    imported: Any = sys.modules.get(module)
    for part in path.split("."):
        imported = getattr(imported, part, None)
    if imported is None or imported != function:  # not `is`: each lookup creates a new bound method
        raise InvalidArgument(f"{module}.{path} is not what a pool would find under this name", _UNIMPORTABLE_HINT)
    return f"{module}:{path}"


def read_appendix(call: bytes) -> dict[str, Any]:
    """Return what has been appended to a pickle. Raises InvalidArgument if that is malformed.

    `python` is the version that the pickle needs. In a job that was stored up to 0.10.0, `call` may be the same call as
    a body of the task CALL. Both may be missing or None.
    """
    if not call.endswith(APPENDIX_END):
        return {}

    end = len(call) - len(APPENDIX_END) - 4
    with suppress(ValueError):  # msgpack raises this for invalid bytes.
        appendix = msgpack.unpackb(call[end - int.from_bytes(call[end : end + 4], "big") : end])
        if isinstance(appendix, dict) and isinstance(appendix.get("python"), str | None):
            return appendix
    raise InvalidArgument("the pickle of this call has a malformed appendix", "submit the call again")


def make_python_mismatch_error(call_version: str | None, pool_versions: Sequence[str]) -> InvalidArgument:
    """Return the error for a call whose bytecode no pool can run, because the Python versions differ.

    `call_version` is the version that pickled the call, or None for this process's version. `pool_versions` lists
    the pools' versions.
    """
    call_python = format_python(call_version or PYTHON)
    pool_pythons = " and ".join(map(format_python, pool_versions))
    return InvalidArgument(
        f"the call was pickled by {call_python}, and its pool runs {pool_pythons}",
        f"start a pool with {call_python}, or move the function into a module, whose source runs on any version",
    )

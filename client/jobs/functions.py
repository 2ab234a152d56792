"""The arguments of jobs that call plain functions rather than tasks.

A pool that was started with `--allow` has two built-in tasks for these jobs. `FUNCTION` takes an importable
"module:name" and plain values as arguments. `PICKLED` takes the function and its arguments as one pickle, for functions
that exist only in this process. Unpickling can run arbitrary code, so only a pool that allows everything does it.
Results are plain values, which are safe to read, unless the program asks for `pickled_results`.

With `final`, an exception in the function makes the job dead at once, as callers of a function expect. The job is still
retried if its process or pool is lost.
"""

import io
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgpack

from ...common.errors import InvalidArgument
from ...protocol.headers import CALL, FUNCTION, PICKLED
from ...protocol.pythons import PYTHON, format_python

FUNCTIONS_QUEUE = "functions"  # the default queue for function calls and for pools that run them
EVERYTHING = "*"  # the value of `--allow` that allows all modules and pickled functions
VERSIONED_CALL = f"{CALL}.{PYTHON}"
_APPENDIX_END = b"penstock"  # the last bytes of a pickle that has extra data appended; a bare pickle ends with a dot

_UNIMPORTABLE_HINT = (
    "move it into a module that the pool can import, or send it as a pickle: pickled=True, and a pool with "
    f"--allow '{EVERYTHING}'"
)


def function_job(
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    pickled: bool,
    final: bool = True,
    pickled_results: bool = False,
) -> tuple[str, dict[str, Any]]:
    """Return the task and the arguments of a job that calls this function. Raises InvalidArgument.

    With `pickled` or `pickled_results`, the whole call is pickled for the task PICKLED. Otherwise the task FUNCTION
    gets the function's name and plain arguments. With `final`, an exception makes the job dead at once.

    If the pickle contains bytecode, the Python version is appended to it.
    """
    if pickled or pickled_results:
        data = _pickle((function, tuple(args), dict(kwargs)))
        if b"_make_function" in data:  # cloudpickle emits this name for any bytecode
            # The appendix is followed by its length and an end marker, so that `read_appendix` can find it.
            appendix = msgpack.packb({"python": PYTHON})
            data += appendix + len(appendix).to_bytes(4, "big") + _APPENDIX_END
        return PICKLED, {"call": data, "final": final} | ({"pickled_results": True} if pickled_results else {})

    if isinstance(function, partial):  # Python flattens nested partials, so one level is enough
        args = (*function.args, *args)
        kwargs = {**function.keywords, **kwargs}
        function = function.func
    return FUNCTION, {"function": name_of(function), "args": list(args), "kwargs": dict(kwargs), "final": final}


def name_of(function: Callable[..., Any]) -> str:
    """Return the "module:name" by which a pool can import this function. Raises InvalidArgument if it has none."""
    if not callable(function):
        raise InvalidArgument(f"{function!r} is no function", "give a function, followed by its arguments")
    module = getattr(function, "__module__", None)
    path = getattr(function, "__qualname__", None)
    if not isinstance(module, str) or not isinstance(path, str):
        raise InvalidArgument(f"{function!r} has no name by which a pool could find it", _UNIMPORTABLE_HINT)
    if module == "__main__":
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
    if not call.endswith(_APPENDIX_END):
        return {}

    end = len(call) - len(_APPENDIX_END) - 4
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


def make_pickling_error(error: Exception) -> InvalidArgument:
    text = f"{type(error).__name__}: {error}"
    hint = ""
    if "through inheritance" in text:  # A lock, value or queue of multiprocessing says this.
        text = text.partition("; move ")[0]  # A lock in a module would not be shared.
        hint = 'write manager = multiprocessing.Manager(), and pass manager.Lock(), .Value("i", 0) or .Queue()'
    return InvalidArgument(f"the call cannot be pickled: {text}", hint)


def _pickle(call: tuple[Any, ...]) -> bytes:
    from ...capture.objects.reducers import Pickler  # It imports cloudpickle, which is slow.

    try:
        Pickler(file := io.BytesIO()).dump(call)
    except Exception as error:  # pickling runs user code, which can raise anything
        raise make_pickling_error(error) from error
    return file.getvalue()

"""Calls of plain functions as jobs: what such a job holds, and for which task it is.

A pool that was started with `--allow` has two tasks for them. `FUNCTION` gets the name of a function that the pool can
import, "module:name", and its arguments as plain values. `PICKLED` gets function and arguments as one pickle, for
functions that exist only in this process. Unpickling can run any code, so only the pool does it, and only one that
allows everything. Results are plain values in both cases: reading them never runs code. Only a program that asks for
it, with `pickled_results`, gets results and exceptions as pickles.

With `final`, an exception of the function ends the job, as programs expect that call a function. A job whose process or
pool was lost is tried again all the same.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Protocol, runtime_checkable

from ...peers.errors import InvalidArgument
from ...peers.headers import FUNCTION, PICKLED
from ...peers.installation import install_hint

FUNCTIONS_QUEUE = "functions"  # where such jobs go, and what such a pool works on, if no other queue is named
EVERYTHING = "*"  # allows every module, and pickled functions

_HOW_ELSE = (
    "move it into a module that the pool can import, or send it as a pickle: pickled=True, and a pool with "
    f"--allow '{EVERYTHING}'"
)


@runtime_checkable
class TaskLike(Protocol):
    """A task of `penstock.task`, which knows its queue. The client must not import that class."""

    queue: str

    def by_name(self, values: Sequence[Any], arguments: Mapping[str, Any]) -> dict[str, Any]: ...
    def options(self, **options: Any) -> Any: ...


def function_job(
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    pickled: bool,
    final: bool = True,
    pickled_results: bool = False,
) -> tuple[str, dict[str, Any]]:
    """The task and the arguments of a job that calls this function: for FUNCTION {"function": "module:name", "args":
    [...], "kwargs": {...}, "final": bool}, for PICKLED {"call": pickle of (function, args, kwargs), "final": bool,
    "pickled_results": True}. Raises InvalidArgument."""
    if pickled or pickled_results:
        call = {"call": _pickle((function, tuple(args), dict(kwargs))), "final": final}
        return PICKLED, call | ({"pickled_results": True} if pickled_results else {})
    if isinstance(function, partial):  # one of a partial function is a single one, too
        args, kwargs = (*function.args, *args), {**function.keywords, **kwargs}
        function = function.func
    return FUNCTION, {"function": name_of(function), "args": list(args), "kwargs": dict(kwargs), "final": final}


def name_of(function: Callable[..., Any]) -> str:
    """The name by which a pool finds this function, "module:name". Raises InvalidArgument if there is none."""
    if not callable(function):
        raise InvalidArgument(f"{function!r} is no function", "give a function, and its arguments behind it")
    module, path = getattr(function, "__module__", None), getattr(function, "__qualname__", None)
    if not isinstance(module, str) or not isinstance(path, str):
        raise InvalidArgument(f"{function!r} has no name by which a pool could find it", _HOW_ELSE)
    if module == "__main__":
        raise InvalidArgument(f"{path} is defined in the program itself, where no pool can import it", _HOW_ELSE)
    found: Any = sys.modules.get(module)
    for part in path.split("."):
        found = getattr(found, part, None)
    if found is None or found != function:  # methods are made anew each time, and are equal then
        raise InvalidArgument(f"{module}.{path} is not what a pool would find under this name", _HOW_ELSE)
    return f"{module}:{path}"


def _pickle(call: tuple[Any, ...]) -> bytes:
    try:
        import cloudpickle
    except ImportError as fault:
        raise InvalidArgument(
            "pickled=True needs cloudpickle", f"here and for the pool: {install_hint('pickle')}"
        ) from fault
    try:
        data: bytes = cloudpickle.dumps(call)
    except Exception as fault:  # whatever the objects raise when they are asked for their state
        raise InvalidArgument(f"the call cannot be pickled: {type(fault).__name__}: {fault}") from fault
    return data

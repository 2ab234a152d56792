"""The tasks that this process has defined, and the names that their jobs carry.

A job normally carries the name of its task, so that stubs and moved modules match. If this process knows different
tasks with one name and queue (namesakes), each job carries its task's full name instead, such as `drafts.delete`. Only
a pool whose task has that full name asks for these jobs (`pool/stand_ins.py`).
"""

from __future__ import annotations

import builtins
import dis
import inspect
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache, partial
from itertools import pairwise
from types import CodeType
from typing import Any, NamedTuple, TypeAlias
from weakref import ref

from ...client.code import comparing
from ...client.jobs import other_code
from ...client.jobs.spec import decoders

AnyTask: TypeAlias = Any  # A `Task`, whose module imports this module.

_known: dict[str, dict[str, AnyTask]] = {}  # The latest task, by queue and name.
_unnamed: dict[tuple[str, str], list[ref[AnyTask]]] = {}  # All tasks without `name=`, by queue and name.
_real_path = lru_cache(maxsize=1_000)(os.path.realpath)


class Home(NamedTuple):
    """The module whose top-level code has created a task. `run` identifies that import, and changes with a reload."""

    namespace: dict[str, Any]
    run: object

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave the module's variables out when a task is pickled or copied."""
        return Home, ({"__name__": "__main__"}, None)


def current_home() -> Home:
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    namespace = {} if frame is None else frame.f_globals
    return Home(namespace, namespace.get("__spec__"))


def register(task: AnyTask) -> None:
    """Record a new task, and the source files that the process has imported so far."""
    _known.setdefault(task.queue, {})[task.name] = task
    if not task.named:
        key = task.queue, task.name
        _unnamed[key] = [*(each for each in _unnamed.get(key, ()) if each()), ref(task)]
    comparing.remember_sources(_globals_of(task))
    decoders[task.queue] = partial(decoders_of, task.queue)
    other_code.watch(task.queue, partial(_compare, task.queue))


@contextmanager
def remembering_tasks() -> Iterator[None]:
    """Forget the tasks that the block defines, and restore the tasks that they have replaced."""
    before = {queue: dict(tasks) for queue, tasks in _known.items()}, dict(_unnamed)
    try:
        yield
    finally:
        _known.clear()
        _unnamed.clear()
        _known.update(before[0])
        _unnamed.update(before[1])


def known_tasks(queue: str) -> Mapping[str, AnyTask]:
    """Return the tasks that this process has defined for a queue, by name."""
    return _known.get(queue, {})


def find_task(queue: str, name: str) -> AnyTask | None:
    """Return the task that a job names with its name or its full name, or None if this process lacks it."""
    tasks = known_tasks(queue)
    every = (task for short in [*tasks] for task in _alive(queue, short) if full_name(task) == name)
    return tasks.get(name) or next(every, None)


def decoders_of(queue: str) -> dict[str, Any]:
    """Return the decoders of a queue's tasks by each unambiguous name that their jobs may carry, or "" for no name."""
    tasks = dict(known_tasks(queue))
    found = {name: task._unpack for name, task in tasks.items() if job_name(task) == name}
    if len(tasks) == len(found) == 1:
        (found[""],) = found.values()
    return {it: task._unpack for name in tasks for task in _alive(queue, name)[::-1] if (it := full_name(task))} | found


def full_name(task: AnyTask) -> str | None:
    """Return the module and variable of a task, or None if it has `name=` or is local to a running function."""
    variable = None if task.named else _variable_of(task)
    return variable and f"{comparing.import_name(task._home.namespace)}.{variable}"


def job_name(task: AnyTask) -> str:
    """Return the task name for the jobs of a task, or "" if no name tells it from a namesake."""
    if task.named or len(_unnamed.get((task.queue, task.name), ())) < 2 or _is_stub(task):
        return str(task.name)
    own = _variable_of(task)
    home = task._home
    name = str(task.name)
    for other in _alive(task.queue, task.name):
        is_outdated = other._home.run is not other._home.namespace.get("__spec__")
        if other.function == task.function or is_outdated or _is_stub(other) or not (theirs := _variable_of(other)):
            continue
        is_sibling = other._home.namespace is home.namespace and other._home.run is home.run
        if is_sibling and _code_of(other) is _code_of(task) and (own is None or own == theirs or "<locals>" in own):
            return ""
        if own is not None and not (own == theirs and _is_same_module(home.namespace, other._home.namespace)):
            name = f"{comparing.import_name(home.namespace)}.{own}"
    return name


def _alive(queue: str, name: str) -> list[AnyTask]:
    return [task for each in reversed(_unnamed.get((queue, name), ())) if (task := each())]


def _variable_of(task: AnyTask) -> str | None:
    """Return the variable of its home that holds a task, or else the qualified name of the task's function."""
    namespace = task._home.namespace
    qualified = str(getattr(task, "__qualname__", task.name))
    is_plain = "<locals>" not in qualified and _globals_of(task) is namespace and not inspect.ismethod(task.function)
    if is_plain and (namespace.get(qualified, task) is task or "__file__" not in namespace):
        return qualified
    # Compare the functions, because pools may copy a task. Notebooks keep old values in variables such as `_`.
    for name, value in [*namespace.items()]:
        if type(value) is type(task) and value.function is task.function and name.strip("_0123456789"):
            return str(name)
    # Code that `exec` runs, such as a worker of pytest-xdist, has a name but no spec.
    is_imported = namespace.get("__spec__") is not None and namespace.get("__name__") != "__main__"
    return qualified if is_plain or (is_imported and task._home.run is namespace.get("__spec__")) else None


def _is_same_module(one: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    files = {_real_path(path) if (path := each.get("__file__")) else id(each) for each in (one, other)}
    return len(files) == 1 or comparing.import_name(one) == comparing.import_name(other)


def _globals_of(task: AnyTask) -> dict[str, Any]:
    return getattr(inspect.unwrap(task.function), "__globals__", {})


def _code_of(task: AnyTask) -> CodeType | None:
    return getattr(inspect.unwrap(task.function), "__code__", None)


def _is_stub(task: AnyTask) -> bool:
    # A decorator may do the work of an empty function, so this does not unwrap it.
    return inspect.isfunction(task.function) and _is_empty(task.function.__code__)


@lru_cache(maxsize=1_000)
def _is_empty(code: CodeType) -> bool:
    """Return whether a function does nothing, or only raises a built-in exception."""
    for before, step in pairwise(dis.get_instructions(code)):
        value = {"RETURN_VALUE": before, "RETURN_CONST": step}.get(step.opname)
        if "FAST" in step.opname or (value and not ("CONST" in value.opname and value.argval is None)):
            return False
    are_errors = all(name.endswith(("Error", "Exception")) and hasattr(builtins, name) for name in code.co_names)
    return are_errors and not code.co_freevars


def _compare(queue: str, name: str, digests: str) -> other_code.Comparison:
    task = find_task(queue, name)
    if task is None or _is_stub(task):
        return comparing.compare([], digests)
    # A factory's caller supplies part of a task. A script that merely calls a function with a task in it does not.
    return comparing.compare([_globals_of(task), *[task._home.namespace] * bool(_variable_of(task))], digests)

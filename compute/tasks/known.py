"""The tasks that this process has defined, and the names that their jobs carry.

A job normally carries the name of its task, so that stubs and moved modules match. If this process knows different
tasks with one name and queue (namesakes), each job carries its task's full name instead, such as `drafts.delete`. Only
a pool whose task has that full name asks for these jobs (`pool/full_names.py`).

A "stub" is a task with an empty function, which a submitter defines in place of the real task. A task's "home" is the
module whose top-level code has created it.
"""

import builtins
import dis
import inspect
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache, partial
from itertools import pairwise
from types import CodeType
from typing import Any, NamedTuple
from weakref import ref

from ...client.jobs import comparing, other_code
from ...client.jobs.spec import decoders

type AnyTask = Any  # A `Task`, whose module imports this module.

_tasks_by_queue: dict[str, dict[str, AnyTask]] = {}  # The latest task, by queue and name.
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
    """Record a new task, and the source files that the process has imported so far.

    Also tell the client how to decode the results of the task's queue, and how to compare their code with the task's.
    """
    _tasks_by_queue.setdefault(task.queue, {})[task.name] = task
    if not task.named:
        key = task.queue, task.name
        # Append a weak reference to the task, and drop the references to tasks that no longer exist.
        _unnamed[key] = [*(task_ref for task_ref in _unnamed.get(key, ()) if task_ref()), ref(task)]

    comparing.remember_sources(_globals_of(task))
    decoders[task.queue] = partial(decoders_of, task.queue)
    other_code.watch(task.queue, partial(_compare_code, task.queue))


@contextmanager
def remembering_tasks() -> Iterator[None]:
    """Forget the tasks that the block defines, and restore the tasks that they have replaced."""
    old_tasks_by_queue = {queue: dict(tasks) for queue, tasks in _tasks_by_queue.items()}
    old_unnamed = dict(_unnamed)
    try:
        yield
    finally:
        _tasks_by_queue.clear()
        _unnamed.clear()
        _tasks_by_queue.update(old_tasks_by_queue)
        _unnamed.update(old_unnamed)


def get_defined_tasks(queue: str) -> Mapping[str, AnyTask]:
    """Return the tasks that this process has defined for a queue, by name."""
    return _tasks_by_queue.get(queue, {})


def find_task(queue: str, name: str) -> AnyTask | None:
    """Return the task that a job names with its name or its full name, or None if this process lacks it."""
    tasks = get_defined_tasks(queue)
    full_name_matches = (
        task for short_name in [*tasks] for task in _list_live_tasks(queue, short_name) if full_name(task) == name
    )
    return tasks.get(name) or next(full_name_matches, None)


def decoders_of(queue: str) -> dict[str, Any]:
    """Return the functions that decode the jobs of a queue's tasks, by each unambiguous name that a job may carry.

    The keys are the short names and the full names. If the queue has only one task, the key "" stands for jobs without
    a task name.
    """
    tasks = dict(get_defined_tasks(queue))
    # A short name is a key only if the jobs of its task really carry it.
    by_job_name = {name: task._unpack for name, task in tasks.items() if job_name(task) == name}
    if len(tasks) == len(by_job_name) == 1:
        (by_job_name[""],) = by_job_name.values()  # Copy the only decoder to the key "".

    by_full_name = {}
    for name in tasks:
        for task in reversed(_list_live_tasks(queue, name)):  # The newest task comes last, and wins.
            if qualified_name := full_name(task):
                by_full_name[qualified_name] = task._unpack
    return by_full_name | by_job_name  # If a key is both a full name and a short name, the short name wins.


def full_name(task: AnyTask) -> str | None:
    """Return the module and variable of a task, or None if it has `name=` or is local to a running function."""
    variable = None if task.named else _variable_of(task)
    return variable and f"{comparing.import_name(task._home.namespace)}.{variable}"


def job_name(task: AnyTask) -> str:
    """Return the task name that the jobs of a task carry.

    That is normally the task's own name. It is the full name if the task has a namesake, and "" if not even the full
    name tells the two apart.
    """
    # A task keeps its name if it has `name=`, if no other task has that name and queue, or if it is a stub.
    if task.named or len(_unnamed.get((task.queue, task.name), ())) < 2 or _is_stub(task):
        return str(task.name)

    variable = _variable_of(task)
    home = task._home
    name = str(task.name)

    for namesake in _list_live_tasks(task.queue, task.name):
        is_outdated = namesake._home.run is not namesake._home.namespace.get("__spec__")  # Its module was reloaded.
        if namesake.function == task.function or is_outdated or _is_stub(namesake):
            continue
        other_variable = _variable_of(namesake)
        if not other_variable:
            continue

        # Two tasks that one module has made from the same code, as a factory does, differ only by their variables. So
        # nothing tells them apart if this task has no top-level variable of its own.
        is_sibling = namesake._home.namespace is home.namespace and namesake._home.run is home.run
        lacks_own_variable = variable is None or variable == other_variable or "<locals>" in variable
        if is_sibling and _code_of(namesake) is _code_of(task) and lacks_own_variable:
            return ""

        is_same_variable = variable == other_variable and _is_same_module(home.namespace, namesake._home.namespace)
        if variable is not None and not is_same_variable:
            name = f"{comparing.import_name(home.namespace)}.{variable}"
    return name


def _list_live_tasks(queue: str, name: str) -> list[AnyTask]:
    """Return the tasks without `name=` that have this queue and name and still exist, newest first."""
    return [task for task_ref in reversed(_unnamed.get((queue, name), ())) if (task := task_ref())]


def _variable_of(task: AnyTask) -> str | None:
    """Return the variable of its home that holds a task, or else the qualified name of the task's function.

    Return None if no variable holds the task, and it was created inside a function of a script or of a module that has
    been reloaded since.
    """
    namespace = task._home.namespace
    qualified_name = str(getattr(task, "__qualname__", task.name))
    is_top_level = (
        "<locals>" not in qualified_name and _globals_of(task) is namespace and not inspect.ismethod(task.function)
    )
    # In the usual case, the decorated function is at the top level, and its name still refers to the task.
    if is_top_level and (namespace.get(qualified_name, task) is task or "__file__" not in namespace):
        return qualified_name

    # Otherwise look for a variable that holds the task. Compare the functions, because pools may copy a task. Skip
    # names such as `_` and `_3`, in which notebooks keep old values.
    for name, value in [*namespace.items()]:
        if type(value) is type(task) and value.function is task.function and name.strip("_0123456789"):
            return str(name)

    # No variable holds the task. Code that `exec` runs, such as a worker of pytest-xdist, has a name but no spec.
    is_imported = namespace.get("__spec__") is not None and namespace.get("__name__") != "__main__"
    # A reload replaces the module's `__spec__`, so that it differs from the one that `_home.run` has recorded.
    if is_top_level or (is_imported and task._home.run is namespace.get("__spec__")):
        return qualified_name
    return None


def _is_same_module(first: Mapping[str, Any], second: Mapping[str, Any]) -> bool:
    """Return whether the globals of two modules are the same, come from one file, or have one import name."""
    files = {
        _real_path(path) if (path := namespace.get("__file__")) else id(namespace) for namespace in (first, second)
    }
    return len(files) == 1 or comparing.import_name(first) == comparing.import_name(second)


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
    for previous, instruction in pairwise(dis.get_instructions(code)):
        follows_none = "CONST" in previous.opname and previous.argval is None
        returns_value = instruction.opname == "RETURN_VALUE" and not follows_none
        if returns_value or "FAST" in instruction.opname:  # The latter uses a local variable.
            return False

    are_errors = all(name.endswith(("Error", "Exception")) and hasattr(builtins, name) for name in code.co_names)
    return are_errors and not code.co_freevars


def _compare_code(queue: str, name: str, digests: str) -> other_code.Comparison:
    """Compare the source files of a task with the `digests` of the files that have run its job."""
    task = find_task(queue, name)
    if task is None or _is_stub(task):
        return comparing.compare([], digests)

    namespaces = [_globals_of(task)]
    # A factory's caller supplies part of a task. A script that merely calls a function with a task in it does not.
    if _variable_of(task):
        namespaces.append(task._home.namespace)
    return comparing.compare(namespaces, digests)

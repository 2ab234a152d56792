"""The built-in tasks of a pool that runs plain functions (`penstock pool start --allow MODULE`).

Anyone who may push to the queue chooses the function, so the pool runs only functions that are defined in an allowed
module or its submodules. Names that such a module merely imports do not count; otherwise `from os import system` would
offer everyone a shell. `AllowedModules` therefore checks every attribute on the way from the module to the function.
A standard module also owns the C functions that are in its `__all__`, or come from its private twin, such as `_bisect`.
"""

import importlib
import importlib.util
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import cache, cached_property
from types import BuiltinFunctionType
from typing import Any, NoReturn

from ...client.jobs.functions import EVERYTHING, VERSIONED_CALL, make_python_mismatch_error
from ...common.errors import InvalidArgument
from ...protocol.bundles import Reference, reference_in
from ...protocol.headers import BUNDLED, CALL, FUNCTION, IN_BATCHES, ON_RANKS, PICKLED, without_suffix
from ...protocol.pythons import PYTHON, python_of_task
from ..process.lone_mpi import lone_mpi
from ..tasks.task import Task
from .call_loaders import BuiltInTask, load_bundled, load_pickled, make_named_loader
from .import_faults import find_shadowing_error, missing_module_hint
from .loaded_call import LoadedCall


class AllowedModules:
    """The modules whose functions may run, including their submodules. The name EVERYTHING allows all modules."""

    def __init__(self, names: Sequence[str]) -> None:
        self.everything = EVERYTHING in names
        self._names = tuple(names)
        self.find = cache(self._find)

    def _find(self, name: str) -> Callable[..., Any]:
        """Import and return the function "module:name". Raises InvalidArgument if it is missing or not allowed."""
        if name in self._compiled_functions:
            return self._compiled_functions[name]

        module_name, _, path = name.partition(":")
        if not self._allows(module_name):
            raise InvalidArgument(
                f"this pool runs no functions of the module {module_name!r}",
                f"it allows only {', '.join(self._names)}; more can be allowed with `penstock pool start --allow`",
            )

        try:
            module = importlib.import_module(module_name)
        except Exception as error:
            raise InvalidArgument(
                f"the pool cannot import {module_name!r}: {type(error).__name__}: {error}",
                missing_module_hint() if isinstance(error, ModuleNotFoundError) else "",
            ) from error

        # Follow a path such as "Class.method". Only the attributes of the module itself and of classes are looked up.
        target: Any = module
        for part in path.split("."):
            target = getattr(target, part, None) if target is module or isinstance(target, type) else None
            if target is None:
                error_if_missing = InvalidArgument(f"the module {module_name!r} has no function {path!r}")
                raise find_shadowing_error(module_name) or error_if_missing
            if not self._defines(target):
                raise InvalidArgument(
                    f"{name!r} is not defined in a module that this pool allows",
                    "name the function where it is defined, and allow that module",
                )

        if not callable(target):
            raise InvalidArgument(f"{name!r} is no function")
        function: Callable[..., Any] = target
        return function

    @cached_property
    def _compiled_functions(self) -> dict[str, Callable[..., Any]]:
        """The public C functions of the allowed standard modules, by the names that clients send.

        Python defines many of them in a private module, and moves them between versions: `io.open` is `_io:open`.
        """
        functions: dict[str, Callable[..., Any]] = {}
        for module_name in sys.stdlib_module_names.intersection(self._names):
            module = importlib.import_module(module_name)
            for attribute, function in vars(module).items():
                if type(function) is not BuiltinFunctionType or attribute.startswith("_"):
                    continue
                if attribute in getattr(module, "__all__", ()) or function.__module__ == f"_{module_name}":
                    functions[f"{module_name}:{attribute}"] = function
                    functions[f"{function.__module__}:{function.__qualname__}"] = function
        return functions

    def _allows(self, module: Any) -> bool:
        if not isinstance(module, str) or module.endswith("__main__"):  # importing __main__ would run a script
            return False
        return self.everything or any(module == allowed or module.startswith(f"{allowed}.") for allowed in self._names)

    def _defines(self, target: Any) -> bool:
        """Return whether an object is defined in an allowed module.

        A class can inherit its constructor, so its bases must be allowed too, except for built-in bases.
        """
        if self.everything:
            return True
        if not isinstance(target, type):
            return self._allows(getattr(target, "__module__", None))
        return self._allows(target.__module__) and all(
            self._allows(base.__module__) or base.__module__ == "builtins" for base in target.__mro__
        )


def function_tasks(queue: str, allow: Sequence[str]) -> dict[str, Task[..., Any]]:
    """Return the built-in tasks that call functions from the allowed modules, by name, or {} if `allow` is empty."""
    if not allow:
        return {}
    loaders: dict[str, Callable[..., LoadedCall]] = {FUNCTION: make_named_loader(AllowedModules(allow).find)}
    # A pickle or a code bundle can contain any code, so these tasks exist only if all modules are allowed.
    if EVERYTHING in allow:
        loaders |= {
            PICKLED: load_pickled,
            CALL: load_bundled,
            VERSIONED_CALL: load_bundled,
            BUNDLED: _refuse_without_bundle,
        }

    # The third argument says whether the task's calls are pickled.
    tasks = [BuiltInTask(name, load, name != FUNCTION, queue=queue) for name, load in loaders.items()]
    # Each task has a twin that runs on MPI ranks, and some have another twin for MPI batches.
    for name, load in loaders.items():
        tasks.append(BuiltInTask(name + ON_RANKS, load, name != FUNCTION, queue=queue, ranks="all"))
        if name in (CALL, VERSIONED_CALL, BUNDLED):
            tasks.append(BuiltInTask(name + IN_BATCHES, load, True, queue=queue, ranks="all", batch=True))
    return {task.name: task for task in tasks}


def bundle_to_enter(task: str | None, headers: Mapping[str, Any] | None) -> Reference | None:
    """Return the code bundle that a pool with `--allow '*'` loads for a job, or None to run the pool's own code."""
    is_python = without_suffix(task) in (FUNCTION, PICKLED, CALL, VERSIONED_CALL, BUNDLED)
    reference = reference_in(headers) if is_python else None
    return reference if reference is not None and reference.version else None


def _refuse_without_bundle(**arguments: Any) -> NoReturn:
    """Fail a job of a task with `bundle=True` that arrives without its code bundle.

    If the job has its bundle, the worker process calls the real task instead of this placeholder.
    """
    raise InvalidArgument("the job belongs to a task with bundle=True, but has no bundle", "submit it through its task")


def check_allowed(names: Sequence[str]) -> None:
    """Raise InvalidArgument if an allowed module does not exist. Otherwise a typo would fail every job."""
    for name in names:
        try:
            with lone_mpi.importing():  # Finding a submodule imports its package.
                exists = name == EVERYTHING or importlib.util.find_spec(name) is not None
        except ImportError, ValueError:
            exists = False
        if not exists:
            raise InvalidArgument(
                f"allow names the module {name!r}, which cannot be found",
                "go to the directory in which it lies, or add that directory to PYTHONPATH",
            )


def find_function_refusal(name: str | None) -> InvalidArgument | None:
    """Return the error that explains why this pool lacks the built-in task `name`, which calls a function.

    Return None if `name` is any other task. The suffix of a task's MPI variant is ignored.
    """
    name = without_suffix(name)
    if name == FUNCTION:
        return InvalidArgument(
            "the job calls a plain function, and this pool runs only its tasks",
            "start a pool with `penstock pool start --allow MODULE`",
        )
    if (python := python_of_task(name)) not in (None, PYTHON):
        return make_python_mismatch_error(python, [PYTHON])
    if name in (PICKLED, CALL, VERSIONED_CALL, BUNDLED):
        return InvalidArgument(
            "the job is a pickled function, which this pool does not run, since it could contain any code",
            f"if you trust everyone who may push to its queue, start a pool with `--allow '{EVERYTHING}'`",
        )
    return None

"""Finds the code for a job that is being debugged, and restores the process afterwards.

A bundle is the copy of the submitting program's modules, directory and environment that comes with a job.
"""

import ast
import logging
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FunctionType
from typing import Any

from ...capture.code.bundle import Bundle
from ...common.errors import InvalidArgument
from ...sources import modules
from ...sources.frozen import show_in_tracebacks
from ...sources.modules import Source
from ..loading.pool_code import PoolCode
from ..loading.task_module import add_cwd_to_path, choose_tasks, default_task, load_tasks
from ..programs.bundles import enter
from ..programs.programs import Entered, programs
from ..tasks import hooks
from ..tasks.known import find_task, full_name, remembering_tasks
from ..tasks.task import Task, refusing_jobs

log = logging.getLogger("penstock")


@contextmanager
def use_bundle(bundle: Bundle, digest: str, is_current: bool) -> Iterator[None]:
    """Switch to a bundle's modules, directory and variables for the block. With `is_current`, read its files again."""
    if is_current:
        sources = {name: source.read_again() for name, source in bundle.modules.items()}
        bundle = bundle._replace(modules={name: source for name, source in sources.items() if source is not None})
    if not os.path.exists(bundle.variables_file):  # This file with the environment is temporary, and may be gone.
        bundle = bundle._replace(variables_file="")

    top_modules = {name.partition(".")[0] for name in bundle.modules} | {"__main__"}
    with TemporaryDirectory(prefix="penstock-debug-") as cache, _restore_process(top_modules), remembering_tasks():
        # Start without hooks, and load the bundle as a worker process would. There is no pool code to replace (None).
        hooks.registered.clear()
        tree = enter(bundle, Path(cache), None)
        programs.protect_output_files(bundle)
        programs.entered = Entered(digest, bundle, Path(cache), lambda: None, tree)
        yield


@contextmanager
def _restore_process(top_modules: set[str]) -> Iterator[None]:
    """Save the state of the process that loading a bundle changes, and restore it after the `with` block.

    `top_modules` has the top-level modules that the bundle replaces.
    """
    lists: list[list[Any]] = [sys.path, sys.meta_path, sys.argv, hooks.registered]
    copies = [*map(list, lists)]
    directory = os.getcwd()
    level = logging.getLogger().level
    variables = dict(os.environ)
    saved_frozen = dict(modules.frozen)
    saved_state = dict(vars(programs))
    saved_modules = {name: module for name, module in sys.modules.items() if name.partition(".")[0] in top_modules}

    # Reset the global `programs` in place to the attributes of a new instance.
    vars(programs).update(vars(type(programs)()))
    try:
        yield
    finally:
        for name in [name for name in sys.modules if name.partition(".")[0] in top_modules]:
            del sys.modules[name]
        sys.modules.update(saved_modules)
        for live_list, saved_list in zip(lists, copies, strict=True):
            live_list[:] = saved_list
        os.chdir(directory)
        logging.getLogger().setLevel(level)
        for name in os.environ.keys() - variables.keys():
            del os.environ[name]
        os.environ.update(variables)
        time.tzset()
        modules.frozen.clear()
        modules.frozen.update(saved_frozen)
        vars(programs).update(saved_state)


def find_local_task(
    queue: str, name: str | None, module: str | None, pool_modules: Sequence[str]
) -> tuple[Task[..., Any], str]:
    """Return the task for a job, and the module that a pool would import for it. Raises InvalidArgument.

    Unless the user names the `module`, it is one that is imported already, that a pool of the queue uses
    (`pool_modules`), or that is in the current directory and defines a function with the task's name.
    """
    if module is None and name is not None and (task := find_task(queue, name)):
        # The task is already imported. Prefer the name that a pool uses, which may list several modules with commas.
        return task, next(
            (candidate for candidate in pool_modules if sys.modules.keys() & candidate.split(",")), task.__module__
        )

    add_cwd_to_path()
    problem = ""  # The first error, which the final error quotes.
    # Import each candidate module until one has the task. A module that the user has named is the only candidate.
    candidates = (
        [module] if module is not None else dict.fromkeys([*pool_modules, *_find_defining_modules(name or queue)])
    )
    for candidate in candidates:
        try:
            with refusing_jobs(candidate):
                tasks = choose_tasks(load_tasks(candidate, [queue]).values(), queue, candidate)
            # The job may name its task by the full name, by the short name (the key in `tasks`), or not at all.
            short_name = next((task.name for task in tasks.values() if name and full_name(task) == name), name)
            if (task_name := short_name or default_task(tasks)) not in tasks:
                raise InvalidArgument(f"{candidate} has no task {name!r} for the queue {queue}")
            return tasks[str(task_name)], candidate
        except InvalidArgument as error:
            if module is not None:
                raise
            problem = problem or f": {error.message}"
    raise InvalidArgument(
        f"the task {name or queue!r} was not found here{problem}",
        "go to the directory in which its pool starts, or name its module, as in --tasks shop.tasks",
    )


def _find_defining_modules(name: str) -> Iterator[str]:
    """Yield the modules in the current directory that define a task with this name."""
    pattern = re.compile(rf"(?ms)^@(penstock\.)?task\b.*?(def {re.escape(name)}\(|name=.{re.escape(name)}.)".encode())
    for path in sorted(Path().glob("*.py")):
        with suppress(OSError):
            if path.stem.isidentifier() and pattern.search(path.read_bytes()):
                yield path.stem


def warn_of_other_code(job: str, version: str | None, module: str, allowed: Sequence[str]) -> None:
    """Warn if the local files differ from those of the pool that ran a job with this code `version`."""
    # The version depends on the modules that the pool allows, so accept the version both with and without `allowed`.
    if not version:
        log.warning("it is unknown which version of the code ran %s, so the local code may differ", job)
    elif version not in (
        local_versions := [PoolCode.read(module, allowed_modules).version for allowed_modules in {(), tuple(allowed)}]
    ):
        log.warning(
            "the local code (version %s) differs from the code that ran %s (version %s)",
            local_versions[0],
            job,
            version,
        )


def reload_from_script(function: Any, bundle: Bundle | None) -> Callable[..., Any]:
    """Run the definitions in the current file of the submitter's script, and return the new version of `function`.

    The rest of the script is not run. Globals keep the values that they had, except those that the file sets to a
    literal once. A function from another module is returned unchanged. Raises InvalidArgument if the function belongs
    to the script but cannot be reloaded.
    """
    if isinstance(function, partial):
        return partial(reload_from_script(function.func, bundle), *function.args, **function.keywords)

    namespace = vars(sys.modules["__main__"])
    is_of_script = getattr(function, "__module__", None) == "__main__"
    # Without the script's current file, nothing can be reloaded.
    if bundle is None or bundle.script is None or (source := bundle.script.read_again()) is None:
        if not is_of_script:
            return function  # type: ignore[no-any-return]
        raise InvalidArgument("the job's function is in a notebook, or in a script that is gone", "leave out --current")
    # A lambda or a nested function cannot be looked up by name.
    if isinstance(function, FunctionType) and is_of_script and not function.__qualname__.isidentifier():
        raise InvalidArgument(
            f"{function.__qualname__} has no name under which the script defines it today",
            "leave out --current, or submit a function from the top level of the script",
        )

    show_in_tracebacks(source)
    _run_definitions(source, namespace)
    # A function of the script is replaced by its new version. Any other callable stays, and sees the new globals.
    is_named = is_of_script and isinstance(getattr(function, "__qualname__", None), str)
    return namespace.get(function.__qualname__, function) if is_named else function  # type: ignore[no-any-return]


def _run_definitions(source: Source, namespace: dict[str, Any]) -> None:
    """Run the imports, definitions and constant assignments at the top level of a script in `namespace`.

    Warn about the other globals that the script assigns, which keep their old values.
    """
    tree = ast.parse(source.text, source.path)
    assignment_counts = Counter(
        child.id for child in ast.walk(tree) if isinstance(child, ast.Name) and isinstance(child.ctx, ast.Store)
    )
    # These globals keep the values that the job brought, unless they get a literal below.
    stale_names = {name for name in assignment_counts if name in namespace}
    future_imports = [node for node in tree.body if isinstance(node, ast.ImportFrom) and node.module == "__future__"]

    for node in tree.body:
        # Assign the literals whose names are assigned only once, and run the imports and definitions. Skip the rest.
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value) if (
                assignment_counts[name] == 1
            ):
                with suppress(ValueError, TypeError):  # The value is not a literal.
                    literal = ast.literal_eval(value)  # type: ignore[arg-type]
                    # An existing container is kept, because the script may have changed its contents after the
                    # assignment.
                    if name not in namespace or not isinstance(literal, list | dict | set):
                        namespace[name] = literal
                        stale_names.discard(name)
            case ast.Import() | ast.ImportFrom() | ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                old_class = namespace.get(node.name) if isinstance(node, ast.ClassDef) else None
                exec(
                    compile(ast.Module([*future_imports, node], []), source.path, "exec", dont_inherit=True), namespace
                )
                # Existing instances belong to the old class, so update that class instead of replacing it.
                if isinstance(old_class, type) and isinstance(node, ast.ClassDef):
                    _update_class(old_class, namespace[node.name])
                    namespace[node.name] = old_class

    if stale_names:
        log.warning(
            "these globals keep their old values, since the script is not run: %s", ", ".join(sorted(stale_names))
        )


def _update_class(old_class: type, new_class: type) -> None:
    """Give a class the methods of its new version, because the job's arguments may be instances of the old class."""
    for name, value in vars(new_class).items():
        if isinstance(value, FunctionType | property | staticmethod | classmethod):
            function = getattr(value, "__func__", None) or getattr(value, "fget", value)
            for cell in getattr(function, "__closure__", None) or ():
                if cell.cell_contents is new_class:  # `super()` must find the class that the instances have.
                    cell.cell_contents = old_class
            setattr(old_class, name, value)

"""The hooks of a task in `Executor.local`, whose pool imports no tasks and adopts no hooks.

The program sends them with each call of the task, as the keyword argument `HOOKS_ARGUMENT`. So they travel as the
call's other code does, and the calls of plain functions never run them.
"""

import sys
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

from ...sources.modules import script
from .hook_scope import hooks_for, namespace_of
from .hooks import Hook, registered


class SentHooks(NamedTuple):
    """The hooks of the task with this name, outermost first.

    Each call has its own copy of a script's functions, so the keys of `around_worker` say which hook a function is.
    """

    task: str
    around_worker: dict[int, Callable[..., Any]]
    around_job: list[Callable[..., Any]]

    @property
    def functions(self) -> list[Callable[..., Any]]:
        return [*self.around_worker.values(), *self.around_job]


def select_hooks(task: Any) -> SentHooks | None:
    """Return the hooks that a pool with this task would run and those of the script, or None if there are none."""
    return _select_hooks(task, *registered) if registered else None


@lru_cache(maxsize=100)
def _select_hooks(task: Any, *candidates: Hook) -> SentHooks | None:
    main = vars(sys.modules["__main__"])
    task_namespace = sys.modules[task.__module__].__dict__ if task.__module__ in sys.modules else {}
    is_imported_by_task = hooks_for([task_namespace, namespace_of(task.function)])

    def applies(hook: Hook) -> bool:
        namespace = namespace_of(hook.function)
        # An adapter's hooks need its framework, which a pool sets up and a private worker does not.
        if str(namespace.get("__name__")).startswith("penstock."):
            return False
        if namespace is main:
            return not _is_redefined(hook, candidates)
        return task_namespace is main or is_imported_by_task(hook)

    hooks = [*filter(applies, candidates)]
    if not hooks:
        return None
    around_worker = {id(hook): hook.function for hook in hooks if hook.is_worker_hook}
    return SentHooks(task.name, around_worker, [hook.function for hook in hooks if not hook.is_worker_hook])


def _is_redefined(hook: Hook, hooks: tuple[Hook, ...]) -> bool:
    """Return whether a notebook has defined this hook again, as it does when a cell runs twice."""
    name = getattr(hook.function, "__qualname__", "<unnamed>")
    if script() is not None or "<" in name:
        return False
    namespace = namespace_of(hook.function)
    return any(
        getattr(later.function, "__qualname__", "") == name and namespace_of(later.function) is namespace
        for later in hooks[hooks.index(hook) + 1 :]
    )

"""Selects the hooks that a pool would have for some tasks. This process may have imported many more."""

import inspect
import sys
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

from ...sources import modules
from .hooks import Hook


def hooks_for(namespaces: Iterable[dict[str, Any]]) -> Callable[[Hook], bool]:
    """Return a function that says whether a hook applies. `namespaces` are the globals of the modules with tasks."""
    task_namespaces = [*namespaces]

    @cache
    def find_reachable() -> set[str]:
        return {
            *modules.collect_reachable({}, [str(task_namespace.get("__name__")) for task_namespace in task_namespaces])
        }

    def applies(hook: Hook) -> bool:
        """Return whether a pool that imports the task modules would have this hook."""
        namespace = namespace_of(hook.function)
        if any(namespace is task_namespace for task_namespace in task_namespaces):
            return True
        name = str(namespace.get("__name__"))
        # The hook's module has been imported again since, so this hook is stale.
        if getattr(sys.modules.get(name), "__dict__", None) is not namespace:
            return False
        # A hook applies if the task modules import its module, or if it comes from an installed library.
        return name in find_reachable() or name not in modules.find_user_modules()

    return applies


def namespace_of(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the globals of the module that defines a function."""
    return getattr(inspect.unwrap(function), "__globals__", {})

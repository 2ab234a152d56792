"""Finds a Django project's tasks in each application's `tasks` module and in everything those modules import."""

import sys
from collections.abc import Iterator
from importlib import import_module
from types import ModuleType
from typing import Any

from django.apps import apps
from django.conf import settings
from django.tasks import base
from django.utils.module_loading import autodiscover_modules

from ...common.errors import InvalidArgument
from ...compute.tasks.task import Task
from ...sources.modules import attributes_of

_framework_tasks: dict[str, Any] = {}  # Caches the tasks of Django's framework by their dotted path.


def find_instances(kind: type) -> Iterator[tuple[dict[str, Any], Any]]:
    """Import the project, and yield each instance of `kind` in any module, together with that module's globals."""
    autodiscover_modules("tasks")
    # Import the URLconf too, because tasks may be defined next to views.
    if urls := getattr(settings, "ROOT_URLCONF", None):
        import_module(urls)
    for name, module in sys.modules.copy().items():
        # Skip Penstock's own modules.
        namespace = {} if name.partition(".")[0] == "penstock" else attributes_of(module)
        # Avoid `isinstance`, which would evaluate lazy objects.
        yield from ((namespace, value) for value in [*namespace.values()] if issubclass(type(value), kind))


def framework_task(path: str) -> Any:
    """Return the Django task with this dotted path, or None.

    The path comes from the broker, so it is only looked up among the project's tasks and never imported.
    """
    if path not in _framework_tasks:
        _framework_tasks.update(framework_tasks())
    return _framework_tasks.get(path)


def framework_tasks() -> dict[str, Any]:
    """Return the Django tasks by dotted path, preferring the original definition to copies made with `using`."""
    tasks: dict[str, Any] = {}
    for namespace, task in find_instances(base.Task):
        if task.module_path not in tasks or namespace.get(task.name) is task:
            tasks[task.module_path] = task
    return tasks


def project_handlers() -> list[Any]:
    """Return the handlers of the installed applications and of the package that has the URLconf.

    Call this after `native_tasks`, which imports the project. Other imported modules may belong to other services.
    """
    if "penstock.compute.tasks.handler" not in sys.modules:  # Only projects with handlers import it.
        return []

    from ...compute.tasks.handler import list_handlers

    project = str(getattr(settings, "ROOT_URLCONF", "")).partition(".")[0]
    modules = [
        module
        for name, module in sys.modules.copy().items()
        if type(module) is ModuleType and (name.partition(".")[0] == project or apps.get_containing_app_config(name))
    ]
    return [*dict.fromkeys(handler for module in modules for handler in list_handlers(module))]


def native_tasks() -> dict[str, Task[..., Any]]:
    """Return the `@penstock.task` functions by name. Raise InvalidArgument if two have the same name."""
    tasks: dict[str, Task[..., Any]] = {}
    for _, task in find_instances(Task):
        namesake = tasks.setdefault(task.name, task)
        if namesake is not task:
            raise InvalidArgument(
                f"{namesake.__module__} and {task.__module__} both have a task called {task.name!r}",
                f'give one of them another name, such as @task(name="{task.__module__}.{task.name}")',
            )
    return tasks

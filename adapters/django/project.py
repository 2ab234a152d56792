"""Collects what a pool runs for a Django project: its native tasks, and those of Django's framework."""

from typing import Any

from django.conf import settings
from django.tasks import task_backends
from django.utils.module_loading import import_string

from ...compute.tasks.task import Task
from .discovery import framework_tasks, native_tasks


def project_tasks() -> dict[str, Task[..., Any]]:
    """Return all of the project's tasks by name. Raise InvalidArgument if two have the same name."""
    tasks = native_tasks()

    # Find Penstock's backends in the TASKS setting. They are the ones with a `pool_task` method.
    paths = {alias: config.get("BACKEND", "") for alias, config in settings.TASKS.items()}
    aliases = [alias for alias, path in paths.items() if hasattr(import_string(path), "pool_task")]
    if not aliases:
        return tasks

    backends = [task_backends[alias] for alias in aliases]
    # A backend without a list of queues allows any queue, which None stands for.
    queues = (
        sorted(set().union(*(backend.queues for backend in backends)))
        if all(backend.queues for backend in backends)
        else None
    )

    # Wrap each task of Django's framework so that a pool can run it.
    for path, task in framework_tasks().items():
        # Include tasks of other backends, because `using(backend=...)` can send them to Penstock.
        if task.backend not in aliases:
            task = task.using(backend=aliases[0], queue_name=min(backends[0].queues, default=task.queue_name))
        tasks[path] = task_backends[task.backend].pool_task(task, queues)
    return tasks

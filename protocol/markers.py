"""Recognizes tasks, futures and jobs, for code that must not import their classes."""

from typing import Any, Final, TypeGuard

MISPLACED: Final = "a future or job must be an argument, or be inside its lists, tuples and dictionaries"


class BaseHandle:
    """The base class of futures, jobs and job arrays. They cannot be pickled, as `MISPLACED` explains."""

    __slots__ = ()


def is_task(target: object) -> TypeGuard[Any]:
    """Return whether `target` is a task, a task with options, or a task of Django's framework."""
    return hasattr(target.__class__, "_job_spec")

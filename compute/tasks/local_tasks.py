"""Tasks in `Executor.local`, whose pool imports no tasks and gets their functions and arguments as pickles."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextvars import copy_context
from typing import Any

from .current_job import cancellable
from .hooks import Hooks
from .result_error import check_batch

_hooks = Hooks()  # has the event loop that all coroutines of this worker process share


def as_task(function: Callable[..., Any], is_batch: bool) -> Callable[..., Any]:
    """Return a function that calls a task's function as a pool does. A batch task gets a list with one job."""

    def call(*args: Any, **kwargs: Any) -> Any:
        is_one = is_batch and not args
        result = function([kwargs]) if is_one else function(*args, **kwargs)
        if inspect.isawaitable(result):
            result = _hooks.runner.run(cancellable(result), context=copy_context())
        if is_one and isinstance(result := check_batch(getattr(function, "__name__", ""), result, 1)[0], BaseException):
            raise result
        return result

    return call

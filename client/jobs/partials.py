"""A `functools.partial` of a task, which is submitted as that task with more arguments."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from ...common.errors import InvalidArgument
from ...protocol.markers import is_task
from .spec import Arguments


def flatten_partial(function: Any) -> Any:
    """Return a single partial for nested partials of a task. Python nests them if the inner one has attributes."""
    if type(function) is not partial or type(function.func) is not partial:
        return function
    inner = flatten_partial(function.func)
    if not is_task(inner.func):
        return function
    return partial(partial(inner.func, *inner.args, **inner.keywords), *function.args, **function.keywords)


def check_partial_of_batch(function: Any) -> None:
    """Raise InvalidArgument if `function`, a task or its partial, sets a parameter that no job in a queue can set."""
    task = without_partial(function)
    if task is not function and function.keywords and task.batch:
        from ...common.signatures import read_signature  # Imported late to keep startup fast.

        if names := function.keywords.keys() & read_signature(task.function).parameters.keys():
            raise InvalidArgument(
                f"the partial sets {min(names)}, a parameter of the batch task {task.name}",
                "make it a field of each job, or use a partial of task.function, which runs as a plain function",
            )


def without_partial(function: Any) -> Any:
    """Return the function of a `functools.partial`, or `function` itself if it is no partial."""
    return function.func if type(function) is partial else function


def bind_partial(function: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Arguments:
    """Return the arguments that `without_partial(function)` gets when `function` is called with these arguments."""
    if type(function) is not partial:
        return args, kwargs
    # The partial's own call applies its rules, such as those for `functools.Placeholder`.
    collect = partial(_collect_arguments, *function.args, **function.keywords)
    try:
        return collect(*args, **kwargs)
    except TypeError as error:
        raise InvalidArgument(str(error), "give an argument for each placeholder of the partial") from None


def _collect_arguments(*args: Any, **kwargs: Any) -> Arguments:
    return args, kwargs

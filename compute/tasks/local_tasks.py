"""Tasks in `Executor.local`, whose pool imports no tasks and gets their functions and arguments as pickles."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from ...client.jobs.inputs import Handle, contains
from ...common.errors import InvalidArgument
from ...common.warnings import warn_once
from .parameters import signature_of


def local_call(task: Any, target: Any) -> tuple[Any, Callable[..., Any]]:
    """Return the function to send for a task or a `partial` of it, and a function that prepares each call's arguments.

    Annotations do not restrict these arguments, because any object can be pickled.
    """
    rewrites_arguments = task.batch or task.collective or task.typed or task._positional is not None
    bound = target if type(target) is partial else partial(task)

    def prepare(args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        if rewrites_arguments or task.validate:
            checked_arguments = _check_arguments(task, (*bound.args, *args), {**bound.keywords, **kwargs})
            if (
                task.batch
                and not checked_arguments[0]
                and bound.keywords.keys() & signature_of(task.function).parameters.keys()
            ):
                hint = 'pass a list of jobs, as in [{"x": 1}], because a single job cannot set it'
                raise InvalidArgument(f"the partial sets a parameter of the batch task {task.name}", hint)
        return checked_arguments if rewrites_arguments else (args, kwargs)

    return target if bound is target and not rewrites_arguments else task.function, prepare


def _check_arguments(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Sequence[Any], dict[str, Any]]:
    signature = task._signature
    parameters = task._parameters
    if task.batch and not task.collective:
        first_parameter = "" if args else next(iter(signature_of(task.function).parameters), "")
        other_kwargs = {**kwargs}
        positional = args or (other_kwargs.pop(first_parameter, None),)
        if (args and signature is None) or _is_job_list(positional[0], signature):
            return positional, other_kwargs  # This is a direct call with a list of jobs, and not one job.

    arguments = task.by_name(args, kwargs)
    resolved = {name: value for name, value in arguments.items() if not contains(value, Handle)}
    arguments |= signature.from_plain(resolved, is_json=True) if signature and task.typed else {}
    if task.validate is not None and len(resolved) < len(arguments):
        warn_once(f"Executor.local cannot validate the calls of {task.name} that have futures as arguments")
    elif task.validate is not None:
        task._validate(arguments)

    positional_count = 0 if task.batch else len(args)
    if parameters is not None and (parameters.args_key in arguments or task._positional is not None):
        args, arguments, _ = parameters.split(arguments, positional_count or None)
        return (*args,), arguments
    return (*arguments.values(),)[:positional_count], dict([*arguments.items()][positional_count:])


def _is_job_list(jobs: Any, signature: Any) -> bool:
    if not isinstance(jobs, list | tuple) or (signature and not jobs):
        return False
    return all(isinstance(job, dict) and (signature is None or signature.required_names <= job.keys()) for job in jobs)

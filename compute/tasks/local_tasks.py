"""Tasks in `Executor.local`, whose pool imports no tasks and gets their functions and arguments as pickles."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from ...client.jobs.inputs import Handle, contains
from ...common.errors import InvalidArgument
from ...common.warnings import warn_once
from .parameters import signature_of


def local_call(task: Any, called: Any) -> tuple[Any, Callable[..., Any]]:
    """Return the function to send for a task or a `partial` of it, and a function that prepares each call's arguments.

    Annotations do not restrict these arguments, because any object can be pickled.
    """
    rewrites = task.batch or task.collective or task.typed or task._positional is not None
    bound = called if type(called) is partial else partial(task)

    def prepare(args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        if rewrites or task.validate:
            checked = _checked(task, (*bound.args, *args), {**bound.keywords, **kwargs})
            if task.batch and not checked[0] and bound.keywords.keys() & signature_of(task.function).parameters.keys():
                hint = 'pass a list of jobs, as in [{"x": 1}], because a single job cannot set it'
                raise InvalidArgument(f"the partial sets a parameter of the batch task {task.name}", hint)
        return checked if rewrites else (args, kwargs)

    return called if bound is called and not rewrites else task.function, prepare


def _checked(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Sequence[Any], dict[str, Any]]:
    signature = task._signature
    parameters = task._parameters
    if task.batch and not task.collective:
        first = "" if args else next(iter(signature_of(task.function).parameters), "")
        rest = {**kwargs}
        given = args or (rest.pop(first, None),)
        if (args and signature is None) or _are_jobs(given[0], signature):
            return given, rest  # This is a direct call with a list of jobs, and not one job.
    named = task.by_name(args, kwargs)
    known = {name: value for name, value in named.items() if not contains(value, Handle)}
    named |= signature.from_plain(known, is_json=True) if signature and task.typed else {}
    if task.validate is not None and len(known) < len(named):
        warn_once(f"Executor.local cannot validate the calls of {task.name} that have futures as arguments")
    elif task.validate is not None:
        task._validate(named)
    count = 0 if task.batch else len(args)
    if parameters is not None and (parameters.rest in named or task._positional is not None):
        args, named, _ = parameters.split(named, count or None)
        return (*args,), named
    return (*named.values(),)[:count], dict([*named.items()][count:])


def _are_jobs(jobs: Any, signature: Any) -> bool:
    if not isinstance(jobs, list | tuple) or (signature and not jobs):
        return False
    return all(isinstance(job, dict) and (signature is None or signature.needed <= job.keys()) for job in jobs)

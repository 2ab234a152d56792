"""Tasks in `Executor.local`, whose pool imports no tasks and gets their functions and arguments as pickles."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from ...client.jobs.inputs import Handle, contains
from ...client.jobs.partials import bind_partial
from ...common.errors import InvalidArgument
from .callables import signature_of
from .conversions import FROM_CALLER


def local_call(task: Any, target: Any) -> tuple[Any, Callable[..., Any]]:
    """Return the function to send for a task, and a function that prepares each call's arguments.

    `target` is the task or a `partial` of it. Annotations do not restrict the arguments, because any object can be
    pickled.
    """
    # The function of such a task gets its arguments in another form than the caller has given them.
    rewrites_arguments = task.batch or task.collective or task.typed or task._positional is not None
    bound = target if type(target) is partial else partial(task)  # A bare task is a `partial` without arguments.

    def prepare(args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Check a call's arguments, and return the pair (args, kwargs) to send. Raises InvalidArgument.

        The check covers the arguments of the `partial` too. Rewritten arguments include them, because they go to the
        task's bare function. Otherwise the `partial` itself is sent, so the call's arguments are returned unchanged.
        """
        if not (rewrites_arguments or task.validate):
            return args, kwargs

        checked_args, checked_kwargs = _check_arguments(task, *bind_partial(target, args, kwargs))

        # The function of a batch task takes a list of jobs, which `_check_arguments` returns by position. Without a
        # list, all keywords are the fields of one job, so none of them can set a parameter of the function itself.
        is_single_job = task.batch and not checked_args
        if is_single_job and bound.keywords.keys() & signature_of(task.function).parameters.keys():
            hint = 'pass a list of jobs, as in [{"x": 1}], because a single job cannot set it'
            raise InvalidArgument(f"the partial sets a parameter of the batch task {task.name}", hint)

        if rewrites_arguments:
            return checked_args, checked_kwargs
        return args, kwargs

    # A `partial` is sent as it is, unless its arguments are merged into the rewritten ones.
    if bound is target and not rewrites_arguments:
        return target, prepare
    return task.function, prepare


def validate_call(task: Any, function: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Validate a call of the function from `local_call` once its futures have results. Raises InvalidArgument."""
    _check_arguments(task, *bind_partial(function, args, kwargs))


def _check_arguments(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Sequence[Any], dict[str, Any]]:
    """Convert and validate the arguments of a call, and return them as (args, kwargs). Raises InvalidArgument."""
    signature = task._signature
    parameters = task._parameters
    # The first argument of a batch task may be a whole list of jobs, by position or by name.
    if task.batch and not task.collective:
        first_parameter = "" if args else next(iter(signature_of(task.function).parameters), "")
        other_kwargs = {**kwargs}
        positional = args or (other_kwargs.pop(first_parameter, None),)
        if (args and signature is None) or _is_job_list(positional[0], signature):
            return positional, other_kwargs  # This is a direct call with a list of jobs, and not one job.

    # A `Handle`, such as a future, stands for a result that is not known yet, so it cannot be converted or validated.
    arguments = task.by_name(args, kwargs)
    resolved = {name: value for name, value in arguments.items() if not contains(value, Handle)}
    if signature and task.typed:  # A typed task gets its arguments as instances of the annotated types.
        arguments |= signature.conversions.rebuild(resolved, FROM_CALLER)
    if task.validate is not None and len(resolved) == len(arguments):  # Otherwise the worker calls `validate_call`.
        task._validate(arguments)

    # Split the named arguments into positional and keyword arguments again.
    positional_count = 0 if task.batch else len(args)
    # The function's `*args`, or the task's option `positional`, decides which arguments go by position.
    if parameters is not None and (parameters.args_key in arguments or task._positional is not None):
        args, arguments, _ = parameters.split(arguments, positional_count or None)
        return (*args,), arguments
    # Otherwise keep the caller's form. `by_name` has put the positional arguments first.
    return (*arguments.values(),)[:positional_count], dict([*arguments.items()][positional_count:])


def _is_job_list(jobs: Any, signature: Any) -> bool:
    """Return whether a batch task's first argument is a list of jobs. `signature` describes one job, or is None."""
    if not isinstance(jobs, list | tuple) or (signature and not jobs):
        return False
    return all(isinstance(job, dict) and (signature is None or signature.required_names <= job.keys()) for job in jobs)

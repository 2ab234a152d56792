"""Validation of `@task` options, so that mistakes fail at import time rather than hours later in the first job."""

import inspect
import logging
import re
import sys
from collections.abc import Callable, Collection
from typing import Any, Final, SupportsIndex

from ...client.types.guesses import list_options
from ...client.types.message_options import pack_properties
from ...common.errors import InvalidArgument, shown
from ...protocol.headers import SET_BY_CLIENTS, TASK
from ...protocol.job_needs import NEED_OPTIONS, pack_needs
from ...protocol.kinds import Name
from ...protocol.queue_options import pack_options
from .callables import is_generator, signature_of

QUEUE: Final = Name()
# The highest `concurrency` that a task may have. A pool holds at most four times this many jobs.
CONCURRENCY_MAX: Final = 4096


def read_batch_max(task: Any) -> int:
    """Return the most jobs that a call of the task may get, or 0 if the task sets no limit."""
    if not task.batch or task.batch is True:
        return 0
    if isinstance(task.batch, SupportsIndex) and int(task.batch) > 0:
        return min(int(task.batch), sys.maxsize)
    # Any other true value still makes a working batch task, so this is only a warning.
    warn(task, f"batch={shown(task.batch)} sets no limit: write batch=True, or a positive integer such as batch=32")
    return 0


def warn(task: Any, text: str) -> None:
    """Log a warning about a task, unless it is empty or this process has logged it before."""
    if text and text not in task._warned:
        task._warned.add(text)
        logging.getLogger("penstock").warning("task %s: %s", task.name, text)


def warn_if_wrapped(task: Any) -> None:
    """Warn if the task's name in its module stands for a wrapper around the task, which jobs would bypass."""
    variables = getattr(sys.modules.get(task.__module__), "__dict__", {})
    module_value = variables.get(getattr(task, "__name__", ""), task)
    if module_value is not task and inspect.unwrap(module_value, stop=lambda function: function is task) is task:
        warn(task, "its jobs do not run the decorators above @task: put @task above all other decorators")


def check_function(function: Any, name: str | None) -> None:
    if not callable(function):
        queue = function if isinstance(function, str) else "squares"
        raise InvalidArgument(f"@task got {shown(function)} instead of a function", f'write @task(queue="{queue}")')
    if name is None and not hasattr(function, "__name__"):  # for example, a functools.partial
        raise InvalidArgument(f"{shown(function)} has no name of its own", 'give the task a name="..."')


def check_task(task: Any, job_options: Collection[str]) -> None:
    """Raise InvalidArgument if the task's function or options are invalid. `job_options` has the valid option names."""
    _check_definition(task)
    _check_options(task, job_options)
    _check_bundle(task)


def _check_definition(task: Any) -> None:
    """Raise InvalidArgument if the task's queue, name or `validate` is invalid, or its function cannot be a task."""
    if not QUEUE.fits(task.queue):
        example = re.sub(r"[^A-Za-z0-9._]+", "_", str(task.queue)).strip("_")[:200] or "squares"
        raise _make_option_error(task, "queue", task.queue, f'give {QUEUE.words}, such as queue="{example}"')
    if task.named and not SET_BY_CLIENTS[TASK].fits(task.name):
        raise _make_option_error(task, "name", task.name, f"give {SET_BY_CLIENTS[TASK].words}")
    if task.validate is not None and not callable(task.validate):
        raise _make_option_error(task, "validate", task.validate, "give a function")

    function = inspect.unwrap(task.function)
    if is_generator(task.function):
        raise InvalidArgument(
            f"task {task.name!r} is a generator, and a pool calls it once for its result", "return a list"
        )
    if task.is_coroutine and task.collective and inspect.iscoroutinefunction(function):
        raise InvalidArgument(
            f"task {task.name!r} is a coroutine and has ranks={task.ranks!r}",
            "give a plain function, or leave out ranks",
        )
    if task.batch and task.collective and not _takes_two_arguments(task.function):
        raise InvalidArgument(
            f"task {task.name!r} has batch=True and ranks={task.ranks!r}, so it is called with a communicator and a "
            "list of jobs",
            f"define it as `def {getattr(function, '__name__', 'run')}(comm, jobs)`",
        )


def _check_options(task: Any, job_options: Collection[str]) -> None:
    """Raise InvalidArgument if an option is invalid or unknown, or if options conflict.

    `job_options` has the valid names of the defaults for the task's jobs, such as `priority`.
    """
    if not isinstance(task.typed, bool | None):
        raise _make_option_error(task, "typed", task.typed, "give True, False or None")
    if not isinstance(task._positional, bool | None):
        raise _make_option_error(task, "positional", task._positional, "give True or False")
    try:
        pack_options({"rate": task.rate})
    except InvalidArgument as error:
        raise _make_option_error(task, "rate", task.rate, error.hint) from error

    if task.ranks is not None and task.ranks != "all" and (not isinstance(task.ranks, int) or task.ranks < 1):
        raise InvalidArgument(f"task {task.name!r} has ranks={task.ranks!r}", 'give "all" or a positive integer')
    if type(task.concurrency) is not int or not 1 <= task.concurrency <= CONCURRENCY_MAX:
        raise InvalidArgument(
            f"task {task.name!r} has concurrency={task.concurrency!r}", f"give a number from 1 to {CONCURRENCY_MAX}"
        )
    if task.concurrency > 1 and (task.batch or task.collective):
        conflicting_option = "batch=True" if task.batch else f"ranks={task.ranks!r}"
        raise InvalidArgument(
            f"task {task.name!r} has concurrency={task.concurrency} and {conflicting_option}", "choose one of them"
        )

    if unknown := task.job_options.keys() - job_options:
        from ...protocol.option_hints import explain_option  # Only errors need this table.

        raise InvalidArgument(
            f"task {task.name!r} has unknown options: {', '.join(sorted(unknown))}",
            explain_option(min(unknown), "task", list_options(type(task).__init__)),
        )
    for name, value in task.job_options.items():
        try:
            # Packing an option checks its value.
            if name in NEED_OPTIONS:
                pack_needs({name: value})
            else:
                pack_properties({name: value})
        except InvalidArgument as error:
            raise _make_option_error(task, name, value, error.hint) from error

    if task.time_limit_s is not None and task.time_limit_s <= 0:
        raise InvalidArgument(f"task {task.name!r} has a time_limit of 0", "give a positive time, or None for no limit")


def _check_bundle(task: Any) -> None:
    if not isinstance(task.bundle, bool):
        raise _make_option_error(task, "bundle", task.bundle, "give True or False")
    if task.bundle and task.concurrency > 1:
        raise InvalidArgument(
            f"task {task.name!r} has bundle=True and concurrency={task.concurrency}",
            "a pool has to import such a task at its start: leave out bundle, and start the pool with --tasks",
        )


def _takes_two_arguments(function: Callable[..., Any]) -> bool:
    try:
        signature_of(function, follow_wrapped=False).bind(None, None)
    except TypeError:
        return False
    except ValueError:  # some compiled functions have no signature
        return True
    return True


def _make_option_error(task: Any, name: str, value: Any, hint: str) -> InvalidArgument:
    """Return the error for an invalid option, in the form `name=value`.

    The usual wording, "queue is ...", would be rewritten by the command line into a flag that the user never typed.
    """
    return InvalidArgument(f"task {task.name!r} has {name}={shown(value)}", hint)

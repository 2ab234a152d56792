"""Runs the hooks that a private executor has sent with the call of a task. See `tasks/sent_hooks.py`."""

import inspect
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import Any, Final

from ...protocol.headers import TIME_LIMIT
from ..calls.loaded_call import FinalError, LoadedCall
from ..calls.shipped_programs import shipped_programs
from ..tasks.current_job import Running, end_steps_on_failure
from ..tasks.hooks import Hooks, make_hook
from .call_scope import CallScope

CALLS_USER_CODE = True  # `capture/inputs/origins.py` counts what the called code reads as an input.

RESTART_INTERVAL_S: Final = 0.02  # How often a job's clock is restarted while it waits for an `around_worker` hook.

Variables = dict[ContextVar[Any], Any]


class SentHookCalls:
    """Makes calls inside their hooks. `await_result` is `Calling._await_result`."""

    def __init__(self, hooks: Hooks, await_result: Callable[[Any], Any]) -> None:
        self._hooks = hooks
        self._await_result = await_result
        self._started: dict[int, Variables] = {}  # The context variables that each `around_worker` hook has set.

    def run(self, scope: CallScope, call: LoadedCall, running: Running) -> Any:
        """Start the call's new `around_worker` hooks, and return its value. Use this inside the block of `scope`."""
        assert call.hooks is not None
        variables: Variables = {}
        # The hooks start before the scope begins, so that what they read counts as an input of all later calls.
        for key, function in call.hooks.around_worker.items():
            if key not in self._started:
                self._started[key] = self._start(function, _copy_context_with(variables), call, scope.first)
            variables |= self._started[key]

        for jobs in running, scope.first:
            jobs.rename_task(call.hooks.task)
        args = scope.begin(call)
        return _copy_context_with(variables).run(self._call, call, args, scope.first)

    def _start(self, function: Callable[..., Any], context: Context, call: LoadedCall, running: Running) -> Variables:
        """Run an `around_worker` hook up to its `yield`, and return the variables that it has set in `context`."""
        earlier = dict(context)
        try:
            with _outside_time_limit(running), shipped_programs.load_support().preparing_worker(running):
                self._hooks.start_in(context, make_hook(function, is_worker_hook=True))
        except Exception as error:
            if call.is_final():
                raise FinalError from error
            raise
        return {
            variable: value
            for variable, value in context.items()
            if variable not in earlier or earlier[variable] is not value
        }

    def _call(self, call: LoadedCall, args: Sequence[Any], running: Running) -> Any:
        """Call the task's function inside its `around_job` hooks, which run in the event loop if it does."""
        assert call.hooks is not None
        job_hooks = [make_hook(function, is_worker_hook=False) for function in call.hooks.around_job]
        invoke = partial(call.function, *args, **call.kwargs)
        job = running.first_job()
        if inspect.iscoroutinefunction(call.function):
            return self._await_result(self._hooks.acall(job, lambda: end_steps_on_failure(invoke()), job_hooks))
        return self._hooks.call(job, lambda: self._await_result(invoke()), job_hooks)


def _copy_context_with(variables: Variables) -> Context:
    context = copy_context()
    for variable, value in variables.items():
        context.run(variable.set, value)
    return context


@contextmanager
def _outside_time_limit(running: Running) -> Iterator[None]:
    """Keep a block from counting for the job's time limit, because a pool starts its hooks before it takes a job."""
    restart_clock = running.origin.restart_clock
    if restart_clock is None or TIME_LIMIT not in running.headers:
        yield
        return

    has_ended = threading.Event()

    def restart_until_end() -> None:
        while not has_ended.wait(RESTART_INTERVAL_S):
            restart_clock()

    thread = threading.Thread(target=restart_until_end, name="penstock hook start", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()

"""The hooks `around_job` and `around_worker`, which run around each job and around a worker's lifetime.

The decorators only register a hook. A process that runs jobs has a `Hooks` object, which adopts the registered hooks
after the tasks are imported. That object also keeps the context variables with which each job starts.
"""

import inspect
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from contextvars import Context, copy_context
from functools import cached_property
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ...common.errors import InvalidArgument, shown
from .callables import signature_of
from .current_job import CurrentJob

if TYPE_CHECKING:
    import asyncio


class Hook(NamedTuple):
    """A registered hook. `open` returns a synchronous or asynchronous context manager."""

    function: Callable[..., Any]
    open: Callable[..., Any]
    is_worker_hook: bool = False


registered: Final[list[Hook]] = []
# Adapters add functions that return a context manager for each call of a handler. In an event loop, it must be async.
around_messages: Final[list[Callable[[], Any]]] = []


def around_job[F: Callable[..., Any]](function: F) -> F:
    """Register a generator function that runs around each job of the pool. The task runs at its `yield`.

    ```python
    @penstock.around_job
    def fresh_connections(job):
        close_old_connections()
        yield
    ```

    Define the hook in your tasks module, or in a module that it imports. Hooks nest in the order of their definition,
    with the first one outermost. If the task raises an exception, the `yield` raises it too. A hook can raise a
    different exception, such as `RetryLater`, but the job fails even if the hook suppresses the exception.

    A plain hook runs in the job's thread, or in its event loop if the task is a coroutine. An `async def` hook runs in
    the worker's event loop. For a batch task, hooks run once around each call, and get its first job. For an MPI task,
    they run on every rank.

    Args:
        function: A generator function that takes the `CurrentJob` and yields exactly once.

    Returns:
        The function, unchanged.

    Raises:
        InvalidArgument: The function is not a generator function with one parameter.
    """
    _register(function, "around_job", ("job",))
    return function


def around_worker[F: Callable[..., Any]](function: F) -> F:
    """Register a generator function that runs once in each worker process. All jobs run at its `yield`.

    Each job starts with the context variables as they were after the import and these hooks. The code after the `yield`
    runs when the process stops in an orderly way, and has 5 seconds to finish. It does not run if the process is
    killed.

    Args:
        function: A generator function without parameters that yields exactly once. It may be defined with `async def`.

    Returns:
        The function, unchanged.

    Raises:
        InvalidArgument: The function is not a generator function without parameters.
    """
    _register(function, "around_worker", ())
    return function


def _register(function: Any, decorator: str, parameters: tuple[str, ...]) -> None:
    """Register a hook. Raises InvalidArgument unless it is a generator function that takes these parameters.

    `decorator` is the name of the decorator, for error messages.
    """
    name = getattr(function, "__name__", "hook")
    example = f"write `@penstock.{decorator}` above `def {name}({', '.join(parameters)}):` with one `yield` in its body"

    inner = inspect.unwrap(function) if callable(function) else None
    if not (inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner)):
        raise InvalidArgument(f"{decorator} got {shown(function)}, which is not a generator function", example)
    try:
        signature_of(function).bind(*parameters)
    except TypeError:
        raise InvalidArgument(f"{name} does not take the arguments of an {decorator} hook", example) from None

    # Only an `around_worker` hook has no parameters.
    registered.append(make_hook(function, is_worker_hook=not parameters))


def make_hook(function: Callable[..., Any], is_worker_hook: bool) -> Hook:
    """Return the hook for a generator function, which may be decorated."""

    def open(*arguments: Any) -> Any:
        """Call the hook, and return its generator as a context manager."""
        hook_result = function(*arguments)
        if inspect.isasyncgen(hook_result):
            return asynccontextmanager(lambda: hook_result)()
        if inspect.isgenerator(hook_result):
            return contextmanager(lambda: hook_result)()
        return hook_result  # The function is already decorated with `@contextmanager`.

    return Hook(function, open, is_worker_hook)


class Hooks:
    """The hooks of a process. `runner` has the event loop in which asynchronous hooks run.

    `context` has the context variables as they were after the import and the `around_worker` hooks.
    """

    def __init__(self, applies: Callable[[Hook], bool] = lambda hook: True, runner: Any = None) -> None:
        """Create an object without hooks. `adopt` adds the registered hooks for which `applies` returns True."""
        self.job_hooks: list[Hook] = []
        self.context = copy_context()
        self._applies = applies
        self._adopted_count = 0  # How many entries of `registered` have been looked at.
        self._thread = threading.get_ident()  # The thread that may run the event loop, or 0 for none.
        if runner is not None:  # Another thread runs its loop.
            self.runner = runner
            self._thread = 0
        self._worker_stack = ExitStack()  # The open `around_worker` hooks.

    @cached_property
    def runner(self) -> asyncio.Runner:
        import asyncio  # A worker that has only synchronous tasks starts faster without it.

        return asyncio.Runner()

    def adopt(self) -> None:
        """Take over the hooks that were registered since the last call. Errors from `around_worker` hooks propagate.

        An `around_worker` hook runs up to its `yield` now. An `around_job` hook is added to `job_hooks`.
        """
        while self._adopted_count < len(registered):
            hook = registered[self._adopted_count]
            if self._applies(hook):
                if hook.is_worker_hook:
                    with _explain_yield_errors(hook):
                        self._worker_stack.enter_context(self._make_synchronous(hook.open()))
                else:
                    self.job_hooks.append(hook)
            self._adopted_count += 1

        # Jobs start with the context variables that the hooks have set.
        self.context = copy_context()

    def start_in(self, context: Context, hook: Hook) -> None:
        """Run an `around_worker` hook up to its `yield` in `context`. `close` finishes it in the same context."""
        stack = ExitStack()
        with _explain_yield_errors(hook):
            context.run(lambda: stack.enter_context(self._make_synchronous(hook.open())))
        self._worker_stack.callback(context.run, stack.close)

    def close(self) -> None:
        """Finish the `around_worker` hooks, and close the event loop."""
        try:
            self._worker_stack.close()
        finally:
            if "runner" in vars(self):
                self.runner.close()

    def call[T](self, job: CurrentJob, function: Callable[[], T], hooks: Sequence[Hook] | None = None) -> T:
        """Call a function inside the `around_job` hooks, and return its result.

        Each recursive call enters the first of `hooks`, which are all job hooks by default.
        """
        hooks = self.job_hooks if hooks is None else hooks
        if not hooks:
            return function()

        with _explain_yield_errors(hooks[0]), self._make_synchronous(hooks[0].open(job)):
            try:
                return self.call(job, function, hooks[1:])
            except BaseException as error:
                task_error = error
                raise
        raise task_error  # a hook suppressed the error, but the job still has no result

    async def acall[T](
        self, job: CurrentJob, function: Callable[[], Awaitable[T]], hooks: Sequence[Hook] | None = None
    ) -> T:
        """Await a function inside the `around_job` hooks, all of them in the current asyncio task.

        Each recursive call enters the first of `hooks`, which are all job hooks by default.
        """
        hooks = self.job_hooks if hooks is None else hooks
        if not hooks:
            return await function()

        with _explain_yield_errors(hooks[0]):
            async with AsyncExitStack() as stack:
                manager = hooks[0].open(job)
                if hasattr(manager, "__aenter__"):
                    await stack.enter_async_context(manager)
                else:
                    stack.enter_context(manager)
                try:
                    return await self.acall(job, function, hooks[1:])
                except BaseException as error:
                    task_error = error
                    raise
        raise task_error  # a hook suppressed the error, but the job still has no result

    def _make_synchronous(self, manager: Any) -> Any:
        if not hasattr(manager, "__aenter__"):
            return manager
        return _SyncAdapter(manager, self.runner.get_loop(), runs_loop=threading.get_ident() == self._thread)


@contextmanager
def _explain_yield_errors(hook: Hook) -> Iterator[None]:
    """Replace `contextlib`'s "generator didn't yield" and "didn't stop" errors with an error that names the hook."""
    try:
        yield
    except RuntimeError as error:
        if str(error).startswith("generator didn't "):
            raise RuntimeError(f"the hook {hook.function.__name__} must yield exactly once") from None
        raise


class _SyncAdapter:
    """An adapter that runs an asynchronous context manager around synchronous code.

    A single asyncio task enters and leaves the manager, as task groups and timeouts require. With `runs_loop`, the
    calling thread runs the loop while it waits. Otherwise the main thread must be running the loop.
    """

    def __init__(self, manager: Any, loop: asyncio.AbstractEventLoop, runs_loop: bool) -> None:
        self._manager = manager
        self._loop = loop
        self._runs_loop = runs_loop
        self._entered: Future[Context] = Future()
        self._exit_requested: Future[tuple[Any, Any, Any]] = Future()
        self._exited: Future[bool] = Future()

    def __enter__(self) -> None:
        self._loop.call_soon_threadsafe(self._start)  # the callback gets a copy of this context
        for variable, value in self._wait(self._entered).items():
            variable.set(value)

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        self._exit_requested.set_result((error_type, error, trace))
        return self._wait(self._exited)

    def _start(self) -> None:
        self._task = self._loop.create_task(self._enter_and_exit())

    async def _enter_and_exit(self) -> None:
        """Enter the manager, wait until `__exit__` is called, and leave the manager.

        The futures `_entered` and `_exited` pass the outcomes, or the exceptions, to the synchronous side.
        """
        import asyncio

        try:
            await self._manager.__aenter__()
        except BaseException as error:
            self._entered.set_exception(error)
            return
        self._entered.set_result(copy_context())

        try:
            try:
                exc_info = await asyncio.shield(asyncio.wrap_future(self._exit_requested))
            # An asyncio timeout inside the hook has fired. Pass the cancellation to the hook's `__aexit__`.
            except asyncio.CancelledError as error:
                exc_info = type(error), error, error.__traceback__
            self._exited.set_result(await self._manager.__aexit__(*exc_info))
        except BaseException as error:
            self._exited.set_exception(error)

    def _wait[T](self, future: Future[T]) -> T:
        if self._runs_loop:
            done = self._loop.create_future()
            future.add_done_callback(lambda _: done.set_result(None))
            self._loop.run_until_complete(done)
        return future.result()

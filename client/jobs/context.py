"""The hook `on_enqueue`, through which an application gives each new job the context of the code that submits it."""

import inspect
from collections.abc import Callable, Mapping
from typing import Any, Final

from ...common.errors import InvalidArgument, shown
from ...protocol.headers import OWN_TENANT
from ...protocol.message_options import PROPERTIES
from .. import types
from ..types.headers import build_header


class NewJob:
    """A job that is about to be submitted, as an `on_enqueue` hook sees it.

    Attributes:
        queue: The name of the job's queue.
        task: The name of the task, or `None` if the job names none.
        headers: The job's headers. The hook may add more.
    """

    __slots__ = ("_has_set_tenant", "_tenant", "headers", "queue", "task")

    def __init__(
        self, queue: str, task: str | None, headers: dict[str, Any], tenant: str | int | types.UUID | None
    ) -> None:
        self.queue = queue
        self.task = task
        self.headers = headers
        self._tenant = tenant
        self._has_set_tenant = False

    @property
    def tenant(self) -> str | int | types.UUID | None:
        """The job's tenant, or `None`. The hook may set it."""
        return self._tenant

    @tenant.setter
    def tenant(self, tenant: str | int | types.UUID | None) -> None:
        self._tenant = tenant
        self._has_set_tenant = True


hooks: Final[list[Callable[[NewJob], object]]] = []
# Calls a function that runs the hooks, and is told whether the job has the option `tenant`. Django's adapter replaces
# it, to choose the thread and the schema.
call_hooks: Callable[[Callable[[], None], bool], object] = lambda run_all, has_tenant: run_all()  # noqa: E731

# Returns whether a tenant's job may have started this thread. A process that runs jobs replaces it.
is_thread_of_tenant: Callable[[], bool] = bool


def on_enqueue[F: Callable[["NewJob"], object]](function: F) -> F:
    """Register a function that runs whenever this process submits jobs. It may set their headers and their tenant.

    ```python
    @penstock.on_enqueue
    def add_context(job):
        job.tenant = current_customer.get()
        job.headers["request-id"] = request_id.get()
    ```

    The hook runs in the caller's context, once for a whole array or `map`. A header or tenant that the
    caller has given as an option wins. If the hook raises an exception, nothing is submitted.

    A new thread does not get the values of context variables, so start it with `contextvars.copy_context().run`. Give
    the tenant's variable no default, so that the hook fails in a thread that lacks it. If the hook sets the tenant to
    `None` in such a thread while a tenant's job is running, the submission raises `InvalidArgument`.

    In a process with such a hook, jobs of different tenants never share a call of a batch task. The headers that a hook
    adds have no effect on which results are reused.

    Args:
        function: A plain function that takes a `NewJob`.

    Returns:
        The function, unchanged.

    Raises:
        InvalidArgument: The function is a coroutine function or a generator function.
    """
    inner = inspect.unwrap(function) if callable(function) else None
    kinds = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    if inner is None or any(is_kind(inner) for is_kind in kinds):
        raise InvalidArgument(
            f"on_enqueue got {shown(function)}, which is not a plain function",
            "write `@penstock.on_enqueue` above `def add_context(job):`, without `async` or `yield`",
        )
    hooks.append(function)
    return function


def run_hooks(queue: str, task: str | None, options: Mapping[str, Any]) -> tuple[Mapping[str, Any], dict[str, Any]]:
    """Run the `on_enqueue` hooks for some jobs, and return the jobs' options and the headers to add.

    A header or tenant in `options` takes precedence over what a hook sets. Raises InvalidArgument, or what a hook
    raises.
    """
    # Let the hooks change a copy of the caller's headers. `build_header` validates headers, and returns None if there
    # are none.
    explicit_headers = build_header(options.get("headers"), None) or {}
    tenant = options.get("tenant")
    job = NewJob(queue, task, {**explicit_headers}, tenant)

    def run_all() -> None:
        for hook in hooks:
            hook(job)

    call_hooks(run_all, tenant is not None)
    if tenant is None and job._has_set_tenant and job.tenant is None and is_thread_of_tenant():
        raise InvalidArgument(
            "on_enqueue has found no tenant in this thread while a tenant's job is running, because a thread does not "
            "get the context variables of the code that uses it",
            "pass them on, as in `pool.submit(contextvars.copy_context().run, function)`, or give the option tenant",
        )

    # Keep only what the hooks have added, so that the caller's own values win.
    added_headers = {
        name: value for name, value in (build_header(job.headers, None) or {}).items() if name not in explicit_headers
    }
    tenant = job.tenant if tenant is None else tenant
    if tenant is not None:
        # Validate the tenant, and record it both in a header and as an option.
        added_headers[OWN_TENANT] = tenant = PROPERTIES["tenant"].item_kind.pack(tenant, "tenant")
        options = {**options, "tenant": tenant}
    return options, added_headers

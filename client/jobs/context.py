"""The hook `on_enqueue`, through which an application gives each new job the context of the code that submits it."""

import inspect
import operator
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from ...common.errors import InvalidArgument, shown
from ...common.warnings import warn_once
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
        tenant: The job's tenant, or `None`. The hook may set it.
    """

    __slots__ = ("headers", "queue", "task", "tenant")

    def __init__(
        self, queue: str, task: str | None, headers: dict[str, Any], tenant: str | int | types.UUID | None
    ) -> None:
        self.queue = queue
        self.task = task
        self.headers = headers
        self.tenant = tenant


hooks: Final[list[Callable[[NewJob], object]]] = []
call_hook: Callable[[Callable[[], object]], object] = operator.call  # Django's adapter chooses the thread.
RANDOM: Final = re.compile(r"[0-9a-f-]{24}")  # An id with such a part, as in a UUID, is unique among all tenants.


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

    In a process with such a hook, jobs of different tenants never share a stored result or a call of a batch task. The
    headers that a hook adds have no effect on which results are reused.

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
    for hook in hooks:
        call_hook(partial(hook, job))

    # Keep only what the hooks have added, so that the caller's own values win.
    added_headers = {
        name: value for name, value in (build_header(job.headers, None) or {}).items() if name not in explicit_headers
    }
    tenant = job.tenant if tenant is None else tenant
    if tenant is not None:
        # Validate the tenant, and record it both in a header and as an option.
        added_headers[OWN_TENANT] = tenant = PROPERTIES["tenant"].item_kind.pack(tenant, "tenant")
        options = {**options, "tenant": tenant}

        # Warn about an id or idempotency key that another tenant might use, too, because it has neither the tenant's
        # name nor a random part. Of `ids`, only the first is checked.
        ids = options["ids"][:1] if isinstance(options.get("ids"), list | tuple) else ()
        for unique_key in map(str, filter(None, [options.get("id"), options.get("once"), *ids])):
            if str(tenant) not in unique_key and not RANDOM.search(unique_key):
                warn_once(f"all tenants share the ids of {task or queue}, so put the tenant into `id` and `once`")
    return options, added_headers

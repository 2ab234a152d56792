"""Shows the `on_enqueue` hooks the schema of django-tenants that their caller has chosen, or refuses the job.

The hooks run in the thread that has the caller's database connections. A connection whose schema nobody has set gets
the caller's schema while they run. If the schema is in doubt, a hook that asks for it raises an error.
"""

import threading
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import Context
from functools import partial
from typing import Any, Final

from django.db import connections
from django.utils.connection import ConnectionProxy

from ...common.errors import InvalidArgument
from . import schema_choices
from .event_loop import in_request, is_in_loop
from .schema_choices import Tenants, get_chosen, is_public, is_untouched

THREAD_HINT: Final = (
    "pass `schema = connection.schema_name` to the thread, and write there `with schema_context(schema): "
    "task.enqueue()`, also for the public schema"
)
COROUTINE_HINT: Final = (
    "choose the schema and enqueue the job in one function, as in `with schema_context(schema): task.enqueue()`, "
    "and call it with sync_to_async from a coroutine"
)


def call_hooks_in_schema(run_hooks: Callable[[], object], has_tenant: bool) -> None:
    """Run the `on_enqueue` hooks in the caller's schema. `has_tenant` says that the caller has given the option."""
    is_main = threading.current_thread() is threading.main_thread() and not is_in_loop()
    in_request(partial(_call_in_schema, run_hooks, get_chosen(), is_main, has_tenant))


def _call_in_schema(run_hooks: Callable[[], object], chosen: Tenants | None, is_main: bool, has_tenant: bool) -> None:
    with ExitStack() as stack:
        for connection in connections.all():
            if not hasattr(connection, "set_tenant"):
                continue
            alias = connection.alias
            if chosen and alias in chosen and is_untouched(connection):
                # The switches run in contexts of their own, so that they do not count as the caller's choices.
                stack.callback(Context().run, connection.set_tenant, connection.tenant)
                Context().run(connection.set_tenant, chosen[alias])
            elif not has_tenant and (doubt := _find_doubt(connection, chosen, is_main)) is not None:
                stack.callback(connections.__setitem__, alias, connection)
                connections[alias] = _DoubtfulConnection(connection, doubt)
        run_hooks()


def _find_doubt(connection: Any, chosen: Tenants | None, is_main: bool) -> InvalidArgument | None:
    """Return the reason why the schema of a connection may not be the caller's, or None if it is."""
    schema = connection.schema_name
    if chosen and (tenant := chosen.get(connection.alias)) is not None:
        if tenant.schema_name == schema:
            return None
        return InvalidArgument(
            f"the job's schema is unclear: its caller has chosen {tenant.schema_name!r}, but runs its queries in "
            f"{schema!r}, because Django runs the queries of coroutines on the connection of another thread",
            COROUTINE_HINT,
        )

    if is_main:  # No other caller shares this connection.
        return None
    if not is_public(schema):
        return InvalidArgument(
            f"the job's schema is unclear: its caller has chosen none, and other code has left {schema!r} on the "
            "connection of this thread",
            COROUTINE_HINT,
        )
    if chosen is None and schema_choices.has_used_tenant:
        return InvalidArgument(
            "the job's schema is unknown, because a thread does not get the schema of the code that uses it",
            THREAD_HINT,
        )
    return None


class _DoubtfulConnection(ConnectionProxy):
    """A connection that raises an error instead of telling its schema. Hooks that do not ask for it still work."""

    def __init__(self, connection: Any, doubt: InvalidArgument) -> None:
        super().__init__({connection.alias: connection}, connection.alias)
        object.__setattr__(self, "_doubt", doubt)  # The proxy passes other assignments on.

    def __getattr__(self, name: str) -> Any:
        if name in ("schema_name", "tenant"):
            raise self._doubt
        return super().__getattr__(name)

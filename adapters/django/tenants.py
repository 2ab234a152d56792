"""Keeps the schema of django-tenants when a coroutine enqueues a job.

A schema belongs to a connection. A coroutine, the synchronous code around its `asyncio.run`, and the thread that runs
its queries each have connections of their own, and the `on_enqueue` hooks see only one of these sets.
"""

from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any

from django.conf import settings
from django.db import connections

from ...common.warnings import warn_once


def get_tenants() -> dict[str, Any]:
    """Return the tenant of each of the caller's connections that is not in the public schema."""
    public = getattr(settings, "PUBLIC_SCHEMA_NAME", "public")
    initialized = connections.all(initialized_only=True)
    return {
        connection.alias: connection.tenant
        for connection in initialized
        if hasattr(connection, "set_tenant") and connection.schema_name != public
    }


def warn_of_outer_schema() -> None:
    """Say that a job gets the schema from around the event loop. The coroutine may have chosen another."""
    if any(hasattr(connection, "set_tenant") for connection in connections.all(initialized_only=True)):
        warn_once(
            "a job from inside asyncio.run gets the schema of the code around that call, whichever schema the "
            "coroutine's queries use: with async_to_sync instead of asyncio.run, they share one schema"
        )


def with_tenants[T](function: Callable[[], T], outer_tenants: Mapping[str, Any], loop_tenants: Mapping[str, Any]) -> T:
    """Call a function with the tenants from outside the event loop, unless this thread has tenants of its own.

    Both mappings give the tenant for each database alias: `outer_tenants` for the code around `asyncio.run`, and
    `loop_tenants` for the coroutine. The `loop_tenants` only cause a warning, because concurrent requests may share a
    coroutine's connections.
    """
    with ExitStack() as stack:
        # Switch the connections that are in the public schema to the outer tenant, until the function has returned.
        for alias in outer_tenants.keys() - get_tenants().keys():
            stack.callback(connections[alias].set_tenant, connections[alias].tenant)
            connections[alias].set_tenant(outer_tenants[alias])
            warn_of_outer_schema()

        # Warn if a connection ends up in another schema than the caller has chosen. The coroutine's choice counts
        # over the choice of the code around it.
        for alias, tenant in {**outer_tenants, **loop_tenants}.items():
            if (schema := connections[alias].schema_name) != tenant.schema_name:
                warn_once(
                    f"a coroutine runs its queries and on_enqueue hooks in the schema {schema!r}, not in "
                    f"{tenant.schema_name!r}: choose the schema and enqueue the job inside sync_to_async"
                )
        return function()

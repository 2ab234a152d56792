"""The hooks that give each job and message usable database connections, as Django does for each request."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from contextvars import ContextVar
from typing import Any, Final

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.db import connections

from ...compute.tasks.current_job import CurrentJob
from ...compute.tasks.hooks import Hook
from .schema_choices import start_in_public

# The connections of a `TestCase`, whose rows no other connection can see.
_test_connections: Final = ContextVar[Sequence[Any]]("penstock test connections", default=())


def is_allowed(alias: str) -> bool:
    """Return False if the running test has not named this database, so that Django refuses its queries."""
    return not hasattr(connections[alias].cursor, "wrapped")


def close_stale_connections() -> None:
    """Close this thread's broken or expired database connections, unless they are in a transaction, as in tests."""
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block and is_allowed(connection.alias):
            connection.queries_log.clear()
            connection.close_if_unusable_or_obsolete()


@contextmanager
def using(borrowed: Sequence[Any]) -> Iterator[None]:
    """Within the block, let this thread or asyncio task use database connections that another one has opened."""
    previous = {existing.alias: existing for existing in connections.all(initialized_only=True)}
    for connection in borrowed:
        connection.inc_thread_sharing()  # Otherwise Django refuses to use a connection from another thread.
        connections[connection.alias] = connection
    try:
        yield
    finally:
        # Give back the borrowed connections, and restore those that this thread had before.
        for connection in borrowed:
            connection.dec_thread_sharing()
            if connection.alias in previous:
                connections[connection.alias] = previous[connection.alias]
            else:
                del connections[connection.alias]


@contextmanager
def _refresh_in_thread() -> Iterator[None]:
    close_stale_connections()
    try:
        yield
    finally:
        close_stale_connections()


@asynccontextmanager
async def _refresh_in_loop() -> AsyncIterator[None]:
    """Give the job a thread of its own for the asynchronous ORM, as Django gives one to each ASGI request.

    The event loop gets the same connection objects, so that what a hook sets on them, such as a schema, applies.
    """
    # Reuse the connections of a running `TestCase`, and create new ones for all other databases.
    test_by_alias = {test_connection.alias: test_connection for test_connection in _test_connections.get()}
    job_connections = [connections.create_connection(alias) for alias in connections if alias not in test_by_alias]
    async with ThreadSensitiveContext():
        borrowed = [*test_by_alias.values(), *job_connections]
        with using(borrowed):
            # Install the connections in the ORM's thread too. `in_thread` is closed there, with the job's connections.
            await sync_to_async((in_thread := ExitStack()).enter_context)(using(borrowed))
            for connection in job_connections:
                in_thread.callback(connection.close)
            try:
                yield
            finally:
                await sync_to_async(in_thread.close)()


def fresh_connections(job: CurrentJob | None = None) -> Any:
    start_in_public()
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return _refresh_in_thread()
    return _refresh_in_loop()


@contextmanager
def test_connections() -> Iterator[None]:
    """Remember the connections of a running `TestCase` for the coroutines of this worker."""
    _test_connections.set(
        [connection for connection in connections.all(initialized_only=True) if connection.in_atomic_block]
    )
    yield


HOOKS: Final = Hook(test_connections, test_connections, True), Hook(fresh_connections, fresh_connections)

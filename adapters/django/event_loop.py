"""Passes work between an event loop and the thread in which Django runs the queries of its coroutines."""

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Executor, wait
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any, Final, cast
from weakref import WeakKeyDictionary

from asgiref.sync import AsyncToSync, SyncToAsync, async_to_sync, sync_to_async
from django.db import connections

from ...common.errors import Timeout
from ...compute.tasks.current_job import cancellable
from .schema_choices import drop_inherited

BUSY_TIMEOUT_S: Final = 5.0

# The database connections of each thread, by alias. Django shows a thread only its own connections.
_connections_by_thread = WeakKeyDictionary[threading.Thread, dict[str, Any]]()


def record_connection(connection: Any, **_: Any) -> None:
    """Remember which thread has opened a database connection. This receives Django's signal `connection_created`."""
    _connections_by_thread.setdefault(threading.current_thread(), {})[connection.alias] = connection


def is_in_loop() -> bool:
    """Return whether this thread runs an event loop, where Django refuses queries."""
    return asyncio._get_running_loop() is not None


def can_query() -> bool:
    """Return whether this thread runs queries itself. A coroutine does so only where it is allowed, as in notebooks."""
    if not is_in_loop():
        return True
    return bool(os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE") and connections.all(initialized_only=True))


def _find_query_thread() -> Executor | None:
    """Return the executor that `sync_to_async` would use, or None if it has no thread yet."""
    if (caller_executor := getattr(AsyncToSync.executors, "current", None)) is not None:
        return cast(Executor, caller_executor)
    request = SyncToAsync.thread_sensitive_context.get(None)
    pool = SyncToAsync.context_to_thread_executor.get(request) if request else SyncToAsync.single_thread_executor
    return pool if pool is not None and pool._threads else None


@contextmanager
def _hide_loop() -> Iterator[None]:
    """Reveal the database connections of the synchronous code that has called `asyncio.run`."""
    loop = asyncio.get_running_loop()
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)


def _has_connections(thread: Executor | None) -> bool:
    """Return whether this thread has a transaction, or is itself the `thread` that runs the queries."""
    blocks = (block for connection in connections.all(initialized_only=True) for block in connection.atomic_blocks)
    return threading.current_thread() in _list_threads(thread) or not all(block._from_testcase for block in blocks)


def _list_threads(executor: Executor | None) -> list[threading.Thread]:
    """Return the threads of a thread pool, or the thread that has called `async_to_sync`."""
    return [*filter(None, (*getattr(executor, "_threads", ()), getattr(executor, "_work_thread", None)))]


def _is_in_transaction(executor: Executor | None) -> bool:
    """Return whether another thread, which runs the queries, is in an `atomic` block that is not a `TestCase`'s."""
    return any(
        not block._from_testcase
        for thread in _list_threads(executor)
        for connection in [*_connections_by_thread.get(thread, {}).values()]
        for block in [*connection.atomic_blocks]
    )


async def await_in_request[T](function: Callable[[], T]) -> T:
    """Call a function where the caller's database connections are. Unlike `in_request`, let the event loop go on."""
    if can_query():
        return function()

    # Run the function here if this thread has the connections, as when a transaction surrounds `asyncio.run`.
    thread = _find_query_thread()
    with _hide_loop():
        if _has_connections(thread):
            return function()
    # Otherwise run it in the thread in which Django runs the queries of coroutines.
    drop_inherited()
    return cast(T, await sync_to_async(function)())


def in_request[T](function: Callable[[], T], is_optional: bool = False) -> T:
    """Call a function where the caller's database connections are, which for a coroutine is another thread.

    This is `sync_to_async` for code that cannot await. That thread may be waiting for the blocked event loop, so raise
    Timeout if it does not start the function within `BUSY_TIMEOUT_S`. With `is_optional`, the function then runs in
    this thread instead, unless the other thread is in a transaction.
    """
    if can_query():
        return function()

    # Run the function here if this thread has the connections, as when a transaction surrounds `asyncio.run`.
    thread = _find_query_thread()
    with _hide_loop():
        if _has_connections(thread):
            return function()

    # Otherwise pass it to the thread that runs the queries. If there is none, `future` is None and it runs here.
    try:
        future = None if thread is None else thread.submit(copy_context().run, function)
    except RuntimeError:  # The request is over.
        future = None

    # `cancel` succeeds only if the function has not started. Once it has started, wait for its result.
    if future is not None and not wait([future], BUSY_TIMEOUT_S).done and future.cancel():
        if not is_optional or _is_in_transaction(thread):
            raise Timeout("the thread with the database connections is busy", "write `await task.aenqueue(...)`")
        future = None

    return function() if future is None else future.result()


def run_in(loop: asyncio.AbstractEventLoop, awaitable: Awaitable[Any]) -> Any:
    """Await a task in its worker's event loop, so that its connections to services outlive the job.

    Return the task's result. Its `sync_to_async` calls, and so its queries, run in the calling thread.
    """
    finished = threading.Event()
    thread = None if loop.is_running() else threading.Thread(target=_run_loop, args=[loop, finished], daemon=True)

    # `async_to_sync` uses the loop that has called this thread, and otherwise creates a loop for this call alone. So
    # pretend that `loop` is that caller, in asgiref's thread-local state.
    caller = SyncToAsync.threadlocal
    saved_state = {**vars(SyncToAsync.threadlocal)}
    caller.main_event_loop = loop
    caller.main_event_loop_pid = os.getpid()

    # If nobody is running the loop, run it in a helper thread, and wait until it has started.
    if thread is not None:
        started = threading.Event()
        loop.call_soon(started.set)
        thread.start()
        started.wait()

    try:
        return async_to_sync(cancellable)(awaitable)
    finally:
        # Restore asgiref's state, and stop the helper thread.
        vars(caller).clear()
        vars(caller).update(saved_state)
        if thread is not None:
            loop.call_soon_threadsafe(finished.set)
            loop.call_soon_threadsafe(loop.stop)
            thread.join()


def _run_loop(loop: asyncio.AbstractEventLoop, finished: threading.Event) -> None:
    while not finished.is_set():  # A task may stop the loop itself, or raise SystemExit through it.
        try:
            loop.run_forever()
        except SystemExit, KeyboardInterrupt:
            continue  # The task keeps its exception, which its awaiter gets.

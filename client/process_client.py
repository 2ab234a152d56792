"""The default client of a process, through which `task.enqueue` submits jobs.

Threads share one client, and each event loop has an asynchronous client of its own. Both connect on first use, and
again after a fork or a change of the settings.
"""

import atexit
import logging
import os
import threading
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final, Protocol

from ..common.errors import InvalidArgument, PenstockError
from ..common.signatures import read_signature
from .base_client import BaseClient
from .client import Client
from .connection.forks import after_fork_in_child, notice_fork
from .factory import connect, connect_async
from .messages import at_exit
from .types.guesses import refuse_option

if TYPE_CHECKING:
    import asyncio

    from .async_client import AsyncClient
    from .jobs.spec import JobSpec

log = logging.getLogger("penstock")

RETRY_FOR: Final = "4s"  # a web request should fail soon while the broker is down
_VARIABLES: Final = ("PENSTOCK_ENDPOINT", "PENSTOCK_TOKEN", "PENSTOCK_TOKEN_FILE")

type Connecting = tuple[object, Future[Client]]  # (the settings, a future for the client that uses them)


class Outbox(Protocol):
    """An interface for holding jobs back until a database transaction commits.

    `store` returns None if no transaction is active. `astore` also returns the spec after the `on_enqueue` hooks.
    """

    def store(self, spec: JobSpec, args: Any) -> Any: ...
    async def astore(self, spec: JobSpec, args: Any) -> tuple[JobSpec, Any]: ...


class Defaults:
    """The default clients of this process.

    `settings` holds the arguments for `connect`, or the application's own client.
    """

    def __init__(self) -> None:
        self.settings: Mapping[str, Any] | Client = {}
        self.outbox: Outbox | None = None
        self.test_clocks: list[Callable[[], float]] = []  # The clocks of the open test brokers, in seconds.
        self._reset()
        after_fork_in_child(self._reset)
        atexit.register(self.close)

    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._client: Connecting | None = None
        self._clients_by_loop: dict[asyncio.AbstractEventLoop, tuple[object, asyncio.Future[AsyncClient], object]] = {}

    def _settings_key(self) -> object:
        """Return a value that changes whenever the settings or the environment variables for `connect` change."""
        return self.settings, *map(os.environ.get, _VARIABLES)

    def client(self) -> Client:
        """Return the default client, connecting if needed.

        Threads that call this while the client is connecting wait for the same attempt, and get the same error.
        """
        notice_fork()
        settings = self.settings
        key = self._settings_key()
        if isinstance(settings, Client):
            return settings

        with self._lock:
            old = self._client  # (the settings, a future for the client), or None
            # Connect again if the settings have changed, or if the client has failed or was closed.
            is_new = old is None or old[0] != key or _is_broken(old[1])
            if old is None or is_new:  # This is the same as `is_new`.
                self._client = key, Future()
            assert self._client is not None
            connecting = self._client[1]

        # Connect outside the lock. Other threads wait for the future.
        if is_new:
            try:
                client = connect(**{"retry_for": RETRY_FOR, **settings})
                _make_impatient(client, settings)
                connecting.set_result(client)
            except BaseException as error:
                connecting.set_exception(error)
            if old is not None:  # Close the replaced client, once its own attempt to connect has ended.
                old[1].add_done_callback(_close)
        return connecting.result()

    async def async_client(self) -> AsyncClient:
        """Return the default AsyncClient of the running event loop, connecting if needed."""
        import asyncio

        notice_fork()
        loop = asyncio.get_running_loop()
        key = self._settings_key()
        entry = self._clients_by_loop.get(loop)  # (the settings, a future for the client, the generator that owns it)
        if entry is None or entry[0] != key or _is_broken(entry[1]):
            # Forget the clients of closed loops, and connect again.
            for other_loop in [*self._clients_by_loop]:
                if other_loop.is_closed():
                    self._clients_by_loop.pop(other_loop, None)
            # The generator yields the client, and closes it when the event loop shuts down. The entry keeps the
            # generator alive.
            generator = _keep_client_open(self.settings)
            entry = self._clients_by_loop[loop] = key, asyncio.ensure_future(anext(generator)), generator
        # Other tasks wait for the same future, so cancelling this task must not cancel it.
        return await asyncio.shield(entry[1])

    def change(self, settings: Mapping[str, Any] | Client, client: Connecting | None = None) -> Callable[[], None]:
        """Switch to other settings, and return a function that restores the previous settings and client."""
        with self._lock:
            previous = (self.settings, self._client)
            self.settings = settings
            self._client = client

        def restore() -> None:
            self.close()
            self.change(*previous)

        return restore

    def close(self) -> None:
        notice_fork()
        with self._lock:
            old = self._client
            self._client = None
        if old is not None:
            old[1].add_done_callback(_close)


defaults: Final = Defaults()


def _make_impatient(client: Client | AsyncClient, settings: Mapping[str, Any]) -> None:
    """Let submissions fail soon in an outage. A program that waits for a result is in no such hurry."""
    client._connection.is_impatient = True
    client._connection.has_patient_waits = "retry_for" not in settings


def _is_broken(connecting: Future[Any] | asyncio.Future[Any]) -> bool:
    if not connecting.done():
        return False
    return connecting.cancelled() or bool(connecting.exception() or connecting.result()._connection.dead)


def _close(connecting: Future[Client]) -> None:
    if connecting.exception() is None:
        client = connecting.result()
        with _closing_unseen(client):
            client.close()


@contextmanager
def _closing_unseen(client: Client | AsyncClient) -> Iterator[None]:
    """Surround the closing of a default client. Nobody can catch its errors, so lost messages fail the process."""
    with at_exit.recording_losses(client._connection):
        try:
            yield
        except PenstockError as error:
            log.warning("closing the default client has failed: %s", error)


async def _keep_client_open(settings: Mapping[str, Any] | Client) -> AsyncGenerator[AsyncClient]:
    """Yield an AsyncClient, and close it when this generator is closed.

    An event loop closes its unfinished generators when it shuts down, so the client lives as long as the loop.
    """
    from .async_client import AsyncClient
    from .connection.async_connection import AsyncConnection

    if isinstance(settings, Client):
        # A synchronous client cannot serve an event loop, so open a new connection with the same settings.
        connection = settings._connection
        client = AsyncClient(
            AsyncConnection(connection._endpoints, connection._hello, connection.retry_for_ms, connection.credentials)
        )
    else:
        client = await connect_async(**{"retry_for": RETRY_FOR, **settings})
        _make_impatient(client, settings)

    try:
        yield client
    finally:
        with _closing_unseen(client):
            await client.close()


def default_client() -> Client:
    """Return the client that `Task.enqueue` uses. It is thread-safe, and you do not have to close it.

    The client connects on first use, and again after a fork, although Python warns about forking with its threads. It
    finds the broker as `connect()` does, for example through `PENSTOCK_ENDPOINT`, unless you have called
    `set_default_client`.

    While the broker is down, requests raise `Timeout` within 5 seconds. If the broker stopped answering in the middle
    of a request, the job may still have been stored, so give the job an `id` if you want to repeat the call. A wait for
    a result outlasts an outage of 25 seconds.
    """
    return defaults.client()


def set_default_client(
    endpoint: str | Sequence[str] | Client | None = None, **options: Any
) -> AbstractContextManager[object]:
    """Configure the default client, or replace it with a client of your own. This call does not connect.

    Args:
        endpoint: The broker's endpoint, as for `connect`, or a `Client`.
        **options: Other arguments of `connect`, such as `token` or `retry_for`.

    Returns:
        A context manager. If you use it in a `with` statement, the previous settings are restored at the end.

    Raises:
        InvalidArgument: An option is unknown, options are combined with a `Client`, or the client is an `AsyncClient`.
    """
    parameters = read_signature(connect).parameters
    if unknown := options.keys() - parameters.keys():
        refuse_option(min(unknown), "set_default_client", parameters)
    if isinstance(endpoint, BaseClient) and (options or not isinstance(endpoint, Client)):
        raise InvalidArgument("the default client needs the arguments of connect(), or a Client without options")
    # `change` applies the settings now, and returns the function that restores the previous ones.
    stack = ExitStack()
    stack.callback(defaults.change(endpoint if isinstance(endpoint, Client) else {"endpoint": endpoint, **options}))
    return stack

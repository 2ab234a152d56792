"""The functions `connect` and `connect_async`, which return a client once a node has answered."""

import os
import socket
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import penstock

from ..common.errors import InvalidArgument
from ..common.units import Duration, duration_ms
from ..protocol import wire
from .connection.async_methods import Opening, copy_docstring
from .trace_choice import choose_tracing
from .types.guesses import explain_keywords

if TYPE_CHECKING:
    from .connection.base_connection import BaseConnection

SELECTOR_LOOP_HINT = "use a selector loop: asyncio.Runner(loop_factory=asyncio.SelectorEventLoop).run(main())"


class Redirect:
    """The test broker that replaces the default broker, and the connections that were redirected to it."""

    def __init__(self, endpoints: list[str], inherited: str | None) -> None:
        self.endpoints = endpoints
        self.connections: list[BaseConnection] = []
        self._inherited = inherited  # The value that PENSTOCK_ENDPOINT had before the tests began.

    def applies(self, endpoint: object, token: str | None) -> bool:
        """Return whether the program names no address. A token has one, and so has a variable that a test has set."""
        return endpoint is None and token is None and os.environ.get("PENSTOCK_ENDPOINT") in (None, self._inherited)


redirect: Redirect | None = None  # The fixture `broker` sets this variable.


@explain_keywords
def connect(
    endpoint: str | Sequence[str] | None = None,
    user: str | None = None,
    password: str | None = None,
    *,
    token: str | None = None,
    retry_for: Duration | None = "25s",
    read_only: bool = False,
    name: str | None = None,
    tracing: bool | None = None,
) -> penstock.Client:
    """Connect to a broker, and return a client.

    `connect` returns a thread-safe `Client`. `connect_async` returns an `AsyncClient` for asyncio; await it, or use it
    in an `async with` statement. Inside a task, both connect to the broker of the pool by default.

    If the broker has users and you pass no credentials, the client uses the token in `PENSTOCK_TOKEN`, the token in the
    file that `PENSTOCK_TOKEN_FILE` names, or the key that `penstock login` has stored on this machine.

    Args:
        endpoint: The address of a node, such as `"tcp://host:port"` or `"ipc:///path"`. `"ssh://user@host"` reaches a
            broker through SSH, and `"penstock1:..."` is the address of a broker with users. For several nodes, give a
            list or a comma-separated string. The default is the environment variable `PENSTOCK_ENDPOINT`, then the
            address in the token or the saved login, and then `tcp://127.0.0.1:7470`.
        user: The name of the user. Without a password, the client uses the key that `penstock login` has stored for
            this user.
        password: The user's password.
        token: A token (`"pstk1_..."`), which contains both the broker's address and a key.
        retry_for: How long each request keeps looking for a node that can serve it. The default is 25 seconds. `None`
            waits through any outage, with a warning each minute. Give seconds, a `timedelta` or a string such as
            `"1m"`. An SSH prompt extends this time. If no node answers at first, a warning is logged after 2 seconds.
        read_only: If true, any node answers reads from its own copy, which may be out of date (see `Client.staleness`),
            and writes are refused.
        name: The name under which the client appears as the submitter or owner of jobs. The default has the program,
            host and process id, such as `"submit.py on node3:4711"`.
        tracing: Whether to create OpenTelemetry spans, so that a job continues its submitter's trace. By default,
            tracing is on only if `PENSTOCK_TRACING` is `1`.

    Raises:
        Timeout: No node answered, or only replicas did, within `retry_for`.
        NoQuorum: Nodes answer, but there is no primary.
        Unauthenticated: The credentials are missing or wrong.
        LimitReached: The broker accepts no more clients, or this process has no file descriptors left.
        InvalidArgument: An argument is invalid.
    """
    # A tasks module may import this function and never call it, and its workers start faster without the client.
    from .client import Client
    from .connection.connection import Connection
    from .login.keys import remember, resolve

    hello, retry_for_ms = _check_options(retry_for, read_only, name)
    traces = choose_tracing(tracing)

    # In a test that uses the fixture `broker`, connect to the test's broker instead of the default.
    if (test := redirect) is not None and test.applies(endpoint, token):
        test.connections.append(connection := Connection(test.endpoints, hello, retry_for_ms))
    else:
        endpoints, credentials = resolve(endpoint, user, password, token, retry_for_ms)
        connection = Connection(endpoints, hello, retry_for_ms, credentials)

    connection.tracing = traces
    try:
        connection.run(connection.reach())
        # Save newly learned nodes with the stored login, and schedule the login's renewal.
        remember(connection)
    except BaseException:
        connection.close()
        raise
    return Client(connection)


@explain_keywords
@copy_docstring(connect)
def connect_async(
    endpoint: str | Sequence[str] | None = None,
    user: str | None = None,
    password: str | None = None,
    *,
    token: str | None = None,
    retry_for: Duration | None = "25s",
    read_only: bool = False,
    name: str | None = None,
    tracing: bool | None = None,
) -> Opening[penstock.AsyncClient]:
    # Programs without an event loop do not import asyncio.
    import asyncio

    from .async_client import AsyncClient
    from .connection.async_connection import AsyncConnection
    from .login.keys import remember, resolve

    async def open_client() -> AsyncClient:
        """Connect to the broker, wait until a node answers, and return the client."""
        # Windows uses ProactorEventLoop by default, which cannot watch sockets.
        if isinstance(asyncio.get_running_loop(), getattr(asyncio, "ProactorEventLoop", ())):
            raise InvalidArgument("this event loop cannot watch sockets", SELECTOR_LOOP_HINT)

        hello, retry_for_ms = _check_options(retry_for, read_only, name)
        traces = choose_tracing(tracing)

        # In a test that uses the fixture `broker`, connect to the test's broker instead of the default.
        if (test := redirect) is not None and test.applies(endpoint, token):
            test.connections.append(connection := AsyncConnection(test.endpoints, hello, retry_for_ms))
        else:
            resolve_address = partial(resolve, endpoint, user, password, token, retry_for_ms)
            # Deriving a key from the password is slow, so it is done in a thread.
            endpoints, credentials = resolve_address() if password is None else await asyncio.to_thread(resolve_address)
            connection = AsyncConnection(endpoints, hello, retry_for_ms, credentials)

        connection.tracing = traces
        try:
            await connection.run(connection.reach())
            # Save newly learned nodes with the stored login, and schedule the login's renewal.
            remember(connection)
        except BaseException:
            await connection.close()
            raise
        return AsyncClient(connection)

    return Opening(open_client)


def _check_options(retry_for: Duration | None, read_only: bool, name: str | None) -> tuple[dict[str, Any], int]:
    """Return the arguments of the `hello` request, and `retry_for` in milliseconds.

    Raises InvalidArgument, or LimitReached if this process has too few file descriptors left for a client.
    """
    from ..common.sockets.open_files import check_free_files
    from .connection.base_connection import FILES_PER_CLIENT

    check_free_files(FILES_PER_CLIENT)
    if name is not None and not isinstance(name, str):
        raise InvalidArgument(f"name is of type {type(name).__name__}", "give a string")

    hello: dict[str, Any] = {"version": wire.VERSION, "client": name or _default_name()}
    if read_only:
        hello["read_only"] = True
    from .connection.base_connection import FOREVER_MS

    retry_for_ms = FOREVER_MS if retry_for is None else duration_ms(retry_for, "retry_for")
    return hello, retry_for_ms


def _default_name() -> str:
    """Return a client name made of the program, the host and the process id."""
    path = Path(sys.argv[0] if sys.argv else "")
    program = path.parent.name if path.name == "__main__.py" else path.name  # for `python -m PACKAGE`
    if program in ("", "-c"):
        program = "python"
    return f"{program} on {socket.gethostname()}:{os.getpid()}"

"""Finds an address at which a host answers. This runs in a thread, because a DNS lookup may take many seconds.

libzmq also resolves names, but only for IPv4, and it tries only the first address. A host may have only an IPv6
address, or an address on a network that is down.
"""

import errno
import os
import socket
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack
from selectors import EVENT_WRITE, DefaultSelector
from typing import Any

from ..text.endpoints import Endpoint, parse

ATTEMPT_DELAY_S = 0.25  # The delay before the next address is tried in parallel (RFC 8305).
CONNECT_TIMEOUT_S = 5.0
FRESH_S = 5.0  # How long the result of a host lookup can be reused for the next connection attempt.
HostAddress = tuple[int, str, int]  # (address family, address, port)


class HostSearch:
    """Resolves the host name of an endpoint in a background thread.

    Once `is_done` is true, `resolved_endpoint` is the endpoint with an IP address in place of the name. If there is no
    usable address, it is None and `failure_reason` says why. The file descriptor `fd` is then readable until
    `consume_signal` is called.
    """

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.resolved_endpoint: Endpoint | None = None
        self.failure_reason = ""
        self.is_done = False
        self._done_s = 0.0
        self._reader, self._writer = socket.socketpair()
        self.fd = self._reader.fileno()
        threading.Thread(target=self._run, name="penstock-host-search", daemon=True).start()

    @staticmethod
    def of(endpoint: str) -> HostSearch:
        """Return a host lookup for `endpoint`, reusing one from an earlier connection attempt if it is still usable."""
        search = _unused.pop((os.getpid(), endpoint), None)
        if search is not None and search.is_done and time.monotonic() > search._done_s + FRESH_S:
            search.close()
            search = None
        return search or HostSearch(endpoint)

    def _run(self) -> None:
        """Set `resolved_endpoint` or `failure_reason`, and then signal completion. Runs in the background thread."""
        endpoint = parse(self.endpoint)
        try:
            addresses = resolve_host(endpoint.host, int(endpoint.port))
            # A single address needs no test. Among several, choose the first that accepts a connection.
            _, host, _ = addresses[0] if len(addresses) == 1 else find_answering_address(addresses)
            self.resolved_endpoint = endpoint._replace(host=host)
        except socket.gaierror as error:
            self.failure_reason = f"this machine knows no host {endpoint.host} ({error.strerror})"
        except OSError as error:
            self.failure_reason = f"no address of {endpoint.host} answers ({error.strerror})"

        self._done_s = time.monotonic()
        self._writer.send(b"1")  # This makes `fd` readable.
        self.is_done = True  # Set this last, because another thread that sees it may close the sockets.

    def consume_signal(self) -> None:
        """Consume the completion signal, so that `fd` is no longer readable."""
        self._reader.recv(1)

    def close(self) -> None:
        """Release this host lookup. If it is still running, keep it for `HostSearch.of` to reuse."""
        if self.is_done:
            self._reader.close()
            self._writer.close()
        else:
            _unused[os.getpid(), self.endpoint] = self


_unused: dict[tuple[int, str], HostSearch] = {}  # Lookups that were closed while running, by (process id, endpoint).


def resolve_host(host: str, port: int) -> list[HostAddress]:
    """Resolve a host name, with IPv4 addresses first so that localhost means 127.0.0.1. Raises OSError."""
    try:
        infos = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError as error:
        raise socket.gaierror(socket.EAI_NONAME, str(error)) from error

    infos.sort(key=lambda info: info[0] != socket.AF_INET)  # The first item is the address family.
    # `dict.fromkeys` removes duplicates and keeps the order.
    return list(
        dict.fromkeys((int(family), _format_host(socket_address), port) for family, *_, socket_address in infos)
    )


def _format_host(socket_address: Sequence[Any]) -> str:
    host = str(socket_address[0])
    scope = socket_address[3] if len(socket_address) > 3 else 0
    return f"{host}%{scope}" if scope and "%" not in host else host  # A link-local address needs its scope id.


def find_answering_address(addresses: Sequence[HostAddress]) -> HostAddress:
    """Connect to the addresses in parallel, with staggered starts, and return the first that answers.

    Raises OSError if none answers.
    """
    error: OSError = TimeoutError(errno.ETIMEDOUT, f"nobody answered within {CONNECT_TIMEOUT_S:g} s")
    untried = [*addresses]
    deadline_s = time.monotonic() + CONNECT_TIMEOUT_S
    next_attempt_s = 0.0

    with ExitStack() as stack, DefaultSelector() as selector:
        # The selector's map holds the attempts that are still in progress.
        while (now_s := time.monotonic()) < deadline_s and (untried or selector.get_map()):
            # Start the next attempt when it is due, or at once if all earlier attempts have failed.
            if untried and (now_s >= next_attempt_s or not selector.get_map()):
                next_attempt_s = now_s + ATTEMPT_DELAY_S
                address = untried.pop(0)
                try:
                    selector.register(stack.enter_context(_start_connect(address)), EVENT_WRITE, address)
                except OSError as connect_error:
                    error = connect_error
                continue

            # Wait for the outcome of an attempt. A socket becomes writable when its connect succeeds or fails.
            for key, _ in selector.select((next_attempt_s if untried else deadline_s) - now_s):
                attempt: socket.socket = key.fileobj  # type: ignore[assignment]  # as registered above
                attempt_address: HostAddress = key.data
                code = attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if not code:
                    return attempt_address
                error = _make_socket_error(code)
                selector.unregister(attempt)
    raise error


def _start_connect(address: HostAddress) -> socket.socket:
    """Start a non-blocking connect. Raises OSError if it fails immediately, for example without a route."""
    family, host, port = address
    attempt = socket.socket(family)
    attempt.setblocking(False)
    code = attempt.connect_ex((host, port))
    if code not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):  # Windows returns EWOULDBLOCK.
        attempt.close()
        raise _make_socket_error(code)
    return attempt


def _make_socket_error(code: int) -> OSError:
    """Return the exception for a socket's error code. On Windows, `os.strerror` does not know these codes."""
    if sys.platform == "win32":
        import ctypes

        return OSError(code, ctypes.FormatError(code).rstrip("."))
    return OSError(code, os.strerror(code))

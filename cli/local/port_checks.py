"""Finds out with plain TCP whether hosts can reach each other's ports, before brokers listen there."""

import socket
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from ...common.sockets.listening import HINTS, CannotListen
from ...common.text.endpoints import parse

CONNECT_TIMEOUT_S: Final = 3.0
GREETING_TIMEOUT_S: Final = 0.2


@contextmanager
def listening(endpoint: str, accepts: bool = True, needs_greeting: bool = False) -> Iterator[threading.Event]:
    """Hold the port of an endpoint, and yield an event that is set by its first connection. Raises CannotListen.

    Without `accepts`, the port is only bound, so the event is never set. With `needs_greeting`, only connections from
    ZeroMQ count, and those of port scanners and monitors do not.
    """
    address = parse(endpoint)
    reached = threading.Event()
    is_ipv6 = socket.has_dualstack_ipv6() if address.is_name else ":" in address.host

    def accept() -> None:
        with suppress(OSError):  # The block has ended.
            while True:
                with listener.accept()[0] as connection, suppress(OSError):
                    connection.settimeout(GREETING_TIMEOUT_S)
                    # ZeroMQ's greeting starts with the byte 0xff.
                    if not needs_greeting or connection.recv(1) == b"\xff":
                        reached.set()

    with socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_ipv6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        try:
            listener.bind(("" if address.is_name else address.host, int(address.port)))
        except OSError as error:
            raise CannotListen(f"cannot listen on {endpoint}: {error.strerror}", HINTS.get(error.errno, "")) from error

        if not accepts:
            yield reached
            return

        listener.listen()
        thread = threading.Thread(target=accept, daemon=True)
        thread.start()
        try:
            yield reached
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def first_unreachable(endpoints: Iterable[str | None]) -> str:
    """Return a sentence about the first TCP endpoint that accepts no connection, or "" if all of them do."""
    for address in map(parse, filter(None, endpoints)):
        try:
            # An address with a path is a Unix socket, which is skipped.
            if not address.path:
                socket.create_connection((address.host, int(address.port)), CONNECT_TIMEOUT_S).close()
        except (OSError, UnicodeError) as error:
            return (
                f"this host cannot reach port {address.port} of {address.host} "
                f"({getattr(error, 'strerror', 0) or error})"
            )
    return ""


def is_local_host(host: str) -> bool:
    """Return whether a name or address belongs to this machine."""
    with suppress(OSError, UnicodeError):
        for family, *_, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with suppress(OSError), socket.socket(family) as probe:
                probe.bind(address)
                return True
    return False

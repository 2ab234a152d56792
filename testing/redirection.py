"""Redirects `connect()` without an address to the broker of the running test.

An application may cache its client, and create its queues only once. So a test broker stays open for as long as such a
client is in use, just as the real broker would.
"""

import atexit
import gc
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from ..client import factory
from ..client.connection.async_methods import AsyncMethods
from ..client.connection.base_connection import BaseConnection
from ..client.connection.sync_methods import SyncMethods
from ..client.messages import at_exit
from .broker import Broker

INHERITED: Final = os.environ.get("PENSTOCK_ENDPOINT")
STILL_OPEN: Final = (
    "a client that connect() has returned in an earlier test is still open, and uses the broker of that test; to see "
    "its messages in this test, close it and clear the application's cache after each test"
)

log = logging.getLogger("penstock.testing")
# The brokers of earlier tests that are kept open, each with the connections that still use it.
_retained: list[tuple[Broker, list[BaseConnection]]] = []


@contextmanager
def open_redirected_broker() -> Iterator[Broker]:
    """Yield a new broker, to which `connect()` without an address is redirected within the block.

    The broker is closed after the block, or after a later test if a redirected client is still in use.
    """
    broker = Broker()
    redirect = factory.Redirect(broker.endpoints, INHERITED)
    old_redirect = factory.redirect
    if _retained:
        log.warning(STILL_OPEN)

    factory.redirect = redirect
    try:
        yield broker
    finally:
        factory.redirect = old_redirect

        # Close the brokers of earlier tests whose clients have been closed since.
        for old_broker, connections in [*_retained]:
            if not any(map(_is_open, connections)):
                _retained.remove((old_broker, connections))
                old_broker.close()

        # Keep this broker's nodes running if the application still holds one of its clients.
        if used := _find_used(redirect.connections):
            broker._end_test()
            _retained.append((broker, used))
        else:
            broker.close()


def _is_open(connection: BaseConnection) -> bool:
    loop = getattr(connection, "_loop", None)
    return connection.dead is None and not (loop is not None and loop.is_closed())


def _find_used(connections: list[BaseConnection]) -> list[BaseConnection]:
    """Return the open connections that a client, producer or other handle of the program still has."""
    if not (still_open := [*filter(_is_open, connections)]):
        return []
    gc.collect()  # A dropped connection never disappears, because its thread refers to it.
    handles = (candidate for candidate in gc.get_objects() if issubclass(type(candidate), SyncMethods | AsyncMethods))
    used = {getattr(candidate, "_connection", None) for candidate in handles}
    return [candidate for candidate in still_open if candidate in used]


@atexit.register
def _close_retained() -> None:
    if _retained:
        at_exit.finish()  # The last sends of the cached clients need their brokers.
    while _retained:
        _retained.pop()[0].close()

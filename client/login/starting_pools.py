"""Lets clients find out that a pool on this machine is starting, and may be about to create their queue.

A pool knows its queues only after it has imported its tasks, so the broker cannot tell. The starting process therefore
binds an abstract Unix socket that is named after the broker's endpoint. No data passes through the socket, and the
kernel removes it when the process exits.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from typing import Final

SLOTS: Final = 8  # The number of processes that can announce a pool for one endpoint at the same time.
_own: list[object] = []  # One item for each announcement of this process.


@contextmanager
def announce_pool(endpoints: Iterable[str]) -> Iterator[None]:
    """Tell clients on this machine that a pool for the broker at `endpoints` is starting while the block runs."""
    with ExitStack() as stack:
        _own.append(stack)
        stack.callback(_own.remove, stack)
        for endpoint in endpoints:
            for name in _names(endpoint):
                marker = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
                try:
                    marker.bind(name)
                    break
                except OSError:  # Another starting pool has this slot.
                    marker.close()
        yield


def is_pool_starting(endpoints: Iterable[str]) -> bool:
    """Return whether a pool for the broker at `endpoints` is starting on this machine.

    The result is False inside a starting pool, which would otherwise wait for itself.
    """
    return not _own and any(_is_bound(name) for endpoint in endpoints for name in _names(endpoint))


def _is_bound(name: str) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        return probe.connect_ex(name) == 0


def _names(endpoint: str) -> list[str]:
    """Return the socket names for an endpoint. Only the port of a TCP endpoint counts, since a host has many names."""
    if sys.platform != "linux":
        return []
    scheme, _, place = endpoint.partition("://")
    key = os.path.realpath(place) if scheme == "ipc" else place.rpartition(":")[2]
    digest = sha256(os.fsencode(key)).hexdigest()[:32]
    return [f"\0penstock-starting-{os.getuid()}-{digest}-{slot}" for slot in range(SLOTS)]

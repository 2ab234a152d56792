"""Lets clients find out that a pool on this machine is starting, and may be about to create their queue.

A pool knows its queues only after it has imported its tasks, so the broker cannot tell. The starting process therefore
holds a name that is derived from the broker's endpoint, and that the system releases when the process exits.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from typing import Final

from ...common.system import system

SLOTS: Final = 8  # The number of processes that can announce a pool for one endpoint at the same time.
_announcements: list[object] = []  # One item for each announcement of this process.


@contextmanager
def announce_pool(endpoints: Iterable[str]) -> Iterator[None]:
    """Tell clients on this machine that a pool for the broker at `endpoints` is starting while the block runs."""
    with ExitStack() as stack:
        _announcements.append(stack)
        stack.callback(_announcements.remove, stack)
        for endpoint in endpoints:
            for name in _slot_names(endpoint):
                if stack.enter_context(system.holding_name(name)):  # Otherwise another starting pool has this slot.
                    break
        yield


def is_pool_starting(endpoints: Iterable[str]) -> bool:
    """Return whether a pool for the broker at `endpoints` is starting on this machine.

    The result is False inside a starting pool, which would otherwise wait for itself.
    """
    return not _announcements and any(
        system.is_name_held(name) for endpoint in endpoints for name in _slot_names(endpoint)
    )


def _slot_names(endpoint: str) -> list[str]:
    """Return the names for an endpoint. Only the port of a TCP endpoint counts, since a host has many names."""
    if os.name == "nt":
        return []
    scheme, _, location = endpoint.partition("://")
    key = os.path.realpath(location) if scheme == "ipc" else location.rpartition(":")[2]
    digest = sha256(os.fsencode(key)).hexdigest()[:32]
    return [f"penstock-starting-{os.getuid()}-{digest}-{slot}" for slot in range(SLOTS)]

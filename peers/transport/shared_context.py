"""The ZeroMQ context that all clients of a process share.

A context has two threads and five file descriptors, whether it has one socket or thousands.
"""

from __future__ import annotations

import os
import threading

import zmq

SOCKETS_MAX = 30_000  # each connection has three; without this, libzmq refuses the 342nd client


class _Shared:
    """`users`: how many clients use the context."""

    def __init__(self) -> None:
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.context.set(zmq.MAX_SOCKETS, SOCKETS_MAX)
        self.users = 0


_lock = threading.Lock()  # of the next line and of `users`
_present: _Shared | None = None


class ContextShare:
    """What one client has of it."""

    def __init__(self) -> None:
        self._shared: _Shared | None = None

    @property
    def is_used(self) -> bool:
        return self._shared is not None

    @property
    def context(self) -> zmq.Context[zmq.Socket[bytes]]:
        global _present
        if self._shared is None:
            with _lock:
                self._shared = _present = _present or _Shared()
                self._shared.users += 1
        return self._shared.context

    def end(self) -> None:
        """The sockets of this client are closed. The last client ends the context, and waits until libzmq has closed
        all connections. A second call does nothing."""
        global _present
        shared, self._shared = self._shared, None
        if shared is None:
            return
        with _lock:
            shared.users -= 1
            is_last = not shared.users
            if is_last and _present is shared:
                _present = None
        if is_last:
            shared.context.term()


def _after_fork_in_child() -> None:
    """The context belongs to the parent, whose threads are not here."""
    global _lock, _present
    _lock, _present = threading.Lock(), None


if hasattr(os, "register_at_fork"):  # Windows knows no forks
    os.register_at_fork(after_in_child=_after_fork_in_child)

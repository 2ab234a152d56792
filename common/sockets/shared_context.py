"""The ZeroMQ context that all clients of a process share.

A context has two threads and five file descriptors, whether it has one socket or thousands.
"""

import threading

import zmq

# The context's socket limit. Each connection uses three sockets, so libzmq's default would refuse the 342nd client.
SOCKETS_MAX = 30_000


class _Shared:
    """A ZeroMQ context, with the number of clients that use it (`users`)."""

    def __init__(self) -> None:
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        # libzmq refuses a value above its own limit, which is 16,383 on Windows.
        self.context.set(zmq.MAX_SOCKETS, min(SOCKETS_MAX, int(self.context.get(zmq.SOCKET_LIMIT))))
        self.users = 0


_lock = threading.Lock()  # Protects `_current` and `_Shared.users`.
_current: _Shared | None = None


class ContextShare:
    """One client's reference to the shared ZeroMQ context."""

    def __init__(self) -> None:
        self._shared: _Shared | None = None

    @property
    def is_used(self) -> bool:
        return self._shared is not None

    @property
    def context(self) -> zmq.Context[zmq.Socket[bytes]]:
        global _current
        if self._shared is None:
            with _lock:
                self._shared = _current = _current or _Shared()
                self._shared.users += 1
        return self._shared.context

    def end(self) -> None:
        """Release the context after this client's sockets are closed. Calling this again does nothing.

        The last client terminates the context, and waits until libzmq has closed all connections.
        """
        global _current
        shared = self._shared
        self._shared = None
        if shared is None:
            return
        with _lock:
            shared.users -= 1
            is_last = not shared.users
            if is_last and _current is shared:
                _current = None
        if is_last:
            shared.context.term()


def forget_context() -> None:
    """Forget the parent's context, whose threads do not exist in a forked child."""
    global _lock, _current
    _lock = threading.Lock()
    _current = None

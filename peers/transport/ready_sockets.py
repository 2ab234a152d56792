"""Finds the ZeroMQ sockets that have input, with few system calls.

Asking a socket takes two system calls, and a node has about a dozen sockets. A socket can have new input only if its
file descriptor is readable, or if it was used since it was last found empty, because any use may consume the
descriptor's signal. So one `poll` covers all descriptors, and only those two kinds of sockets are asked.
"""

import select
from typing import Any

import zmq

from ...common.sockets.sockets import Socket

POLLIN = int(zmq.POLLIN)


class ReadySockets:
    """A set of sockets that are polled together. Report each send with `mark_used`."""

    def __init__(self) -> None:
        self._sockets: dict[int, Socket] = {}  # The keys are the file descriptors.
        self._signals = select.poll()
        self._pollers: list[zmq.Poller] = []
        self._candidates: dict[Any, int] = {}  # These sockets may have input, whatever their descriptors say.

    def add(self, socket: Socket) -> None:
        self._sockets[socket.fileno()] = socket
        self.mark_used(socket)
        self._signals.register(socket.fileno(), select.POLLIN)
        for poller in self._pollers:
            poller.register(socket.fileno(), POLLIN)

    def remove(self, socket: Socket) -> None:
        """Stop polling a socket, which must still be open."""
        del self._sockets[socket.fileno()]
        self._candidates.pop(socket, None)
        self._signals.unregister(socket.fileno())
        for poller in self._pollers:
            poller.unregister(socket.fileno())

    def register(self, poller: zmq.Poller) -> None:
        """Let new input wake `poller`. Do not wait for the poller while `has_input` returns True."""
        self._pollers.append(poller)
        for descriptor in self._sockets:
            poller.register(descriptor, POLLIN)

    def mark_used(self, socket: Socket) -> None:
        self._candidates[socket] = POLLIN

    def has_input(self) -> bool:
        """Return whether there is input that might not wake a poller."""
        if self._candidates:
            self._candidates = dict(zmq.zmq_poll([*self._candidates.items()], 0))
        return bool(self._candidates)

    def find(self) -> list[Socket]:
        """Return the sockets that have input, in the order in which they were added."""
        for descriptor, _ in self._signals.poll(0):
            self._candidates[self._sockets[descriptor]] = POLLIN
        return [socket for socket in self._sockets.values() if socket in self._candidates] if self.has_input() else []

"""Keeps track of the connections that the user's code has opened, since later calls may use them without an event."""

import gc
import socket
import sys
from contextlib import suppress
from typing import Any

from .record import status_of


class Connections:
    """The open sockets. TLS moves a descriptor to another object, so they are recognized by descriptor and inode."""

    def __init__(self) -> None:
        """Start with the network connections that exist already, such as those of imported modules."""
        self._inodes: dict[int, int] = {}  # by descriptor
        classes = socket.socket, getattr(sys.modules.get("ssl"), "SSLSocket", socket.socket)
        for candidate in gc.get_referrers(*classes):
            if type(candidate) in classes and candidate.family in (socket.AF_INET, socket.AF_INET6):
                with suppress(OSError):  # The socket is closed, or is not connected.
                    candidate.getpeername()
                    self.add(candidate)

    def add(self, connection: Any) -> None:
        descriptor = connection.fileno()
        if (status := status_of(descriptor)) is not None:
            self._inodes[descriptor] = status.st_ino

    def is_any_open(self) -> bool:
        for descriptor, inode in [*self._inodes.items()]:
            if (status := status_of(descriptor)) is not None and status.st_ino == inode:
                return True
            self._inodes.pop(descriptor, None)
        return False

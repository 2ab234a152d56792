"""Keeps track of the connections that the user's code has opened, since later calls may use them without an event."""

import gc
import socket
import stat
import sys
from contextlib import suppress
from typing import Any, Final

from ...common.system import system
from .record import status_of

# The drivers of databases connect in compiled code, where no audit event shows it. Other libraries import them on
# demand. These packages have a Python function for connecting, and each comes with the names of its distributions.
PYTHON_DRIVERS: Final = {
    "psycopg": ["psycopg"],
    "psycopg2": ["psycopg2", "psycopg2_binary"],
    "MySQLdb": ["mysqlclient"],
    "mariadb": ["mariadb"],
    "oracledb": ["oracledb"],
}
# A process that has imported one of these packages may have a connection at any time.
_COMPILED_DRIVERS: Final = frozenset({"adbc_driver_manager", "connectorx", "pymssql", "pyodbc"})


class Connections:
    """The open sockets. TLS moves a descriptor to another object, so they are recognized by descriptor and inode."""

    def __init__(self) -> None:
        """Start with the network connections that exist already, which imported modules may have opened."""
        self._inodes: dict[int, int] = {}  # by descriptor
        self._other_sockets: dict[int, int] | None = None  # those from before a driver has connected
        self._unseen_drivers = _COMPILED_DRIVERS | (sys.modules.keys() & PYTHON_DRIVERS)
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

    def expect(self) -> None:
        """Take all sockets for connections that appear until the next call of `is_any_open`."""
        if self._other_sockets is None:
            self._other_sockets = _list_sockets()

    def is_any_open(self) -> bool:
        if not sys.modules.keys().isdisjoint(self._unseen_drivers):
            return True
        if (other_sockets := self._other_sockets) is not None:
            self._other_sockets = None
            self._inodes.update(_list_sockets().items() - other_sockets.items())

        for descriptor, inode in [*self._inodes.items()]:
            if (status := status_of(descriptor)) is not None and status.st_ino == inode:
                return True
            self._inodes.pop(descriptor, None)
        return False


def _list_sockets() -> dict[int, int]:
    """Return the inode of each socket of this process, by its descriptor."""
    statuses = {descriptor: status_of(descriptor) for descriptor in system.descriptors()}
    return {key: status.st_ino for key, status in statuses.items() if status and stat.S_ISSOCK(status.st_mode)}

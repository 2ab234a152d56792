"""Queries and closes an individual connection of a ZeroMQ socket, through the kernel.

libzmq can neither close one connection of a ROUTER socket nor tell how much of its data has been delivered. But it
exposes each connection's file descriptor. libzmq may close that descriptor at any moment, and the kernel then reuses
its number. So this module works on a duplicate, and first checks that it is still the same socket.

A duplicate needs a free descriptor, and clients may have used them all. So one descriptor is kept in reserve. Otherwise
a live connection would look closed.
"""

import contextlib
import errno
import os
import socket
import threading
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from ..flow import ByteCounts
from ..system import system


def has_counters(endpoint: str) -> bool:
    """Return whether the kernel counts the bytes of a connection to this endpoint."""
    return system.HAS_TCP_COUNTERS and endpoint.startswith("tcp://")


def count_bytes(fd: int) -> ByteCounts:
    """Return the counters of a TCP connection, or zeros if it has just been closed.

    Unlike `KernelSocket`, this function keeps no descriptor and no lock, so a process that forks can use it.
    """
    try:
        with socket.fromfd(fd, socket.AF_INET, socket.SOCK_STREAM) as duplicate:
            return _count_bytes(duplicate)
    except OSError:
        return ByteCounts()


def _count_bytes(connection: socket.socket) -> ByteCounts:
    acked, received = system.tcp_counters(connection) or (0, 0)
    return ByteCounts(received, acked, system.count_queued_bytes(connection))


class KernelSocket(NamedTuple):
    """One connection as the kernel sees it. `address` is a readable description of the remote side."""

    fd: int
    identity: int
    address: str

    @staticmethod
    def of(fd: int) -> KernelSocket | None:
        """Return the socket that currently has this file descriptor, or None if there is none."""
        try:
            with _duplicate(fd) as duplicate:
                return KernelSocket(fd, system.socket_identity(duplicate), _format_peer_address(duplicate))
        except OSError:
            return None

    @contextlib.contextmanager
    def _open(self) -> Iterator[socket.socket]:
        """Yield a duplicate of the socket. Raises OSError if the connection has been closed."""
        with _duplicate(self.fd) as duplicate:
            if system.socket_identity(duplicate) != self.identity:
                raise OSError(f"file descriptor {self.fd} belongs to another file now")
            yield duplicate

    def shut_down(self) -> None:
        """Shut down the connection immediately, after which libzmq closes it. Do nothing if it is already closed."""
        with contextlib.suppress(OSError), self._open() as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)

    def find_user(self, peer_users: system.PeerUsers) -> int | None:
        """Return the id of the system user at the other end, or None if it is unknown or the connection is closed."""
        try:
            with self._open() as duplicate:
                return peer_users.find(duplicate)
        except OSError:
            return None

    def count_bytes(self) -> ByteCounts:
        """Return the connection's counters, or zeros if it is closed."""
        try:
            with self._open() as duplicate:
                return _count_bytes(duplicate)
        except OSError:
            return ByteCounts()

    def count_received_bytes(self) -> int:
        """Return how many bytes the remote side has sent, or 0 if unknown. Only TCP on Linux provides this count."""
        try:
            with self._open() as duplicate:
                return (system.tcp_counters(duplicate) or (0, 0))[1]
        except OSError:
            return 0

    def count_outgoing_bytes(self) -> tuple[int | None, int]:
        """Return the bytes that the remote side has acknowledged (None if unknown), and the bytes queued in the kernel.

        While libzmq has data to send, it keeps the kernel's queue full.
        """
        try:
            with self._open() as duplicate:
                queued = system.count_queued_bytes(duplicate)
                counters = system.tcp_counters(duplicate)  # (acknowledged bytes, received bytes), or None
                acked = None if counters is None else counters[0]
                return acked, queued
        except OSError:
            return None, 0  # The connection is closed, or the system does not provide the counts.


NO_SOCKET = KernelSocket(-1, 0, "a client that has left")


class _Reserve:
    """A spare file descriptor for one duplicate at a time. While unused, it points to /dev/null to stay reserved."""

    def __init__(self) -> None:
        self._devnull_fd = os.open(os.devnull, os.O_RDONLY)
        self._fd = os.dup(self._devnull_fd)
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def duplicate(self, fd: int) -> Iterator[int]:
        with self._lock:
            os.dup2(fd, self._fd, inheritable=False)
            try:
                yield self._fd
            finally:
                os.dup2(self._devnull_fd, self._fd, inheritable=False)


_reserve = cache(_Reserve)


@contextlib.contextmanager
def _duplicate(fd: int) -> Iterator[socket.socket]:
    """Yield a temporary duplicate of the socket `fd`. Raises OSError if `fd` is not a socket."""
    reserve = _reserve()  # The first call creates the reserve, so call it before the descriptors run out.
    with contextlib.ExitStack() as stack:
        try:
            duplicate_fd = os.dup(fd)
            stack.callback(os.close, duplicate_fd)
        except OSError as error:
            if error.errno != errno.EMFILE:
                raise
            # This process has no free descriptor left.
            duplicate_fd = stack.enter_context(reserve.duplicate(fd))

        duplicate = socket.socket(fileno=duplicate_fd)
        stack.callback(duplicate.detach)  # The socket object must not close the descriptor, which `stack` releases.
        yield duplicate


def _format_peer_address(connection: socket.socket) -> str:
    if connection.family not in (socket.AF_INET, socket.AF_INET6):
        return "ipc" if (pid := system.peer_pid(connection)) is None else f"process {pid}"
    host, port, *_ = connection.getpeername()
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

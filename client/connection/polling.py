"""Portable waiting for readable file descriptors."""

import select
import socket
import weakref
from contextlib import suppress
from typing import Any

from .wakeup import Wakeup

READABLE = 1  # the value of POLLIN on all systems that have `select.poll`


class SelectPoll:
    """A replacement for `select.poll` on Windows. It can watch only sockets."""

    def __init__(self) -> None:
        self._watched: list[int] = []

    def register(self, fd: int, _events: int) -> None:
        self._watched.append(fd)

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        with suppress(OSError):  # another thread has closed a socket, and will wake this thread
            readable: list[Any] = select.select(
                self._watched, [], [], None if timeout_ms is None else timeout_ms / 1000
            )[0]
            return [(fd, READABLE) for fd in readable]
        return []


class SocketWakeup(Wakeup):
    """A Wakeup based on a socket pair, for Windows."""

    def __init__(self) -> None:
        self._reader, self._theirs = socket.socketpair()
        self._reader.setblocking(False)
        self._theirs.setblocking(False)
        self.fd = self._reader.fileno()
        # do not close the sockets at exit, because threads may still poll them
        weakref.finalize(self, _close, self._reader, self._theirs).atexit = False

    def set(self) -> None:
        with suppress(BlockingIOError):
            self._theirs.send(b"!")

    def clear(self) -> None:
        with suppress(BlockingIOError):
            self._reader.recv(65536)

    def wait(self, timeout_ms: int | None = None) -> None:
        poll = SelectPoll()
        watch(poll, self.fd)
        if poll.poll(timeout_ms):
            self.clear()


def _close(*sockets: socket.socket) -> None:
    for end in sockets:
        end.close()


type Poll = select.poll | SelectPoll


def new_poll() -> Poll:
    return select.poll() if hasattr(select, "poll") else SelectPoll()


def new_wakeup() -> Wakeup:
    return Wakeup() if hasattr(select, "poll") else SocketWakeup()


def watch(poll: Poll, *fds: int) -> None:
    """Make `poll` return when one of these file descriptors is readable."""
    for fd in fds:
        poll.register(fd, READABLE)

"""A file descriptor that wakes a polling thread."""

import contextlib
import os
import select
import sys
import weakref

from ...common.system import system

ONE = (1).to_bytes(8, sys.byteorder)  # the value that `set` writes, in the 8-byte counter format of `eventfd`


class Wakeup:
    """A wake-up signal: `set` makes `fd` readable. Any thread or signal handler may call `set`."""

    def __init__(self) -> None:
        self.fd, self._writer = system.event_descriptors()
        self._poll = select.poll()
        self._poll.register(self.fd, select.POLLIN)
        # Do not close the descriptors at exit, because threads may still poll them and the system closes them anyway.
        self.close = weakref.finalize(self, _close, {self.fd, self._writer})
        self.close.atexit = False

    def set(self) -> None:
        # If the write would block, `fd` is already readable.
        with contextlib.suppress(BlockingIOError):
            os.write(self._writer, ONE)

    def clear(self) -> None:
        """Make `fd` unreadable until `set` is called again."""
        with contextlib.suppress(BlockingIOError):
            os.read(self.fd, 65536)

    def wait(self, timeout_ms: int | None = None) -> None:
        """Sleep until `set` is called, or until the time is over."""
        if self._poll.poll(timeout_ms):
            self.clear()


def _close(descriptors: set[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)

"""Signal handling: SIGTERM and SIGINT stop the broker, and SIGHUP reloads its configuration."""

import contextlib
import signal
import socket
from types import TracebackType
from typing import Any, Self


class Signals:
    """A context manager that installs the broker's signal handlers.

    A signal sets `stopping` or `reloading`. It also makes `fileno` readable, which interrupts the wait for requests.
    """

    def __init__(self) -> None:
        self.stopping = False
        self.reloading = False
        self._reader, self._writer = socket.socketpair()
        self._old_handlers: dict[signal.Signals, Any] = {}
        self._old_wakeup_fd = -1

    def __enter__(self) -> Self:
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        handlers = {signal.SIGTERM: self._stop, signal.SIGINT: self._stop, signal.SIGHUP: self._reload}
        self._old_handlers = {number: signal.signal(number, handler) for number, handler in handlers.items()}
        self._old_wakeup_fd = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        signal.set_wakeup_fd(self._old_wakeup_fd)
        for number, handler in self._old_handlers.items():
            signal.signal(number, handler)
        self._reader.close()
        self._writer.close()

    def fileno(self) -> int:
        return self._reader.fileno()

    def clear(self) -> None:
        """Make `fileno` unreadable until the next signal."""
        with contextlib.suppress(BlockingIOError):
            self._reader.recv(4096)

    def _stop(self, number: int, frame: object) -> None:
        self.stopping = True

    def _reload(self, number: int, frame: object) -> None:
        self.reloading = True

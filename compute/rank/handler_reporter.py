"""Counts the messages of a handler's process, and tells the pool what the process is doing."""

import socket
import threading
import time
from contextlib import suppress
from typing import Final

from ..protocol.handler_status import HandlerStatus

REPORT_INTERVAL_S: Final = 0.25


class HandlerReporter:
    """Sends each new phase at once. A thread sends the counts, so that a message costs no system call."""

    def __init__(self, stream: socket.socket) -> None:
        self.done = 0
        self.failed = 0
        self._phase = "starting"
        self._problem = ""
        self._stream = stream
        self._sent = HandlerStatus()
        self._lock = threading.RLock()
        threading.Thread(target=self._send_regularly, name="penstock handler status", daemon=True).start()

    def set_phase(self, phase: str, problem: str = "") -> None:
        with self._lock:
            self._phase = phase
            self._problem = problem
            self.send()

    def send(self) -> None:
        """Send the status if it has changed."""
        with self._lock, suppress(OSError):  # If the pool has gone, this process is about to be killed.
            status = HandlerStatus(self._phase, self._problem, self.done, self.failed)
            if status != self._sent:
                self._sent = status
                self._stream.sendall(status.to_line())

    def _send_regularly(self) -> None:
        while True:
            time.sleep(REPORT_INTERVAL_S)
            self.send()

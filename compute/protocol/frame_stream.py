"""A connection of the supervisor to one of its processes. It never waits: the supervisor has to serve all others.

A worker process reads its next frame only when it has sent all results of the last one. If the supervisor waited until
the process takes a large frame, while the process waits until the supervisor takes a large result, both would wait for
ever. So what the socket does not take at once is kept here, and leaves when the selector says that there is room.
"""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Callable
from selectors import EVENT_READ, EVENT_WRITE, BaseSelector

from .frames import LENGTH, Frame, decode


class FrameStream:
    """`handle` gets each frame that arrives. The keys of the selector have the function to call as their data."""

    def __init__(self, stream: socket.socket, selector: BaseSelector, handle: Callable[[Frame], None]) -> None:
        stream.setblocking(False)
        self._socket = stream
        self._selector = selector
        self._handle = handle
        self._open = True
        self._unsent: deque[memoryview] = deque()
        self._length = bytearray(LENGTH.size)
        self._body: bytearray | None = None  # None: the length comes next
        self._missing = memoryview(self._length)  # the part of the length or the body that has not come yet
        selector.register(stream, EVENT_READ, self._ready)

    def send(self, frame: Frame) -> None:
        """Send a frame. If the process has ended, it is lost; whoever owns the process learns of its end."""
        self._unsent.append(memoryview(frame.encode()))
        if len(self._unsent) == 1:
            self._flush()
            if self._unsent and self._open:
                self._selector.modify(self._socket, EVENT_READ | EVENT_WRITE, self._ready)

    def receive(self) -> None:
        """Handle all frames that have arrived."""
        while self._open and self._receive_part():
            if self._missing:
                continue
            if self._body is None:
                self._body = bytearray(LENGTH.unpack(self._length)[0])
                self._missing = memoryview(self._body)
            else:
                body, self._body = self._body, None
                self._missing = memoryview(self._length)
                self._handle(decode(body))

    def close(self) -> None:
        self._stop_watching()
        self._socket.close()

    def _ready(self) -> None:
        if self._unsent:
            self._flush()
            if not self._unsent:
                self._selector.modify(self._socket, EVENT_READ, self._ready)
        self.receive()

    def _receive_part(self) -> bool:
        try:
            count = self._socket.recv_into(self._missing)
        except BlockingIOError:
            return False
        except ConnectionResetError:
            count = 0
        if count == 0:
            self._stop_watching()  # a closed connection is always readable
            return False
        self._missing = self._missing[count:]
        return True

    def _flush(self) -> None:
        try:
            while self._unsent:
                sent = self._socket.send(self._unsent[0])
                if sent == len(self._unsent[0]):
                    self._unsent.popleft()
                else:
                    self._unsent[0] = self._unsent[0][sent:]
        except BlockingIOError:
            pass
        except OSError:
            self._unsent.clear()

    def _stop_watching(self) -> None:
        if self._open:
            self._open = False
            self._selector.unregister(self._socket)

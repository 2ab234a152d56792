"""A non-blocking connection from the supervisor to one of its processes.

The supervisor must never block, because it serves all processes. Blocking could also deadlock: a worker process reads
its next frame only after sending all results of the previous frame, so each side could wait for the other to read a
large frame. So data that the socket does not accept immediately is buffered here, and is sent when the socket becomes
writable.
"""

import socket
from collections import deque
from collections.abc import Callable
from selectors import EVENT_READ, EVENT_WRITE, BaseSelector

from .frames import LENGTH, Frame, decode, widen


class FrameStream:
    """Sends and receives frames without blocking. `handle` is called with each frame that arrives.

    The stream registers a callback as the `data` of its selector key, which the event loop must call.
    """

    def __init__(self, stream: socket.socket, selector: BaseSelector, handle: Callable[[Frame], None]) -> None:
        stream.setblocking(False)
        widen(stream)
        self._socket = stream
        self._selector = selector
        self._handle = handle
        self._is_open = True
        self._unsent: deque[memoryview] = deque()  # The buffers of the frames that wait to be sent, oldest first.
        self._length = bytearray(LENGTH.size)  # The buffer for the length prefix of the incoming frame.
        self._body: bytearray | None = None  # None while the length prefix is being read.
        self._missing = memoryview(self._length)  # The part of the length prefix or body that has not arrived yet.
        selector.register(stream, EVENT_READ, self._on_ready)

    def send(self, frame: Frame) -> None:
        """Send a frame. If the process has exited, the frame is dropped, and the exit is detected elsewhere."""
        was_idle = not self._unsent
        self._unsent += map(memoryview, frame.list_buffers())
        if was_idle:
            self._flush()
            if self._unsent and self._is_open:
                self._selector.modify(self._socket, EVENT_READ | EVENT_WRITE, self._on_ready)

    def receive(self) -> None:
        """Handle all frames that have arrived."""
        while self._is_open and self._receive_part():
            if self._missing:
                continue
            if self._body is None:  # The length prefix is complete, so read the body next.
                self._body = bytearray(LENGTH.unpack(self._length)[0])
                self._missing = memoryview(self._body)
            else:  # The body is complete, so read the next length prefix after it.
                body = self._body
                self._body = None
                self._missing = memoryview(self._length)
                self._handle(decode(body))

    def close(self) -> None:
        self._stop_watching()
        self._socket.close()

    def _on_ready(self) -> None:
        if self._unsent:
            self._flush()
            if not self._unsent:
                self._selector.modify(self._socket, EVENT_READ, self._on_ready)
        self.receive()

    def _receive_part(self) -> bool:
        """Read available bytes into `_missing`. Return False if there are none, or if the connection is closed."""
        try:
            count = self._socket.recv_into(self._missing)
        except BlockingIOError:
            return False
        except ConnectionResetError:
            count = 0
        if count == 0:
            self._stop_watching()  # A closed connection stays readable, which would make the loop spin.
            return False
        self._missing = self._missing[count:]
        return True

    def _flush(self) -> None:
        """Send as much buffered data as the socket accepts. If the connection is broken, drop the data."""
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
        if self._is_open:
            self._is_open = False
            self._selector.unregister(self._socket)

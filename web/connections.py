"""Connections of browsers, programs and load balancers, as uvicorn has them, but with limits for those who ask for
nothing, and with more patience for those who have."""

from __future__ import annotations

import asyncio
import resource
from typing import Any, ClassVar, Final

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

HEADERS_S: Final = 10.0  # in which the headers of a request have to come
HEADERS_MAX: Final = 64 << 10  # bytes of them
# A load balancer sends the next request over a connection which it takes for open. If this process closes it at that
# moment, people see an error. Those of Google keep connections for 600 s, most others for 60 to 120.
IDLE_S: Final = 620.0
IDLE_MAX: Final = 5_000
UNREAD_S: Final = 30.0  # in which the other side has to take something of an answer


class Connection(HttpToolsProtocol):
    """Closes itself if a request does not come, or only its first lines. Each open connection costs the process a file,
    and without any left it could not answer anybody. So if there are many without a request, the oldest one ends."""

    _idle: ClassVar[dict[Connection, None]] = {}  # those of this process, the one that is idle for longest first
    _timer: asyncio.TimerHandle | None = None
    _unread: asyncio.TimerHandle | None = None
    _received = 0  # bytes of headers that are not complete

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.timeout_keep_alive = IDLE_S  # type: ignore[assignment]  # any number will do

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._expect_headers()
        self._rest()

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        if self._timer is not None:
            self._received += len(data)
            if self._received > HEADERS_MAX:
                self.send_400_response(f"The headers have more than {HEADERS_MAX} bytes.")

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self._expect_headers()

    def on_headers_complete(self) -> None:
        self._forget()
        super().on_headers_complete()

    def on_response_complete(self) -> None:
        super().on_response_complete()
        if self.timeout_keep_alive_task is not None:
            self._rest()

    def pause_writing(self) -> None:
        """The other side does not read its answers: without an end, it would keep the file and the answers."""
        super().pause_writing()
        self._end_unread()
        self._unread = self.loop.call_later(UNREAD_S, self.transport.abort)

    def resume_writing(self) -> None:
        super().resume_writing()
        self._end_unread()

    def _end_unread(self) -> None:
        if self._unread is not None:
            self._unread.cancel()
            self._unread = None

    def connection_lost(self, exc: Exception | None) -> None:
        self._forget()
        self._end_unread()
        super().connection_lost(exc)

    def _rest(self) -> None:
        self._idle[self] = None
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if len(self._idle) > min(IDLE_MAX, files // 2):
            longest = next(iter(self._idle))
            del self._idle[longest]
            longest.transport.close()

    def _expect_headers(self) -> None:
        self._stop_timer()
        self._timer = self.loop.call_later(HEADERS_S, self.transport.close)

    def _forget(self) -> None:
        """This is no idle connection."""
        self._received = 0
        self._idle.pop(self, None)
        self._stop_timer()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

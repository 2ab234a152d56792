"""Uvicorn's HTTP protocol, with limits for connections that send no request, and a longer keep-alive timeout."""

import asyncio
import resource
from collections.abc import Sized
from typing import Any, ClassVar, Final

from uvicorn.protocols.http.flow_control import FlowControl

from .upgrades import UpgradeIgnoringProtocol

HEADERS_TIMEOUT_S: Final = 10.0  # Seconds within which a request's headers must arrive.
BODY_TIMEOUT_S: Final = 30.0  # The longest pause, in seconds, that a client may make within a request's body.
HEADERS_MAX: Final = 64 << 10  # The maximum size of a request's headers, in bytes.
# The keep-alive timeout. It must exceed the load balancer's, or we could close a connection just as it is reused, and
# the user would see an error. Google's load balancers keep connections for 600 s, and most others for 60 to 120 s.
IDLE_S: Final = 620.0
IDLE_MAX: Final = 5_000
UNREAD_TIMEOUT_S: Final = (
    30.0  # If a client stops reading its response for this many seconds, its connection is closed.
)


class _PipelineFlow(FlowControl):
    """Reads nothing more while requests wait for their turn. Uvicorn would let them pile up without a limit."""

    def __init__(self, transport: asyncio.Transport, waiting_requests: Sized) -> None:
        super().__init__(transport)
        self._waiting_requests = waiting_requests

    def resume_reading(self) -> None:
        # The last request calls this again when it needs its body, and when its response is complete.
        if not self._waiting_requests:
            super().resume_reading()


class Connection(UpgradeIgnoringProtocol):
    """An HTTP connection that closes itself if no complete request arrives in time.

    Each connection uses a file descriptor, and a server without free descriptors cannot answer anyone. So when too many
    connections are idle, the oldest is closed.
    """

    _idle: ClassVar[dict[Connection, None]] = {}  # All idle connections of this process, longest idle first.
    _headers_timer: asyncio.TimerHandle | None = None
    _unread_timer: asyncio.TimerHandle | None = None
    _body_timer: asyncio.TimerHandle | None = None
    _is_in_body = False  # Whether a request has all its headers, but not all of its body.
    _has_begun = False  # Whether a request has begun in the data that is being parsed, and lacks some headers.
    _has_ended = False  # Whether a request has ended in that data.
    _header_bytes = 0  # The bytes received so far for a request whose headers are not yet complete.

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.timeout_keep_alive = IDLE_S  # type: ignore[assignment]  # any number will do

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.flow = _PipelineFlow(transport, self.pipeline)
        self._expect_headers()
        self._mark_idle()

    def data_received(self, data: bytes | memoryview) -> None:
        """Parse `data`, and enforce the time and size limits while a request is incomplete."""
        self._has_ended = False
        super().data_received(data)
        # A small request usually arrives in one piece, and then needs no timer.
        self._stop_body_timer()
        if self._is_in_body:
            self._expect_body()
        if self._has_begun:
            self._has_begun = False
            self._expect_headers()
        # Data that has the end of an earlier request does not count, since most of it may be that request's body.
        if self._headers_timer is not None and not self._has_ended:
            self._header_bytes += len(data)
            if self._header_bytes > HEADERS_MAX:
                self.send_400_response(f"The headers have more than {HEADERS_MAX} bytes.")

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self._has_begun = True

    def on_headers_complete(self) -> None:
        self._mark_busy()
        self._is_in_body = True
        super().on_headers_complete()

    def on_message_complete(self) -> None:
        super().on_message_complete()
        self._has_ended = True
        self._is_in_body = False

    def on_response_complete(self) -> None:
        super().on_response_complete()
        if self.timeout_keep_alive_task is not None:
            self._mark_idle()

    def pause_writing(self) -> None:
        """Start a timeout when the client stops reading its response.

        Otherwise the client could tie up a file descriptor and buffers forever.
        """
        super().pause_writing()
        self._stop_unread_timer()
        self._unread_timer = self.loop.call_later(UNREAD_TIMEOUT_S, self.transport.abort)

    def resume_writing(self) -> None:
        super().resume_writing()
        self._stop_unread_timer()

    def _stop_unread_timer(self) -> None:
        if self._unread_timer is not None:
            self._unread_timer.cancel()
            self._unread_timer = None

    def connection_lost(self, exc: Exception | None) -> None:
        self._mark_busy()
        self._stop_unread_timer()
        self._stop_body_timer()
        super().connection_lost(exc)

    def _expect_body(self) -> None:
        self._body_timer = self.loop.call_later(BODY_TIMEOUT_S, self._drop_silent_client)

    def _drop_silent_client(self) -> None:
        """Close the connection, unless it is the server that has stopped reading."""
        if self.flow.read_paused:
            self._expect_body()
        else:
            self.transport.close()

    def _stop_body_timer(self) -> None:
        if self._body_timer is not None:
            self._body_timer.cancel()
            self._body_timer = None

    def _mark_idle(self) -> None:
        self._idle[self] = None
        file_limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if len(self._idle) > min(IDLE_MAX, file_limit // 2):
            oldest = next(iter(self._idle))
            del self._idle[oldest]
            oldest.transport.close()

    def _expect_headers(self) -> None:
        self._stop_headers_timer()
        self._headers_timer = self.loop.call_later(HEADERS_TIMEOUT_S, self.transport.close)

    def _mark_busy(self) -> None:
        """Mark the connection as not idle, and cancel the header timeout."""
        self._header_bytes = 0
        self._has_begun = False
        self._idle.pop(self, None)
        self._stop_headers_timer()

    def _stop_headers_timer(self) -> None:
        if self._headers_timer is not None:
            self._headers_timer.cancel()
            self._headers_timer = None

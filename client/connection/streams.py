"""Streams from the broker, such as events or row changes, which an application reads one item at a time.

A `Stream` knows its requests and its position. A `Reader` or `AsyncReader` hands the items to the application, and
sends a request only when the application asks for the next item.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterator
from types import TracebackType
from typing import Any, Self

from ...common.units import Duration
from ..session.request import Request
from .async_methods import AsyncMethods, make_async
from .base_connection import BaseConnection
from .steps import Deadline, Steps
from .sync_methods import SyncMethods

LONG_POLL_MS = 30_000  # how long the broker may hold a request before it answers that nothing is new


class Stream[E](ABC):
    """A source of items from the broker, such as events. `parked` is the latest request, which may be a long poll."""

    def __init__(self) -> None:
        self.stopped = False
        self.parked: Request | None = None

    @abstractmethod
    def more(self, wait_ms: int) -> Steps[list[E]]:
        """Return the next items.

        The list is empty if no item arrives within `wait_ms`, or if the stream was stopped.
        """

    def park(self, request: Request) -> bool:
        """Record a long-polling request, so that `stop` can end it.

        Returns False if the stream is already stopped. The caller must then not send the request.
        """
        self.parked = request
        # `stop` sets `stopped` before it reads `parked`, and this method does the reverse. So if the two race, at least
        # one sees the other's write.
        return not self.stopped

    def stop(self, connection: BaseConnection) -> None:
        """Stop the stream, and end its long-polling request. Any thread may call this method."""
        self.stopped = True
        parked = self.parked
        with connection.lock:
            if parked is not None:
                connection.end_wait(parked)
            connection.notify()


class BaseReader[E]:
    """The base class of `Reader` and `AsyncReader`, which buffers fetched items until the application takes them."""

    def __init__(self, connection: BaseConnection, stream: Stream[E]) -> None:
        self._connection: Any = connection
        self._stream = stream
        self._buffer: deque[E] = deque()
        self._latest: E | None = None  # the last item handed to the application

    def _receive(self, timeout: Duration | None) -> Steps[E | None]:
        """Return the next item, fetching more if the buffer is empty. Return None after the timeout or after `stop`."""
        deadline = Deadline(timeout)
        while not self._buffer and not self._stream.stopped:
            self._buffer += yield from self._stream.more(deadline.wait_ms(LONG_POLL_MS))
            if deadline.over:
                break
        if not self._buffer or self._stream.stopped:
            return None
        self._latest = self._buffer.popleft()
        return self._latest

    def stop(self) -> None:
        """End the iteration and any waiting `receive`. You may call this from any thread or a signal handler."""
        self._stream.stop(self._connection)


class Reader[E](SyncMethods, BaseReader[E], Iterator[E]):
    """An iterator over a stream, which runs until `stop` is called or its `with` block ends."""

    def receive(self, timeout: Duration | None = None) -> E | None:
        """Wait for the next item, and return it. After an error, you can call this again without missing anything.

        Args:
            timeout: How long to wait. `None` waits forever.

        Returns:
            The item, or `None` if the timeout passed or `stop` was called.

        Raises:
            Timeout: The broker did not answer within the client's `retry_for`.
            Closed: The client is closed.
        """
        return self._run(self._receive(timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def __next__(self) -> E:
        item = self.receive()
        if item is None:
            raise StopIteration
        return item


class AsyncReader[E](AsyncMethods, BaseReader[E]):
    """The asyncio version of `Reader`."""

    receive = make_async(Reader[E].receive)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> E:
        item: E | None = await self.receive()
        if item is None:
            raise StopAsyncIteration
        return item

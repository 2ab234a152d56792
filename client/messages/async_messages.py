"""The producer, consumer, watch, messages and receipts of `AsyncClient`.

Each class takes its methods from the class for threads: `awaited(Consumer.ack)` is the same method as a coroutine, with
the same parameters and docstring. Only what an event loop does differently has code of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from typing import Any, Concatenate, ParamSpec

from ...peers.units import Duration
from ..connection.async_methods import AsyncClosing, AsyncMethods, awaited, like, own
from ..connection.streams import AsyncReader
from .base_consumer import BaseConsumer
from .consumer import Consumer, Message
from .events import BaseWatch, Event
from .message import BaseMessage
from .producer import BaseProducer, Producer
from .receipt import AckReceipt, BaseAckReceipt, BaseReceipt, Receipt

P = ParamSpec("P")


class AsyncReceipt(BaseReceipt):
    """Confirms that a message or a batch is durable. `await` it to get the offset, or `await` its `wait` with a
    timeout."""

    __slots__ = ()

    wait = awaited(Receipt.wait)

    def __await__(self) -> Generator[Any, Any, int]:
        return self.wait().__await__()


class AsyncAckReceipt(BaseAckReceipt):
    """Confirms that messages were acked, nacked, rejected, released, extended or completed. `await` it, or `await` its
    `wait` with a timeout."""

    __slots__ = ()

    wait = awaited(AckReceipt.wait)

    def __await__(self) -> Generator[Any, Any, None]:
        return self.wait().__await__()


def _with_room(
    method: Callable[Concatenate[Any, P], Receipt],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, AsyncReceipt]]:
    """`Producer.send` as a coroutine. It waits while too many batches are unanswered."""

    async def call(self: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        receipt = method(self, *args, **kwargs)
        if self._batcher.is_crowded:
            await self._run(self._room())
        elif self._batcher.open is None:  # a batch was just sent: let the event loop write it to the socket
            await asyncio.sleep(0)
        return receipt

    sending: Callable[Concatenate[Any, P], Coroutine[Any, Any, AsyncReceipt]] = own(method, call, AsyncReceipt)
    return sending


class AsyncProducer(AsyncMethods, BaseProducer[AsyncReceipt], AsyncClosing):
    """Sends messages to one queue or topic. It has the methods of `Producer` as coroutines. Made by
    `AsyncClient.producer`; use it in an `async with`, or close it.

    `send` returns a receipt before the message is durable; await the receipt, `flush` or `close` to be sure.
    """

    RECEIPT = AsyncReceipt

    send = _with_room(Producer.send)
    send_many = _with_room(Producer.send_many)
    send_all = awaited(Producer.send_all)
    can_send = awaited(Producer.can_send)
    flush = awaited(Producer.flush)
    close = awaited(Producer.close)


class AsyncMessage(BaseMessage):
    """A received message. It has the methods of `Message` as coroutines.

    Settle each message once: `ack` (or `complete`), `nack`, `reject` or `release`. A message that is not settled is
    delivered again when its lease ends. These methods return a receipt at once, and acks are sent in batches; awaiting
    the receipt confirms that the ack is durable, or raises LeaseLost.
    """

    __slots__ = ()

    @property
    def _consumer(self) -> Any:
        return self._delivery.consumer

    ack = awaited(Message.ack, AsyncAckReceipt)
    nack = awaited(Message.nack, AsyncAckReceipt)
    reject = awaited(Message.reject, AsyncAckReceipt)
    release = awaited(Message.release, AsyncAckReceipt)
    complete = awaited(Message.complete, AsyncAckReceipt)
    started = awaited(Message.started, AsyncAckReceipt)
    progress = awaited(Message.progress, AsyncAckReceipt)
    log = awaited(Message.log, AsyncAckReceipt)
    extend = awaited(Message.extend, AsyncAckReceipt)


class AsyncConsumer(AsyncMethods, BaseConsumer[AsyncMessage, AsyncAckReceipt], AsyncClosing):
    """Receives messages of one queue, or of one group of a topic. It has the methods of `Consumer` as coroutines.
    Several tasks may share the work.

    Made by `AsyncClient.consumer`; use it in an `async with`, or close it. Some messages are leased ahead: `prefetch`.
    With `renew`, the event loop extends the leases of all received messages while the consumer is open.
    A `receive` that is cancelled loses no message: the next `receive` gets it. `lost` counts messages whose lease ended
    before they were settled. `on_cancelled` may be set to a function. It is called with a received message whose job
    was cancelled: when the lease is next renewed, or when `note_cancelled` is called.
    """

    MESSAGE = AsyncMessage
    RECEIPT = AsyncAckReceipt
    on_cancelled: Callable[[AsyncMessage], None] | None

    receive_many = awaited(Consumer.receive_many, list[AsyncMessage])

    @like(Consumer.receive)
    async def receive(self, timeout: Duration | None = None) -> AsyncMessage | None:
        messages = await self.receive_many(1, timeout)
        return messages[0] if messages else None

    size = awaited(Consumer.size)

    async def __aiter__(self) -> AsyncIterator[AsyncMessage]:
        """Messages until `stop` is called."""
        while not self._stopped:
            message = await self.receive()
            if message is not None:
                yield message

    ack = awaited(Consumer.ack, AsyncAckReceipt)
    ack_many = awaited(Consumer.ack_many, AsyncAckReceipt)
    nack_many = awaited(Consumer.nack_many, AsyncAckReceipt)
    fail_many = awaited(Consumer.fail_many, AsyncAckReceipt)
    reject_many = awaited(Consumer.reject_many, AsyncAckReceipt)
    release_many = awaited(Consumer.release_many, AsyncAckReceipt)
    complete = awaited(Consumer.complete, AsyncAckReceipt)
    complete_many = awaited(Consumer.complete_many, AsyncAckReceipt)
    complete_packed_many = awaited(Consumer.complete_packed_many, AsyncAckReceipt)
    started = awaited(Consumer.started, AsyncAckReceipt)
    progress = awaited(Consumer.progress, AsyncAckReceipt)
    log = awaited(Consumer.log, AsyncAckReceipt)
    extend = awaited(Consumer.extend, AsyncAckReceipt)
    flush = awaited(Consumer.flush)
    close = awaited(Consumer.close)


class AsyncWatch(AsyncReader[Event], BaseWatch):
    """Events as they happen, until `stop` is called or the `async with` ends. It has the methods of `Watch` as
    coroutines, and the same rules: after lost events it gives an event of the type "events.dropped". Use a watch from
    one task.
    """

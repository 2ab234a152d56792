"""The asyncio versions of producers, consumers, watches, messages and receipts.

Each class borrows its methods from the synchronous class: `make_async(Consumer.ack)` is the same method as a coroutine,
with the same parameters and docstring. Only behavior that differs in an event loop has its own code.
"""

import asyncio
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator
from typing import Any, Concatenate

from ...common.units import Duration
from ..connection.async_methods import AsyncClosing, AsyncMethods, copy_docstring, copy_signature, make_async
from ..connection.streams import AsyncReader
from .base_consumer import BaseConsumer
from .consumer import Consumer, Message
from .events import BaseWatch, Event
from .message import BaseMessage
from .producer import BaseProducer, Producer
from .receipt import AckReceipt, BaseAckReceipt, BaseReceipt, Receipt
from .refusals import SENDER, find_sender


class AsyncReceipt(BaseReceipt):
    """The asyncio version of `Receipt`. Await it to get the message's offset once the message is durable.

    To set a timeout, await `wait` instead.
    """

    __slots__ = ()

    wait = make_async(Receipt.wait)
    result = make_async(Receipt.result)

    def __await__(self) -> Generator[Any, Any, int]:
        return self.wait().__await__()


class AsyncAckReceipt(BaseAckReceipt):
    """The asyncio version of `AckReceipt`. Await it to wait until the ack or other operation is durable.

    To set a timeout, await `wait` instead.
    """

    __slots__ = ()

    wait = make_async(AckReceipt.wait)
    settled = make_async(AckReceipt.settled)

    def __await__(self) -> Generator[Any, Any]:
        return self.wait().__await__()


def _with_backpressure[**P](
    method: Callable[Concatenate[Any, P], Receipt],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, AsyncReceipt]]:
    """Turn a sending method of `Producer` into a coroutine that waits while too many batches are unanswered.

    Even if it need not wait, the coroutine sometimes yields to the event loop, so that a loop of sends cannot starve
    the connection.
    """

    async def call(self: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Send, and then let the event loop run if the producer has to wait or the loop is overdue."""
        # Without a current task in the client's event loop, the call may come from the wrong loop.
        if (task := asyncio.current_task(self._connection._loop)) is None:
            self._connection.check()
            self._connection.check_loop()

        # `SENDER` is a context variable, which a new task inherits from its parent task.
        # Give each asyncio task its own `Sender`, which collects the refusals of the task's messages.
        if SENDER.get().ident != id(task):
            find_sender(id(task))

        receipt = method(self, *args, **kwargs)
        if self._unconfirmed is receipt:
            self._unconfirmed = None
            await self._run(receipt._confirm())
        # Wait if too many batches are in flight, or if too many wait behind a refused batch (they are *parked*).
        if self._batcher.is_crowded or (self._batcher.parked and not self._has_room()):
            await self._run(self._await_room())
        elif self._batcher.open is None:  # A batch was just sent, so let the event loop write it to the socket.
            self._connection.record_yield()
            await asyncio.sleep(0)
        elif self._connection.request_turn():  # The event loop has not served the connection for too long.
            await asyncio.sleep(0)
        return receipt

    async_method: Callable[Concatenate[Any, P], Coroutine[Any, Any, AsyncReceipt]] = copy_signature(
        method, call, AsyncReceipt
    )
    return async_method


class AsyncProducer(AsyncMethods, BaseProducer[AsyncReceipt], AsyncClosing):
    """The asyncio version of `Producer`, which sends messages to one queue or topic. Await its methods.

    `AsyncClient.producer` returns one. Use it in an `async with` statement, or await `close`. `send` returns a receipt
    before the message is durable, so await the receipt, `flush` or `close` to be sure.

    Attributes:
        queue: The name of the queue or topic.
    """

    RECEIPT = AsyncReceipt
    _unconfirmed: BaseReceipt | None = None  # The receipt that the current `send` has to wait for before it returns.

    send = _with_backpressure(Producer.send)
    send_json = _with_backpressure(Producer.send_json)
    send_packed = make_async(Producer.send_packed, AsyncReceipt)
    send_many = _with_backpressure(Producer.send_many)
    send_all = make_async(Producer.send_all)
    can_send = make_async(Producer.can_send)
    flush = make_async(Producer.flush)
    close = make_async(Producer.close)

    def _confirm(self, receipt: BaseReceipt) -> None:
        self._unconfirmed = receipt

    def _make_identify(self) -> Callable[[], int]:
        return self._connection.identify_task


class AsyncMessage(BaseMessage):
    """The asyncio version of `Message`, a received message. Await its methods.

    Settle each message once, with `ack`, `complete`, `nack`, `reject` or `release`. An unsettled message stays leased
    while its consumer renews the lease. These methods return a receipt at once. Awaiting the receipt confirms that the
    operation is durable, or raises `LeaseLost`.

    If you go on receiving and keep no reference to an unsettled message, it is nacked after about one lease.

    Attributes:
        body: The content of the message, as bytes.
    """

    __slots__ = ()

    @property
    def _consumer(self) -> Any:
        return self._delivery.consumer

    ack = make_async(Message.ack, AsyncAckReceipt)
    nack = make_async(Message.nack, AsyncAckReceipt)
    reject = make_async(Message.reject, AsyncAckReceipt)
    release = make_async(Message.release, AsyncAckReceipt)
    complete = make_async(Message.complete, AsyncAckReceipt)
    started = make_async(Message.started, AsyncAckReceipt)
    progress = make_async(Message.progress, AsyncAckReceipt)
    log = make_async(Message.log, AsyncAckReceipt)
    extend = make_async(Message.extend, AsyncAckReceipt)


class AsyncConsumer(AsyncMethods, BaseConsumer[AsyncMessage, AsyncAckReceipt], AsyncClosing):
    """The asyncio version of `Consumer`, which receives messages. Await its methods, or use `async for`.

    `AsyncClient.consumer` returns one. Use it in an `async with` statement, or await `close`. Several asyncio tasks may
    share it. The event loop renews the leases of received messages, so do not block the loop for longer than a lease. A
    cancelled `receive` loses no message: the next `receive` gets it.

    Attributes:
        group: The consumer group, or `""` for a queue.
        on_cancelled: A function that you can set. It is called with a received message whose job was cancelled, at the
            next renewal of the lease or from `note_cancelled`.
    """

    MESSAGE = AsyncMessage
    RECEIPT = AsyncAckReceipt
    on_cancelled: Callable[[AsyncMessage], None] | None

    @copy_docstring(Consumer.receive_many)
    async def receive_many(self, limit: int, timeout: Duration | None = None) -> list[AsyncMessage]:
        if self._connection.request_turn():
            await asyncio.sleep(0)  # No message has been taken yet, so a cancellation loses none.
        result: Any = Consumer.receive_many(self, limit, timeout)  # type: ignore[arg-type]  # as in `make_async`
        messages: list[AsyncMessage] = result if type(result) is list else await result
        return messages

    @copy_docstring(Consumer.receive)
    async def receive(self, timeout: Duration | None = None) -> AsyncMessage | None:
        messages = await self.receive_many(1, timeout)
        return messages[0] if messages else None

    @copy_docstring(Consumer.run)
    async def run(self, handler: Callable[[AsyncMessage], object]) -> None:
        from .handlers import Handling

        # `Handling` acks or nacks each message, and decides on the pause after failures.
        handling = Handling(self, handler, is_async=True)
        async for message in self:
            try:
                value = handler(message)
                if inspect.isawaitable(value):
                    value = await value
            except BaseException as error:
                if not handling.on_error(message, error):  # The error must end the loop.
                    raise
            else:
                handling.on_return(message, value)
            if handling.pause_s:
                await self._run(handling.pause())

    size = make_async(Consumer.size)

    def __aiter__(self) -> AsyncIterator[AsyncMessage]:
        """Yield messages until `stop` is called. A timeout around `anext` does not end the iteration."""
        return _Messages(self)

    def _make_identify(self) -> Callable[[], int]:
        return self._connection.identify_task

    ack = make_async(Consumer.ack, AsyncAckReceipt)
    ack_many = make_async(Consumer.ack_many, AsyncAckReceipt)
    nack_many = make_async(Consumer.nack_many, AsyncAckReceipt)
    fail_many = make_async(Consumer.fail_many, AsyncAckReceipt)
    reject_many = make_async(Consumer.reject_many, AsyncAckReceipt)
    release_many = make_async(Consumer.release_many, AsyncAckReceipt)
    complete = make_async(Consumer.complete, AsyncAckReceipt)
    complete_many = make_async(Consumer.complete_many, AsyncAckReceipt)
    complete_packed_many = make_async(Consumer.complete_packed_many, AsyncAckReceipt)
    started = make_async(Consumer.started, AsyncAckReceipt)
    progress = make_async(Consumer.progress, AsyncAckReceipt)
    log = make_async(Consumer.log, AsyncAckReceipt)
    extend = make_async(Consumer.extend, AsyncAckReceipt)
    settle_until = make_async(Consumer.settle_until)
    flush = make_async(Consumer.flush)
    close = make_async(Consumer.close)


class _Messages(AsyncGenerator[AsyncMessage]):
    """An iteration over a consumer. Unlike a real generator, it survives a cancelled wait."""

    def __init__(self, consumer: AsyncConsumer) -> None:
        self._consumer = consumer
        self._is_closed = False

    async def __anext__(self) -> AsyncMessage:
        while not (self._is_closed or self._consumer._stopped):
            if messages := await self._consumer.receive_many(1):
                return messages[0]
        raise StopAsyncIteration

    async def asend(self, value: None) -> AsyncMessage:
        return await anext(self)

    async def athrow(self, *error: Any) -> AsyncMessage:
        self._is_closed = True
        raise error[0]


class AsyncWatch(AsyncReader[Event], BaseWatch):
    """The asyncio version of `Watch`. Read the broker's events with `async for`, from one asyncio task.

    It runs until you call `stop` or its `async with` block ends. If events were lost, it yields an event of the type
    `"events.dropped"`.
    """

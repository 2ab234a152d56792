"""The synchronous consumer, and the messages that it receives.

Each method checks its arguments and then uses `BaseConsumer`: `_settle` for acks, and `_run` to wait. A message's
methods delegate to its consumer, so `message.ack()` equals `consumer.ack(message)`. The asyncio classes are derived
from the methods here.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, repeat
from typing import Any

from ...common.errors import InvalidArgument, TooLarge
from ...common.library_values import to_built_in
from ...common.units import Duration, duration_ms
from ..connection.closing import Closing
from ..connection.sync_methods import SyncMethods
from ..types.checks import check_iterable, check_list
from ..types.guesses import explain_keywords
from .ack_sender import check_delay_ms, check_outputs, check_text, nack_args, reject_args, release_args
from .base_consumer import BaseConsumer
from .message import BaseMessage, pack_result
from .receipt import AckReceipt


class Message(BaseMessage):
    """A message or job that a consumer has received. It is thread-safe.

    Settle each message once, with `ack`, `complete`, `nack`, `reject` or `release`. An unsettled message stays leased
    while its consumer renews the lease. These methods return a receipt at once, and the operations are sent in batches.
    The receipt's `wait` confirms that the operation is durable, or raises `LeaseLost`.

    If you go on receiving and keep no reference to an unsettled message, it is nacked after about one lease.

    Attributes:
        body: The content of the message, as bytes.
    """

    __slots__ = ()

    @property
    def _consumer(self) -> Consumer:
        consumer: Any = self._delivery.consumer
        return consumer  # type: ignore[no-any-return]  # a Consumer makes only messages of this class

    def ack(self) -> AckReceipt:
        """Acknowledge the message, so that it is not delivered again, and return a receipt.

        The ack waits in the background until the messages are durable that you have sent since you received this
        message. That includes sends through other clients, and from threads and tasks that receive no messages.

        An acked job has no result. Use `complete` to store one. A queue remembers its last 10,000 ranges of acked jobs
        as `"done"`, and older jobs are `"expired"`.
        """
        return self._consumer.ack_many([self])

    @explain_keywords
    def nack(self, delay: Duration | None = None, error: Any = None) -> AckReceipt:
        """Report that the message has failed and should be retried, and return a receipt.

        After `max_failures` failures, the message becomes a dead letter.

        Args:
            delay: How long to wait before the retry. By default, the retry options of the message or queue decide.
            error: An exception, a string, or a dictionary with `type`, `message`, `traceback` and `rank`. It is stored
                in the job's history.
        """
        return self._consumer.nack_many([self], delay=delay, error=error)

    @explain_keywords
    def reject(self, reason: str | BaseException = "", error: Any = None) -> AckReceipt:
        """Make the message a dead letter at once, because it can never succeed, and return a receipt.

        Args:
            reason: An explanation for people. The default is the message of `error`. An exception counts as `error`.
            error: An exception, a string or a dictionary, which is stored as the job's error.
        """
        return self._consumer.reject_many([self], reason=reason, error=error)

    def release(self, delay: Duration | None = None, interrupted: str = "") -> AckReceipt:
        """Give the message back without counting a failure, and return a receipt.

        Args:
            delay: How long to wait before the message is delivered again.
            interrupted: Why work that had started was broken off, for the job's history. A job that is interrupted
                three times without saving anything in between becomes a dead letter.
        """
        return self._consumer.release_many([self], delay, interrupted)

    def complete(self, result: Any = None, outputs: Mapping[str, Sequence[bytes]] | None = None) -> AckReceipt:
        """Acknowledge the job and store its result, and return a receipt.

        Args:
            result: Any value that a task can return, including NumPy arrays and pandas data frames.
            outputs: Message bodies to append to other queues or topics in the same atomic step, such as `{"next":
                [b"one"]}`. If one of them is refused, the receipt raises `QueueFull` or `NotFound`, nothing is done,
                and you can settle the message again. If you do not look at the receipt, the message is delivered
                again, and fails if the refusal is permanent.

        Raises:
            InvalidArgument: The result cannot be sent.
            TooLarge: The result exceeds `Client.max_message`.
        """
        return self._consumer.complete(self, result, outputs)

    def started(self) -> AckReceipt:
        """Report that the job has started, which changes its status from `"leased"` to `"running"`.

        The first `progress` or `log` has the same effect. A short job needs no report. Returns a receipt.
        """
        return self._consumer.started(self)

    def progress(self, fraction: float, text: str = "") -> AckReceipt:
        """Report the job's progress as a fraction from 0 to 1, with a text of up to 500 characters.

        Returns a receipt. Raises `InvalidArgument` if `fraction` is out of range.
        """
        return self._consumer.progress(self, fraction, text)

    def log(self, *lines: str) -> AckReceipt:
        """Add lines to the job's log, which keeps the latest 1,000 lines, up to 64 KiB. Returns a receipt."""
        return self._consumer.log(self, *lines)

    def extend(self, duration: Duration) -> AckReceipt:
        """Extend the lease to `duration` from now, for all messages that were delivered together. Returns a receipt."""
        return self._consumer.extend(self, duration)


class Consumer(SyncMethods, BaseConsumer[Message, AckReceipt], Closing):
    """Receives messages from one or several queues, or from a group of a topic. `Client.consumer` returns one.

    Iterate over the consumer, or call `receive`. It is thread-safe, so several threads may share the work. Use it in a
    `with` statement, or call `close`.

    The consumer leases some messages in advance. Unless you passed `renew=False`, the client renews the leases of all
    received messages in the background while the consumer is open. Acks return at once and are sent in batches; their
    receipts, `flush` and `close` confirm them.

    Attributes:
        group: The consumer group, or `""` for a queue.
        on_cancelled: A function that you can set. It is called with a received message whose job was cancelled, at the
            next renewal of the lease or from `note_cancelled`. It can run in any thread, so it should only set a flag,
            and must not block or use the client.
    """

    MESSAGE = Message
    RECEIPT = AckReceipt
    on_cancelled: Callable[[Message], None] | None

    # -- receiving -------------------------------------------------------------------------------------------------

    def receive(self, timeout: Duration | None = None) -> Message | None:
        """Wait for the next message, and return it. It is delivered again unless you settle it before its lease ends.

        Args:
            timeout: How long to wait. `None` waits forever.

        Returns:
            The message, or `None` if the timeout passed or `stop` was called.

        Raises:
            NotFound: The queue does not exist.
            PermissionDenied: You may not pull from the queue.
            Timeout: The broker did not answer within the client's `retry_for`.
            Closed: The consumer or the client is closed.
        """
        if timeout is not None:
            duration_ms(timeout, "timeout")
        self._check_open()
        with self._lock:
            # The fast path takes a prefetched message at once. It is not possible if bodies have to be downloaded, or
            # if too many acks are waiting for unconfirmed sends.
            if (
                self._prefetcher.buffered
                and not self._prefetcher.has_stubs
                and self._held_acks.count < self._held_acks.limit
            ):
                return self._take(1)[0]
        return self._run(self._receive(timeout))

    def receive_many(self, limit: int, timeout: Duration | None = None) -> list[Message]:
        """Wait for at least one message, and return up to `limit` messages in order.

        The list is empty if `timeout` passed or `stop` was called. This method raises the same errors as `receive`.
        """
        if limit < 1:
            raise InvalidArgument(f"limit is {limit!r}", "receive at least one message")
        if timeout is not None:
            duration_ms(timeout, "timeout")  # This only validates the timeout.
        self._check_open()
        with self._lock:
            # The fast path takes prefetched messages at once. It is not possible if bodies have to be downloaded, or if
            # too many acks are waiting for unconfirmed sends.
            if (
                self._prefetcher.buffered
                and not self._prefetcher.has_stubs
                and self._held_acks.count < self._held_acks.limit
            ):
                return self._take(limit)
        return self._run(self._receive_many(limit, timeout))

    def __iter__(self) -> Iterator[Message]:
        """Yield messages until `stop` is called."""
        while not self._stopped:
            message = self.receive()
            if message is not None:
                yield message
                del message  # A message that the loop has skipped must not look as if it were still in use.

    def run(self, handler: Callable[[Message], object]) -> None:
        """Call a function with each message, until `stop` is called.

        When the function returns, the message is acknowledged, unless the function has settled it. An exception is
        logged, the message is nacked, and the loop goes on. While different messages fail in a row, the loop pauses for
        up to 3 seconds between them. If a queue or the broker's disk is full, the message goes back without a failure.
        `RetryLater` gives it back with its delay, and the loop pauses only if several messages in a row raise it.

        Args:
            handler: A function that takes a message. Its result is ignored. Only the asyncio consumer accepts a
                coroutine function.

        Raises:
            InvalidArgument: The handler is not such a function.
            PenstockError: The broker is away, or the consumer cannot read its queue. See `receive`.
        """
        from .handlers import Handling

        # `Handling` acks or nacks each message, and decides on the pause after failures.
        handling = Handling(self, handler, is_async=False)
        for message in self:
            try:
                value = handler(message)
            except BaseException as error:
                if not handling.on_error(message, error):  # The error must end the loop.
                    raise
            else:
                handling.on_return(message, value)
            if handling.pause_s:
                self._run(handling.pause())

    def size(self) -> int:
        """Return the number of messages that are waiting, at the broker or in this consumer's prefetch buffer.

        The number includes delayed messages, jobs that wait for their parents, and jobs of all tasks.
        """
        return self._run(self._size())

    # -- settling --------------------------------------------------------------------------------------------------

    def ack(self, message: BaseMessage) -> AckReceipt:
        """Acknowledge a message, so that it is not delivered again, and return a receipt."""
        return self._settle("ack", [message], {})

    def ack_many(self, messages: Sequence[BaseMessage]) -> AckReceipt:
        """Acknowledge several messages, and return one receipt. This is fastest if they are in delivery order."""
        return self._settle("ack", messages, {})

    def nack_many(
        self,
        messages: Sequence[BaseMessage],
        delay: Duration | None = None,
        error: BaseException | Mapping[str, Any] | str | None = None,
    ) -> AckReceipt:
        """Report that several messages have failed and should be retried, and return one receipt.

        `delay` and `error` are as for `Message.nack`.
        """
        return self._settle("nack", messages, nack_args(delay, error))

    def fail_many(
        self,
        messages: Sequence[BaseMessage],
        error: BaseException | Mapping[str, Any] | str,
        delay: Duration | None = None,
    ) -> AckReceipt:
        """Report that several jobs have failed with `error`, and return one receipt.

        This is `nack_many` with a required `error`: an exception, a string, or a dictionary with `type`, `message`,
        `traceback` and `rank`.
        """
        return self.nack_many(messages, delay=delay, error=error)

    def reject_many(
        self,
        messages: Sequence[BaseMessage],
        reason: str | BaseException = "",
        error: BaseException | Mapping[str, Any] | str | None = None,
    ) -> AckReceipt:
        """Make several messages dead letters at once, and return one receipt.

        `reason` and `error` are as for `Message.reject`.
        """
        return self._settle("reject", messages, reject_args(reason, error))

    def release_many(
        self, messages: Sequence[BaseMessage], delay: Duration | None = None, interrupted: str = ""
    ) -> AckReceipt:
        """Give several messages back without counting a failure, and return one receipt.

        `delay` and `interrupted` are as for `Message.release`.
        """
        return self._settle("release", messages, release_args(delay, interrupted))

    def complete(
        self, message: BaseMessage, result: Any = None, outputs: Mapping[str, Sequence[bytes]] | None = None
    ) -> AckReceipt:
        """Acknowledge a job and store its result, and return a receipt.

        `result` and `outputs` are as for `Message.complete`.
        """
        if not outputs:
            return self.complete_many([message], [result])
        self._check_open()
        packed = pack_result(message, result)
        outputs = check_outputs(outputs)

        with self._lock:
            delivery = message._delivery
            index = message._index
            self._check_owner(delivery)
            # If messages that were sent since the receive are not durable yet, the completion waits for them.
            if pending_sends := self._find_outputs(delivery, index, index + 1):
                receipt = self.RECEIPT(
                    self, self._held_acks.add((delivery, index, index + 1), pending_sends, [packed], outputs)
                )
            else:
                receipt = self.RECEIPT(self, [self._ack_sender.complete_with(delivery, index, packed, outputs)])
            # If the outputs are refused, `_unsettled` checks whether the application still has this receipt.
            self._unsettled.receipts[delivery, index] = receipt
            return receipt

    def started(self, message: BaseMessage) -> AckReceipt:
        """Report that a job has started, which changes its status to `"running"`, and return a receipt."""
        return self._report(message, "job_progress", {})

    def progress(self, message: BaseMessage, fraction: float, text: str = "") -> AckReceipt:
        """Report a job's progress as a fraction from 0 to 1, with a text of up to 500 characters.

        Returns a receipt. Raises `InvalidArgument` if `fraction` is out of range.
        """
        text = check_text(text, "text", 500)
        fraction = to_built_in(fraction)
        if not isinstance(fraction, (int, float)) or isinstance(fraction, bool) or not 0 <= fraction <= 1:
            raise InvalidArgument(f"fraction is {fraction!r}", "give a number from 0 to 1")
        return self._report(message, "job_progress", {"progress": float(fraction), "text": text})

    def log(self, message: BaseMessage, *lines: str) -> AckReceipt:
        """Add lines to a job's log, which keeps the latest 1,000 lines, up to 64 KiB. Returns a receipt."""
        return self._report(
            message, "job_log", {"lines": [check_text(line, "one of the lines", None) for line in lines]}
        )

    def complete_many(self, messages: Sequence[BaseMessage], results: Sequence[Any]) -> AckReceipt:
        """Acknowledge several jobs, store one result for each, and return one receipt.

        If a result cannot be sent, `InvalidArgument` or `TooLarge` is raised, and no job is acknowledged.
        """
        result_iterable = (
            results if type(results) is list else check_iterable(results, "results", "one for each message")
        )
        messages = check_list(messages, "messages", "messages")
        # A generator may refill one list, so each result is packed before the next is read.
        packed = [*map(pack_result, chain(messages, repeat(None)), result_iterable, strict=False)]
        if len(messages) != len(packed):
            raise InvalidArgument(f"{len(packed)} results for {len(messages)} messages", "give one for each")
        return self.complete_packed_many(messages, packed)

    def complete_packed_many(self, messages: Sequence[BaseMessage], results: Sequence[bytes]) -> AckReceipt:
        """Do the same as `complete_many`, with results that are already encoded as msgpack."""
        messages = check_list(messages, "messages", "messages")
        results = check_list(results, "results", "one for each message")
        if len(messages) != len(results):
            raise InvalidArgument(f"{len(results)} results for {len(messages)} messages", "give one for each")
        if (longest := max(map(len, results), default=0)) > self._connection.session.max_message:
            raise TooLarge(f"a result of {longest} bytes", f"at most {self._connection.session.max_message}")
        return self._settle("complete", messages, {}, results)

    def extend(self, message: BaseMessage, duration: Duration) -> AckReceipt:
        """Extend a message's lease to `duration` from now, and return a receipt.

        This applies to all messages that were delivered together.
        """
        self._check_open()
        lease_ms = check_delay_ms(duration, "duration")
        with self._lock:
            return self.RECEIPT(self, [self._ack_sender.extend(message._delivery, lease_ms)])

    # -- the end ---------------------------------------------------------------------------------------------------

    def settle_until(self, ready: Callable[[], object], timeout_s: float | None) -> bool:
        """Send the collected acks, and wait up to `timeout_s` until `ready()`. For internal use."""
        return self._run(self._settle_until(ready, timeout_s))

    def flush(self, timeout: Duration | None = None) -> None:
        """Wait until all acks and other settlements so far are durable.

        Args:
            timeout: How long to wait. `None` waits as long as the client keeps retrying.

        Raises:
            LeaseLost: Messages were lost since the last flush, and no receipt has reported it.
            Timeout: The broker did not confirm in time.
        """
        return self._run(self._flush(timeout))

    def close(self) -> None:
        """Give back the prefetched messages, flush, and close the consumer.

        Received messages that you have not settled stay leased until their lease ends or the client is closed. But if
        an exception is being handled, the message in hand has failed, unless the cause is Ctrl-C, a cancellation, the
        broker, the consumer's own queue, or a closed stdout or stderr. This raises the errors of `flush`, but the
        consumer is closed in any case.
        """
        return self._run(self._close())

"""Bookkeeping for received messages that a transaction settles.

Their consumer must be told, or it would report them as lost when their lease ends. While the transaction is in flight,
the consumer keeps renewing the lease.
"""

from typing import TYPE_CHECKING, Any, Final

from ...common.errors import InvalidArgument, LeaseLost, PenstockError, shown
from ..connection.base_connection import BaseConnection
from ..connection.steps import Steps, Wait
from .delivery import Delivery, lost_hint
from .message import BaseMessage
from .tracked_sends import Outputs, Receiver, wait_for_lanes

if TYPE_CHECKING:
    from .loose_sends import LooseOutputs

POLL_S: Final = 0.01  # How often a transaction looks at the sends of other threads, tasks and clients.


class TransactedMessages:
    """The received messages that one transaction acks or completes."""

    def __init__(self, connection: BaseConnection) -> None:
        self._connection = connection
        # It keeps the messages themselves until a refusal, so that they do not count as dropped by the program.
        self._messages: dict[tuple[Delivery, int], BaseMessage | None] = {}

    def add(self, message: Any) -> tuple[int, tuple[int, int]]:
        """Add a message to the transaction, and return its lease id and its (offset, 1) range.

        Raises InvalidArgument, LeaseLost, or Closed if the message's consumer is closed.
        """
        if not isinstance(message, BaseMessage):
            raise InvalidArgument(f"message is {shown(message)}", "give a message that a consumer has received")
        delivery = message._delivery
        index = message._index
        consumer: Any = delivery.consumer
        consumer._check_open()
        if consumer._connection is not self._connection:
            raise InvalidArgument(f"{message.id} was received by another client", "use a transaction of that client")
        if (delivery, index) in self._messages:
            raise InvalidArgument(f"{message.id} is settled twice", "a transaction settles a message once")
        if delivery.lost_reason or delivery.settled[index]:
            raise delivery.make_lost_error(index)

        self._messages[delivery, index] = message
        return delivery.lease, (message.offset, 1)

    def wait_for_sends(self) -> Steps[None]:
        """Wait until everything that producers have sent since the messages were received is durable.

        Also let all other waiting batches leave, so that the transaction does not overtake them. Raises a final refusal
        of the sends since the receive.
        """
        for delivery, index in self._messages:
            consumer: Any = delivery.consumer
            with self._connection.lock:
                outputs = consumer._find_outputs(delivery, index, index + 1)
            if outputs is not None:
                if outputs.loose is not None:
                    yield from self._wait_for_loose(outputs.loose, consumer, delivery.is_redelivered(index))
                yield from self._wait_for(outputs, consumer)
        yield from wait_for_lanes(self._connection)

    def _wait_for(self, outputs: Outputs, consumer: Receiver) -> Steps[None]:
        """Wait until the broker has answered the sends in `outputs`, and raise a refusal that is not reported yet."""
        # Wait in two rounds. In the first, refused sends are repeated for the client's `retry_for`. In the second,
        # which has no timeout, their next refusal is final.
        for timeout_s in (self._connection.retry_for_ms / 1000, None):
            with self._connection.lock:
                for share in outputs.shares:
                    share.tracked.hasten(is_final=timeout_s is None)
            if (yield Wait(lambda: outputs.find_pending(consumer) is None, timeout_s)):
                break

        for refusal in outputs.find_refusals():
            if not refusal.is_reported:
                refusal.mark_reported()
                raise refusal.error
        # Sends to the consumer's own full queue are not waited for. Record that the transaction goes ahead of them.
        outputs.mark_bypassed()

    def _wait_for_loose(self, loose: LooseOutputs, consumer: Receiver, is_redelivered: bool) -> Steps[None]:
        """Wait for the sends of other threads, tasks and clients, and raise a refusal that their sender has missed."""
        final_ms = self._connection.now_ms() + self._connection.retry_for_ms
        while True:
            with self._connection.lock:
                if loose.poll(consumer.queues):
                    break
            if self._connection.now_ms() >= final_ms + loose.patience_ms:
                loose.hasten()
            yield Wait(lambda: loose.is_stored, POLL_S)
        if loose.error is not None:
            loose.error._blames_input = loose.may_blame(is_redelivered)
            raise loose.error

    def settle(self) -> None:
        """Mark the messages as settled just before the transaction is sent.

        Raises LeaseLost if a message was settled elsewhere or lost its lease in the meantime.
        """
        with self._connection.lock:
            settled: list[tuple[Delivery, int]] = []
            for delivery, index in self._messages:
                if not delivery.settle(index, index + 1):
                    # Undo the marks so far, because the transaction settles all messages or none.
                    for earlier, earlier_index in settled:
                        earlier.unsettle(earlier_index)
                    raise delivery.make_lost_error(index)
                settled.append((delivery, index))

    def finish(self) -> None:
        """Stop renewing the leases whose messages are now all settled."""
        with self._connection.lock:
            for delivery in self._deliveries:
                if delivery.unsettled_count == 0:
                    delivery.consumer.drop(delivery)

    def undo(self, error: PenstockError) -> Steps[None]:
        """After a refused transaction, let the application settle the messages again, unless they are lost."""
        # the error does not say which leases have ended, so renew them all to find out
        if isinstance(error, LeaseLost):
            # The broker's hint names only some of the causes. Without messages, the lease is that of a hold.
            hints = dict.fromkeys(lost_hint(delivery.consumer.group) for delivery in self._deliveries)
            error.hint = "; ".join(hints) or error.hint
            with self._connection.lock:
                renewals = [delivery.consumer.renew(delivery) for delivery in self._deliveries]
            yield Wait(lambda: all(renewal.done for renewal in renewals))
        with self._connection.lock:
            for delivery, index in self._messages:
                if not delivery.lost_reason and not delivery.is_cancelled(index):
                    delivery.unsettle(index)
                    delivery.consumer.keep(delivery)
                    if (message := self._messages[delivery, index]) is not None:
                        delivery.restore(index, message)
            self._messages = dict.fromkeys(self._messages)

    @property
    def _deliveries(self) -> list[Delivery]:
        return [*dict.fromkeys(delivery for delivery, _ in self._messages)]

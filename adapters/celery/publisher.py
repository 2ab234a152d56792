"""Publishes a channel's messages and waits until they are durable.

Celery sends the tasks of a group one by one, over a connection that it takes from kombu's pool and returns after the
last task. These tasks are therefore sent without waiting, and confirmed together when the connection is returned.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from kombu.pools import producers

from ...client import Client, Receipt
from ...common.errors import NotFound, PenstockError, Timeout
from ...protocol import values
from ...protocol.limits import SENDS_MAX
from .clients import await_broker, get_sent_tasks, producer_of
from .patience import as_operational_error, choose_timeout_s

TRANSIENT: Final = 1  # The AMQP delivery mode of messages that may be lost.


class Sent(NamedTuple):
    """A task that has been sent but not yet confirmed. `queue` is the queue's name in Penstock."""

    receipt: Receipt
    queue: str
    message: Mapping[str, Any]
    options: Mapping[str, Any]


# For each kombu connection, the task whose confirmation was late. kombu retries such a task on a new channel.
_overdue: WeakKeyDictionary[Any, Sent] = WeakKeyDictionary()


class Publisher:
    """The publisher of one channel. `connection` is kombu's connection, and `create_queue` creates a missing queue."""

    def __init__(self, client: Client, connection: Any, create_queue: Callable[[str], object]) -> None:
        self._client = client
        self._connection = connection
        self._create_queue = create_queue
        self._unconfirmed: list[Sent] = []

    def publish(
        self, queues: Sequence[str], message: Mapping[str, Any], options: Mapping[str, Any], timeout_s: float | None
    ) -> None:
        """Publish a message to all of these queues. Raise Timeout if the broker does not answer within `timeout_s`.

        Return once the message is durable. A task of a Celery group may be confirmed later, when the connection is
        returned to kombu's pool.
        """
        # Only a task for a single queue goes through the shared producer. Other messages are sent in transactions.
        if len(queues) != 1 or "task" not in message["headers"]:
            for start in range(0, len(queues), SENDS_MAX):
                self._send(queues[start : start + SENDS_MAX], message, options)
            return

        # If kombu is retrying after a timeout, wait for the earlier attempt instead of sending the task again.
        (queue,) = queues
        receipt = self._find_earlier_receipt(queue, message)
        if receipt is None:
            # Send nothing while the broker is known to be down, or the task would arrive after the caller gave up.
            await_broker(self._client, timeout_s)
            receipt = producer_of(self._client, queue).send(values.pack_plain(message), **options)

        self._unconfirmed.append(Sent(receipt, queue, message, options))
        # Unless the confirmation can wait for the end of the group, confirm the earlier tasks, and then this task.
        if not (message["headers"].get("group") and self._confirms_at_release()):
            last = self._unconfirmed.pop()
            self.confirm_group()  # kombu's retry would cover only the last task, so it must not see these errors.
            self._unconfirmed.append(last)
            self._confirm(timeout_s)

    def _find_earlier_receipt(self, queue: str, message: Mapping[str, Any]) -> Receipt | None:
        """Return the receipt of an earlier attempt that has not failed, so that a retry does not add a second task."""
        sent = _overdue.pop(self._connection, None)
        if sent is None or (sent.receipt.done() and sent.receipt.offset is None):
            return None
        is_same = sent.queue == queue and all(sent.message[part] == message[part] for part in ("headers", "body"))
        return sent.receipt if is_same else None

    def confirm_group(self) -> None:
        """Wait until the tasks of a group are durable. kombu does not retry this step, nor translate its errors."""
        if self._unconfirmed:
            celery = sys.modules.get("celery._state")
            with as_operational_error():
                self._confirm(choose_timeout_s(self._connection.connect_timeout, celery and celery.get_current_app()))

    def _confirm(self, timeout_s: float | None) -> None:
        """Wait until all sent tasks are durable, and record them in `SentTasks`.

        If the broker has refused some tasks, raise the first error after all the others are confirmed. A timeout is
        raised at once, and its task is remembered for kombu's retry.
        """
        unconfirmed = self._unconfirmed
        self._unconfirmed = []
        refusals: list[PenstockError] = []
        for sent in unconfirmed:
            try:
                offset = sent.receipt.wait(timeout_s)
                get_sent_tasks(self._client).add(sent.queue, offset, sent.receipt, sent.message)
            except NotFound:  # The queue does not exist. `_send` creates it.
                self._send([sent.queue], sent.message, sent.options)
            except Timeout:
                _overdue[self._connection] = sent
                raise
            except PenstockError as error:
                refusals.append(error)
        if refusals:
            raise refusals[0]

    def _send(self, queues: Sequence[str], message: Mapping[str, Any], options: Mapping[str, Any]) -> None:
        """Send a message to these queues in one transaction, and wait until it is durable.

        A missing queue is created, unless the message is transient. A transient message is dropped for that queue.
        """
        try:
            with self._client.transaction() as transaction:
                for queue in queues:
                    transaction.send(queue, message, **options)
        except NotFound:
            if len(queues) > 1:  # One of the queues has been deleted, so send to each queue separately.
                for queue in queues:
                    self._send([queue], message, options)
            elif message["properties"].get("delivery_mode") != TRANSIENT:
                self._create_queue(queues[0])
                self._send(queues, message, options)

    # -- Celery groups ---------------------------------------------------------------------------------------------

    def _confirms_at_release(self) -> bool:
        """Arrange to wait for the broker's confirmations when kombu returns the connection to its connection pool.

        Return False if the connection does not come from a connection pool.
        """
        release = vars(self._connection).get("release")  # Only kombu's pools set `release` as an instance attribute.
        if release is not None and len(self._unconfirmed) == 1:
            self._connection.release = partial(self._release, release)
        return release is not None

    def _release(self, release: Callable[[], None]) -> None:
        """Wait until the broker has confirmed the sent tasks, then return the connection to kombu's connection pool.

        `_confirms_at_release` has installed this method in place of the connection's own `release`, which is restored
        here.
        """
        self._connection.release = release
        try:
            self.confirm_group()
        except BaseException:
            # A kombu producer releases its connection first. If that raises, the producer never returns to its own
            # pool, so return it here. A pool's `_dirty` holds the producers that are in use.
            active_producers = [producer for pool in producers.values() for producer in [*pool._dirty]]
            releases = [
                producer.release for producer in active_producers if producer.__connection__ is self._connection
            ]
            # If no producer uses this connection, release only the connection.
            for give_back in releases or [release]:
                give_back()
            raise
        release()

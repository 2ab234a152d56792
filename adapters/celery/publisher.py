"""Publishes the messages of a channel, and waits until they are durable.

Celery sends the tasks of a group one by one, over a connection that it takes from kombu's pool and gives back after the
last one. So these tasks are sent without a pause, and confirmed together when the connection is given back.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from kombu.pools import producers

from ...client import Client, Receipt
from ...peers import values
from ...peers.errors import NotFound, PenstockError
from ...peers.limits import SENDS_MAX
from .clients import producer_of, sent_by

TRANSIENT: Final = 1  # a delivery mode: nobody misses the message


class Sent(NamedTuple):
    """A task that is not confirmed yet. `queue`: its name in Penstock."""

    receipt: Receipt
    queue: str
    message: Mapping[str, Any]
    options: Mapping[str, Any]


class Publisher:
    """Of one channel. `connection`: that of kombu. `create_queue`: called if there is no such queue."""

    def __init__(self, client: Client, connection: Any, create_queue: Callable[[str], object]) -> None:
        self._client = client
        self._connection = connection
        self._create_queue = create_queue
        self._unconfirmed: list[Sent] = []

    def publish(self, queues: Sequence[str], message: Mapping[str, Any], options: Mapping[str, Any]) -> None:
        """Publish a message to all of these queues."""
        if len(queues) != 1 or "task" not in message["headers"]:
            for start in range(0, len(queues), SENDS_MAX):
                self._send(queues[start : start + SENDS_MAX], message, options)
            return
        (queue,) = queues
        receipt = producer_of(self._client, queue).send(values.pack(message), **options)
        self._unconfirmed.append(Sent(receipt, queue, message, options))
        if not (message["headers"].get("group") and self._confirms_at_release()):
            self.confirm()

    def confirm(self) -> None:
        """Wait until all tasks are durable. If some were refused, raise why the first one was."""
        unconfirmed, self._unconfirmed = self._unconfirmed, []
        refusals: list[PenstockError] = []
        for sent in unconfirmed:
            try:
                offset = sent.receipt.wait()
                sent_by(self._client).add(sent.queue, offset, sent.receipt.log_index, sent.message)
            except NotFound:
                self._send([sent.queue], sent.message, sent.options)
            except PenstockError as error:
                refusals.append(error)
        if refusals:
            raise refusals[0]

    def _send(self, queues: Sequence[str], message: Mapping[str, Any], options: Mapping[str, Any]) -> None:
        try:
            with self._client.transaction() as transaction:
                for queue in queues:
                    transaction.send(queue, message, **options)
        except NotFound:
            if len(queues) > 1:  # one of them was deleted meanwhile
                for queue in queues:
                    self._send([queue], message, options)
            elif message["properties"].get("delivery_mode") != TRANSIENT:
                self._create_queue(queues[0])
                self._send(queues, message, options)

    # -- groups ----------------------------------------------------------------------------------------------------

    def _confirms_at_release(self) -> bool:
        """Have the messages confirmed when the connection is given back. False: it belongs to no pool."""
        release = vars(self._connection).get("release")  # only pools set this attribute
        if release is not None and len(self._unconfirmed) == 1:
            self._connection.release = partial(self._release, release)
        return release is not None

    def _release(self, release: Callable[[], None]) -> None:
        """Give the connection back to its pool."""
        self._connection.release = release
        try:
            self.confirm()
        except BaseException:
            # A producer of kombu that is released releases its connection first. After an error there, it would not
            # return to its own pool.
            held = [each for pool in producers.values() for each in [*pool._dirty]]
            mine = [each.release for each in held if each.__connection__ is self._connection]
            for give_back in mine or [release]:
                give_back()
            raise
        release()

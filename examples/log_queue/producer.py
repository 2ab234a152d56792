"""Sends to any of its topics."""

from __future__ import annotations

import penstock

from .client import asking
from .errors import LogQueueError, NoSuchProducer
from .registered import Registered


class Producer(Registered):
    """A Client that registers for `topics`, and creates those that do not exist. `error`: why the last `send` returned
    False."""

    no_id = NoSuchProducer
    error: LogQueueError | penstock.PenstockError | None = None

    def register(self, topic: str) -> int:
        """The id under which this producer sends to `topic`. Raises as `create_topic`."""
        self.topic_id_map[topic] = self.register_producer(topic)
        return self.topic_id_map[topic]

    def can_send(self, topic: str | None = None) -> bool:
        """Would a message to this topic, or to each of its topics, be accepted now?"""
        return not self.stopped and all(map(super().can_send, self.topic_id_map if topic is None else [topic]))

    def send(self, topic: str, message: str, producer_id: int | None = None) -> bool:
        """True: the message is on disk. False: it was refused, or nobody has answered; see `error`. `producer_id`:
        instead of the registered one."""
        try:
            self._send(topic, message, producer_id)
        except (LogQueueError, penstock.PenstockError) as error:
            self.error = error
            return False
        return True

    @asking
    def _send(self, topic: str, message: str, producer_id: int | None) -> None:
        self.enqueue(topic, self._id(topic, producer_id), message)

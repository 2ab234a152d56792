"""Reads its topics, each message once."""

from __future__ import annotations

from .client import asking
from .errors import NoSuchConsumer
from .registered import Registered


class Consumer(Registered):
    """A Client that registers for `topics`, which must exist, and reads them."""

    no_id = NoSuchConsumer
    _turn = 0

    def register(self, topic: str) -> int:
        """The id under which this consumer reads `topic`. Raises NoSuchTopic."""
        self.topic_id_map[topic] = self.register_consumer(topic)
        return self.topic_id_map[topic]

    @asking
    def dequeue(self, topic: str, consumer_id: int | None = None) -> str | None:
        """The next message of `topic`; None: no message is left. Raises NoSuchTopic, NoSuchConsumer, Mismatch."""
        return super().dequeue(topic, self._id(topic, consumer_id))

    @asking
    def size(self, topic: str, consumer_id: int | None = None) -> int:
        """The number of messages of `topic` that were not read. Raises as `dequeue`."""
        return super().size(topic, self._id(topic, consumer_id))

    def get_next(self) -> str | None:
        """The next message of any topic; the topics take turns. None: no message is left."""
        topics = list(self.topic_id_map)
        for _ in topics:
            topic = topics[self._turn % len(topics)]
            self._turn += 1
            message = self.dequeue(topic)
            if message is not None:
                return message
        return None

"""The SDK's consumer, which reads each message of its topics once."""

from .client import asking
from .errors import NoSuchConsumer
from .registered import Registered


class Consumer(Registered):
    """A Client that registers for `topics`, which must exist, and reads them."""

    no_id = NoSuchConsumer
    _turn = 0

    def register(self, topic: str) -> int:
        """Register for `topic` and return the new consumer id. Raises NoSuchTopic if the topic does not exist."""
        self.topic_id_map[topic] = self.register_consumer(topic)
        return self.topic_id_map[topic]

    @asking
    def dequeue(self, topic: str, consumer_id: int | None = None) -> str | None:
        """Return the next message of `topic`, or None if no message is left.

        May raise NoSuchTopic, NoSuchConsumer or Mismatch.
        """
        return super().dequeue(topic, self._id(topic, consumer_id))

    @asking
    def size(self, topic: str, consumer_id: int | None = None) -> int:
        """Return the number of unread messages in `topic`. Raises the same exceptions as `dequeue`."""
        return super().size(topic, self._id(topic, consumer_id))

    def get_next(self) -> str | None:
        """Return the next message, reading the topics in round-robin order. Return None if no message is left."""
        topics = list(self.topic_id_map)
        for _ in topics:
            topic = topics[self._turn % len(topics)]
            self._turn += 1
            message = self.dequeue(topic)
            if message is not None:
                return message
        return None

"""The SDK's producer, which sends messages to the topics that it has registered for."""

import penstock

from .client import asking
from .errors import LogQueueError, NoSuchProducer
from .registered import Registered


class Producer(Registered):
    """A Client that registers for `topics`, and creates the topics that do not exist.

    When `send` returns False, the attribute `error` holds the exception that caused the failure.
    """

    no_id = NoSuchProducer
    error: LogQueueError | penstock.PenstockError | None = None

    def register(self, topic: str) -> int:
        """Register for `topic` and return the new producer id. Raises the same exceptions as `create_topic`."""
        self.topic_id_map[topic] = self.register_producer(topic)
        return self.topic_id_map[topic]

    def can_send(self, topic: str | None = None) -> bool:
        """Return whether a message to `topic` would be accepted. By default, check all registered topics."""
        return not self.stopped and all(map(super().can_send, self.topic_id_map if topic is None else [topic]))

    def send(self, topic: str, message: str, producer_id: int | None = None) -> bool:
        """Send a message, and return True once it is on disk.

        If the message is rejected or the broker does not respond, return False and store the exception in `error`. Pass
        `producer_id` to override the registered id.
        """
        try:
            self._send(topic, message, producer_id)
        except (LogQueueError, penstock.PenstockError) as error:
            self.error = error
            return False
        return True

    @asking
    def _send(self, topic: str, message: str, producer_id: int | None) -> None:
        self.enqueue(topic, self._id(topic, producer_id), message)

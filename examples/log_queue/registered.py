"""The base class of producers and consumers."""

from collections.abc import Iterable, Mapping
from typing import ClassVar

from .client import BROKER, Client
from .errors import LogQueueError


class Registered(Client):
    """A client that registers for `topics`, which is a list of names or a single name.

    `topic_id_map` maps each topic to the client's id for that topic. Pass the `topic_id_map` of an earlier client to
    continue where that client stopped. Only topics that have no id there are registered.
    """

    no_id: ClassVar[type[LogQueueError]]  # The exception to raise for a topic that the client has not registered for.

    def __init__(
        self,
        broker: str = BROKER,
        topics: str | Iterable[str] | None = None,
        topic_id_map: Mapping[str, int] | None = None,
    ) -> None:
        super().__init__(broker)
        self.topic_id_map = dict(topic_id_map or {})
        try:
            for topic in [topics] if isinstance(topics, str) else topics or ():
                if topic not in self.topic_id_map:
                    self.register(topic)
        except BaseException:
            self.stop()
            raise

    def register(self, topic: str) -> int:
        """Register for `topic`, and return the id that this client will use for it."""
        raise NotImplementedError

    def stop(self) -> None:
        """Disconnect from the broker. Calling this again has no effect."""
        self.close()

    def _id(self, topic: str, given: int | None) -> int:
        """Return `given`, or the registered id for `topic` if `given` is None.

        If the client is not registered, raise NoSuchTopic for a missing topic, and `no_id` otherwise.
        """
        if given is not None:
            return given
        if topic not in self.topic_id_map:
            self._check_topic(topic)  # If the topic does not exist, that is the more helpful error.
            raise self.no_id(f"this {type(self).__name__.lower()} is not registered for {topic!r}: register({topic!r})")
        return self.topic_id_map[topic]

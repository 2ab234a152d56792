"""What producers and consumers have in common: a client with an id for each of its topics."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import ClassVar

from .client import BROKER, Client
from .errors import LogQueueError


class Registered(Client):
    """Registers for `topics`: a list of names, or one name. `topic_id_map`: the id under which it uses each topic.

    With the `topic_id_map` of an earlier one, it continues where that one stopped.
    """

    no_id: ClassVar[type[LogQueueError]]  # raised for a topic that it has not registered for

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
                self.register(topic)
        except BaseException:
            self.stop()
            raise

    def register(self, topic: str) -> int:
        """The id under which it uses `topic` from now on."""
        raise NotImplementedError

    def stop(self) -> None:
        """Disconnect. Twice does nothing."""
        self.close()

    def _id(self, topic: str, given: int | None) -> int:
        """Raises NoSuchTopic, and `no_id` if it was not registered."""
        if given is not None:
            return given
        if topic not in self.topic_id_map:
            self._check_topic(topic)  # a missing topic is the better explanation
            raise self.no_id(f"this {type(self).__name__.lower()} is not registered for {topic!r}: register({topic!r})")
        return self.topic_id_map[topic]

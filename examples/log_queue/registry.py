"""Assigns and looks up the ids of producers and consumers.

Each registration is a message in an internal topic. The message's offset is the id, and its body is the name of the
topic that the id is valid for.
"""

import penstock

from .errors import LogQueueError, Mismatch

RESERVED = "log-queue."


class Registry:
    """The ids of either producers or consumers. Each process learns them by replaying the internal topic."""

    def __init__(self, client: penstock.Client, kind: str, missing: type[LogQueueError]) -> None:
        self._client = client
        self._kind = kind
        self._missing = missing
        self._topic = f"{RESERVED}{kind}s"
        self._known: list[str] = []  # The topic names, indexed by id.
        client.create_topic(self._topic, exist_ok=True)
        self._producer = client.producer(self._topic)

    def register(self, topic: str) -> int:
        """Return a new id for `topic`, once the registration is on disk."""
        return self._producer.send(topic.encode()).wait()

    def check(self, topic: str, id: int) -> None:
        """Raise NoSuchProducer or NoSuchConsumer if the id is unknown, or Mismatch if it belongs to another topic."""
        known = self._known
        if id >= len(known):  # Another process may have registered the id since the last replay.
            # Other threads may be doing the same, so the list is replaced instead of modified in place.
            known = self._known = [
                *known,
                *(each.body.decode() for each in self._client.replay(self._topic, len(known))),
            ]
        if not 0 <= id < len(known):
            raise self._missing(f"there is no {self._kind} {id}")
        if known[id] != topic:
            raise Mismatch(f"{self._kind} {id} is registered for topic {known[id]!r}, not for {topic!r}")

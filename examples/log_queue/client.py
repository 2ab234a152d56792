"""The low-level client on which producers and consumers are built."""

from collections.abc import Callable
from functools import wraps
from types import TracebackType
from typing import Concatenate, Self

import penstock

from .address import BROKER, HOW_TO_START, HOW_TO_WRITE, endpoints_of
from .errors import Invalid, LogQueueError, NoBroker, NoSuchConsumer, NoSuchProducer, NoSuchTopic, Stopped
from .registry import RESERVED, Registry

LEASE = "10s"  # A short lease is enough, because `dequeue` acks immediately.
DELIVERY_S = 30.0  # Seconds to wait for a message that is known to exist. A killed consumer may still hold its lease.
ODD = "backslashreplace"  # The error handler for invalid UTF-8, since other programs may send bytes to the same topic.


def asking[ClientT: "Client", **P, R](
    method: Callable[Concatenate[ClientT, P], R],
) -> Callable[Concatenate[ClientT, P], R]:
    """Decorate a method that calls the broker, so that it raises NoBroker on a timeout and Stopped after `close`."""

    @wraps(method)
    def ask(self: ClientT, /, *args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return method(self, *args, **kwargs)
        except LogQueueError:
            raise
        except penstock.Timeout as error:
            raise NoBroker(f"no broker answers at {self.broker}", HOW_TO_START) from error
        except penstock.Closed as error:
            raise Stopped(f"this {type(self).__name__.lower()} was stopped", "make a new one") from error

    return ask


class Client:
    """A connection to the broker.

    `broker` is the URL that `python -m log_queue up` prints, the "host:port" of that service or of a broker, or a
    Penstock endpoint ("tcp://...", "ipc://..."). The attribute `endpoints` lists where the broker itself listens.
    """

    stopped = False

    @asking
    def __init__(self, broker: str = BROKER) -> None:
        self.broker = broker
        endpoints = endpoints_of(broker)
        self.endpoints = endpoints.split(",")
        try:
            self._client = penstock.connect(endpoints)
        except penstock.InvalidArgument as error:
            # Another setting is invalid, such as an unreadable PENSTOCK_TOKEN_FILE.
            if not error.message.startswith("endpoint"):
                raise Invalid(error.message, error.hint) from error
            raise Invalid(f"{broker!r} is not the address of a broker", HOW_TO_WRITE) from error
        self._producer_ids = Registry(self._client, "producer", NoSuchProducer)
        self._consumer_ids = Registry(self._client, "consumer", NoSuchConsumer)
        self._producers: dict[str, penstock.Producer] = {}
        self._consumers: dict[int, penstock.Consumer] = {}

    @asking
    def create_topic(self, topic: str) -> bool:
        """Create a topic. Return True if it is new, or False if it already existed.

        Raises Invalid if the name is not allowed, and NoSuchTopic if a Penstock queue has this name.
        """
        if str(topic).startswith(RESERVED):
            raise Invalid(f"names that begin with {RESERVED!r} are taken", "choose another one")
        try:
            self._client.create_topic(topic, ordered_by="key")
        except penstock.AlreadyExists:
            self._check_topic(topic)
            return False
        except penstock.InvalidArgument as error:
            raise Invalid(f"no topic can have the name {topic!r}", error.hint) from error
        return True

    @asking
    def list_topics(self) -> list[str]:
        return [info.name for info in self._client.list_topics() if not info.name.startswith(RESERVED)]

    @asking
    def register_producer(self, topic: str) -> int:
        """Register a new producer and return its id.

        The topic is created if it does not exist, so this raises the same exceptions as `create_topic`.
        """
        self.create_topic(topic)
        return self._producer_ids.register(topic)

    @asking
    def register_consumer(self, topic: str) -> int:
        """Register a new consumer, which will see all messages of the topic, and return its id.

        Raises NoSuchTopic if the topic does not exist.
        """
        self._check_topic(topic)
        id = self._consumer_ids.register(topic)
        self._client.create_group(topic, _group(id))
        return id

    @asking
    def enqueue(self, topic: str, producer_id: int, message: str) -> None:
        """Append a message and wait until it is on disk. May raise NoSuchTopic, NoSuchProducer, Mismatch or Invalid."""
        if not isinstance(message, str):
            raise Invalid(f"the message is of type {type(message).__name__}", "give a string")
        self._check(self._producer_ids, topic, producer_id)
        producer = self._producers.get(topic)
        if producer is None:
            producer = self._producers[topic] = self._client.producer(topic)
        try:
            # All messages share one key, so that the next message is not delivered while a killed consumer still holds
            # the lease on this message.
            producer.send(message.encode(errors=ODD), key="log").wait()
        except penstock.NotFound as error:
            raise NoSuchTopic(f"there is no topic {topic!r} any more") from error

    @asking
    def dequeue(self, topic: str, consumer_id: int) -> str | None:
        """Return the consumer's next message, or None if it has read them all. Raises the same exceptions as `size`."""
        if not self.size(topic, consumer_id):
            return None
        message = self._consumer(topic, consumer_id).receive(timeout=DELIVERY_S)
        if message is None:  # Another process with the same consumer id received the message.
            return None
        message.ack().wait()
        return message.body.decode(errors=ODD)

    @asking
    def size(self, topic: str, consumer_id: int) -> int:
        """Return the number of messages that the consumer has not read.

        May raise NoSuchTopic, NoSuchConsumer or Mismatch.
        """
        self._check(self._consumer_ids, topic, consumer_id)
        try:
            return self._consumer(topic, consumer_id).size()
        except penstock.NotFound as error:
            raise NoSuchTopic(f"there is no topic {topic!r} any more") from error

    def can_send(self, topic: str) -> bool:
        """Return whether the topic exists, so that a message would be accepted."""
        try:
            self._check_topic(topic)
        except LogQueueError, penstock.PenstockError:
            return False
        return True

    def close(self) -> None:
        """Wait for pending requests and disconnect. Registered ids stay valid. Calling this again has no effect."""
        self.stopped = True
        self._client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _consumer(self, topic: str, id: int) -> penstock.Consumer:
        consumer = self._consumers.get(id)
        if consumer is None:
            # Prefetching would withhold messages from another process that continues with this consumer id.
            consumer = self._consumers[id] = self._client.consumer(topic, group=_group(id), prefetch=0, lease=LEASE)
        return consumer

    def _check(self, ids: Registry, topic: str, id: int) -> None:
        try:
            ids.check(topic, id)
        except LogQueueError:
            self._check_topic(topic)  # If the topic does not exist, that is the more helpful error.
            raise

    def _check_topic(self, topic: str) -> None:
        try:
            info = self._client.describe(topic)
        except (penstock.NotFound, penstock.InvalidArgument) as error:
            raise NoSuchTopic(f"there is no topic {topic!r}") from error
        if info.kind != "topic":  # It is a queue, which belongs to another program.
            raise NoSuchTopic(f"{topic!r} is a queue of Penstock, not a topic")


def _group(consumer_id: int) -> str:
    return f"consumer-{consumer_id}"

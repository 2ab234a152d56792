"""The errors of the SDK."""

import penstock


class LogQueueError(Exception):
    """A call that was refused. It changed nothing."""


class NoSuchTopic(LogQueueError):
    """The topic was never created."""


class NoSuchProducer(LogQueueError):
    """No producer has this id, or this producer has none for the topic."""


class NoSuchConsumer(LogQueueError):
    """No consumer has this id, or this consumer has none for the topic."""


class Mismatch(LogQueueError):
    """The id belongs to another topic."""


class Invalid(LogQueueError, penstock.InvalidArgument):
    """No topic can have this name, no broker this address, or the message is no text."""


class NoBroker(LogQueueError, penstock.Timeout):
    """No broker answers. A message that was being sent may have arrived."""


class Stopped(NoSuchProducer, NoSuchConsumer, penstock.Closed):
    """The client, producer or consumer was stopped before."""

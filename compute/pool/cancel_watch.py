"""Watches a consumer's queues for cancelled jobs.

The consumer would also learn of a cancellation when it renews the lease, but that may take 20 seconds. The watch reads
the broker's events instead, so that a running job sees its cancellation within milliseconds. It has no thread of its
own, because that thread would receive every lease and have to pass it on.
"""

from __future__ import annotations

import logging

from ...client import Client, Consumer
from ...client.connection.background import Background
from ...client.connection.steps import Steps, Wait
from ...client.connection.streams import PARK_MS
from ...client.messages.events import EventStream
from ...client.session.session import State
from ...peers.errors import Closed, PenstockError, Timeout

log = logging.getLogger("penstock")

RETRY_S = 1.0


def watch_cancels(client: Client, consumer: Consumer) -> Background:
    """Notify `consumer` of cancelled jobs, until the result is cancelled or the client is closed."""
    return Background(client._connection, _watch(client, consumer))


def _watch(client: Client, consumer: Consumer) -> Steps[None]:
    stream = EventStream("job.cancelled", "now", None)
    while True:
        try:
            yield from stream.begin()
            for event in (yield from stream.more(PARK_MS)):
                if event.queue in consumer.queues and event.count:
                    consumer.note_cancelled(event.first, event.count, event.queue)
        except Timeout:  # The pool reports an outage itself.
            yield Wait(lambda: False, RETRY_S)
        except PenstockError as error:
            if isinstance(error, Closed) and client._connection.session.state is State.CLOSED:
                return
            log.warning(
                "cannot watch queue %r for cancelled jobs (%s: %s): jobs that run here see a cancellation only when"
                " their lease is renewed",
                consumer.queue,
                error.code,
                error,
            )
            if not error.retryable:
                return
            yield Wait(lambda: False, RETRY_S)

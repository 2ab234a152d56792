"""Watches a pool's queues for cancelled jobs, and notices when a queue is deleted or created again.

The consumer would also learn of a cancellation when it renews the lease, but that may take 20 seconds. The watch reads
the broker's events instead, so that a running job sees its cancellation within milliseconds. It has no thread of its
own, because that thread would receive every lease and have to pass it on.
"""

import logging
import sys
from collections.abc import Callable, Iterable, Mapping

from ...client import Client
from ...client.connection import operations
from ...client.connection.steps import Steps, Wait
from ...client.connection.streams import LONG_POLL_MS
from ...client.messages.events import DROPPED, Event, EventStream
from ...client.session.session import State
from ...client.types.queues import QueueInfo
from ...common.errors import Closed, NotFound, PenstockError, Timeout
from .kept_results import PoolConsumer

log = logging.getLogger("penstock")

RETRY_S = 1.0
CANCELLED = "job.cancelled"
DELETED = "queue.deleted"
CREATED = "queue.created"


class QueueWatch:
    """Tracks which of a pool's queues exist.

    `created_ms` has the creation time of each queue that is prepared for the pool's tasks, and None for the others.
    `prepare` returns the steps that prepare a new queue.
    """

    def __init__(
        self, created_ms: Mapping[str, int | None], prepare: Callable[[QueueInfo], Steps[None]] | None = None
    ) -> None:
        self.missing: dict[str, str] = {}  # The queues from which the pool must not lease jobs, with the reasons.
        self._created_ms = dict(created_ms)
        self._prepare = prepare

    def run(self, client: Client, consumer: PoolConsumer) -> Steps[None]:
        """Follow the broker's events until the client is closed, and handle cancelled jobs and deleted queues.

        Stop early after an error that a retry would not fix.
        """
        stream = EventStream((CANCELLED, DELETED, CREATED), "now", None)
        has_all_events = False
        while True:
            try:
                yield from stream.begin()
                # Check the missing queues. At the start, or if the broker has dropped events, check all queues.
                yield from self.check([*(self.missing if has_all_events else self._created_ms)])
                events = yield from stream.more(LONG_POLL_MS)
                has_all_events = all(event.type != DROPPED for event in events)
                for event in events:
                    self._handle(event, consumer)
            except Timeout:  # The pool reports an outage itself.
                yield Wait(lambda: False, RETRY_S)  # The condition is never true, so this sleeps for RETRY_S.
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

    def _handle(self, event: Event, consumer: PoolConsumer) -> None:
        """Cancel the leased jobs that an event names, or all leased jobs of a queue that was deleted."""
        if event.queue is None or event.queue not in self._created_ms:
            return
        index = int(event.cursor.partition(".")[0])  # The index of the log entry that has caused the event.
        if event.type == DELETED:
            consumer.cancel_before(index, event.queue, 0, sys.maxsize)
            self._mark_missing(event.queue)
            consumer.interrupt()
        elif event.count:
            consumer.cancel_before(index, event.queue, event.first, event.count)

    def check(self, queues: Iterable[str]) -> Steps[None]:
        """Ask the broker whether these queues exist, prepare the new ones, and update `missing`."""
        for queue in queues:
            is_new = queue in self.missing
            try:
                info = yield from operations.describe(queue)
                if not isinstance(info, QueueInfo):  # The name now belongs to something else, such as a topic.
                    self._mark_missing(queue)
                    continue
                # Prepare only a queue that was created again. A queue that has stayed the same may have the options of
                # a pool with newer code.
                if self._prepare is not None and info.created_ms != self._created_ms[queue]:
                    is_new = True
                    yield from self._prepare(info)
            except NotFound:
                self._mark_missing(queue)
                continue
            except PenstockError as error:
                if not is_new or isinstance(error, (Closed, Timeout)):
                    raise
                self._mark_missing(queue, f"cannot be served ({error.code}: {error.message})")  # The others must go on.
                continue
            self._created_ms[queue] = info.created_ms
            if self.missing.pop(queue, None):
                log.info("the queue %s exists again, and the pool serves it", queue)

    def _mark_missing(self, queue: str, reason: str = "was deleted") -> None:
        self._created_ms[queue] = None
        if self.missing.get(queue) != reason:
            self.missing[queue] = reason
            log.warning("the queue %s %s: the pool keeps running, and waits for it to return", queue, reason)

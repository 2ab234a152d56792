"""Tracks the tasks that this process has sent, so that callers waiting for their results learn if they die.

No worker reports a task that the broker ends itself, because it was cancelled or kept killing its workers. The broker
keeps outcomes only for those jobs, not for jobs that workers ack, so `ResultBackend` can find them all with a few
requests.
"""

import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from ...client import Client
from ...client.connection.queue_ref import QueueRef
from ...client.jobs.completions import OutcomeStream
from ...client.jobs.outcomes import JobOutcome
from ...client.messages.receipt import Receipt
from ...common.errors import NotFound

# The total size of the remembered messages, enough for about ten thousand. The oldest are forgotten first.
MESSAGES_BYTES_MAX: Final = 16 << 20
HEADERS_BYTES: Final = 2 << 10  # The estimated size of a message without its body.
POLL_INTERVAL_S: Final = 1.0  # The minimum seconds between polls of the broker.

type Message = Mapping[str, Any]  # A message in kombu's format.


class SentTasks:
    """The tasks that were sent through one client. Thread-safe."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._messages: dict[tuple[str, int], Message] = {}  # The sent messages, keyed by queue and offset.
        self._bytes = 0
        self._streams: dict[str, tuple[QueueRef, OutcomeStream]] = {}  # The readers of outcomes, by queue.
        self._change_lock = threading.Lock()
        self._poll_lock = threading.Lock()
        self._polled_s = 0.0

    def add(self, queue: str, offset: int, receipt: Receipt, message: Message) -> None:
        """Remember a task that the broker has stored. Forget the oldest tasks if they take too much memory."""
        # `ref` identifies the queue together with its incarnation, which is taken from the broker's reply.
        ref = QueueRef.of_reply(queue, receipt._batch.answer)
        with self._change_lock:
            # Drop any old entry with the same offset, left from a queue that was deleted and recreated.
            self._pop_message(queue, offset)
            # Start reading the queue's outcomes at this task, if the queue is new here or was recreated. The
            # incarnation tells a queue from an earlier queue with the same name, whose tasks are forgotten.
            if queue not in self._streams or self._streams[queue][0].incarnation != ref.incarnation:
                if queue in self._streams:
                    for key in [key for key in self._messages if key[0] == queue]:
                        self._pop_message(*key)
                self._streams[queue] = ref, OutcomeStream(queue, receipt.log_index)

            self._messages[queue, offset] = message
            self._bytes += _estimate_size(message)
            while self._bytes > MESSAGES_BYTES_MAX:
                self._pop_message(*next(iter(self._messages)))

    def poll_ended(self) -> Iterator[tuple[Message, JobOutcome]]:
        """Yield the message and outcome of each task that was cancelled or became a dead letter since the last call.

        The broker is asked at most once every `POLL_INTERVAL_S`. Calls in between yield nothing.
        """
        # Skip the poll if another thread is already polling.
        if self._messages and self._poll_lock.acquire(blocking=False):
            try:
                if time.monotonic() - self._polled_s >= POLL_INTERVAL_S:
                    yield from self._read_outcomes()
                    self._polled_s = time.monotonic()
            finally:
                self._poll_lock.release()

    def _read_outcomes(self) -> Iterator[tuple[Message, JobOutcome]]:
        """Read each queue's new outcomes without waiting. Yield and forget the remembered tasks that have one."""
        for queue, (ref, stream) in [*self._streams.items()]:
            outcomes: list[JobOutcome] = []
            with suppress(NotFound):  # The queue has been deleted.
                # `tie` makes the request raise NotFound even if a new queue has the same name. 0 is the time to wait.
                outcomes = self._client._run(ref.tie(stream.read(0)))
            for outcome in outcomes:
                with self._change_lock:
                    message = self._pop_message(queue, outcome.offset)
                if message is not None:
                    yield message, outcome

    def _pop_message(self, queue: str, offset: int) -> Message | None:
        message = self._messages.pop((queue, offset), None)
        self._bytes -= 0 if message is None else _estimate_size(message)
        return message


def _estimate_size(message: Message) -> int:
    return HEADERS_BYTES + len(message["body"] or "")

"""Tracks the tasks that this process has sent, so that callers waiting for their results learn if they die.

No worker reports a task that the broker ends itself, because it was cancelled or kept killing its workers. The broker
keeps outcomes only for those jobs, not for jobs that workers ack, so `ResultBackend` can find them all with a few
requests.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

from ...client import Client
from ...client.connection.queue_ref import QueueRef
from ...client.jobs.completions import OutcomeStream
from ...client.jobs.outcomes import JobOutcome
from ...client.messages.receipt import Receipt
from ...common.errors import NotFound

# The total size of the remembered messages, enough for about ten thousand. The oldest are forgotten first.
KEPT_BYTES: Final = 16 << 20
HEADERS_BYTES: Final = 2 << 10  # The estimated size of a message without its body.
LOOK_S: Final = 1.0  # The minimum seconds between polls of the broker.

Message: TypeAlias = Mapping[str, Any]  # A message in kombu's format.


class SentTasks:
    """The tasks that were sent through one client. Thread-safe."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._messages: dict[tuple[str, int], Message] = {}  # The sent messages, keyed by queue and offset.
        self._bytes = 0
        self._streams: dict[str, tuple[QueueRef, OutcomeStream]] = {}  # The readers of outcomes, by queue.
        self._changing = threading.Lock()
        self._looking = threading.Lock()
        self._looked_s = 0.0

    def add(self, queue: str, offset: int, receipt: Receipt, message: Message) -> None:
        """Remember a task that the broker has stored."""
        ref = QueueRef.of_reply(queue, receipt._batch.answer)
        with self._changing:
            # Drop any old entry with the same offset, left from a queue that was deleted and recreated.
            self._take(queue, offset)
            if queue not in self._streams or self._streams[queue][0].incarnation != ref.incarnation:
                if queue in self._streams:
                    for key in [key for key in self._messages if key[0] == queue]:
                        self._take(*key)
                self._streams[queue] = ref, OutcomeStream(queue, receipt.log_index)

            self._messages[queue, offset] = message
            self._bytes += _size(message)
            while self._bytes > KEPT_BYTES:
                self._take(*next(iter(self._messages)))

    def ended(self) -> Iterator[tuple[Message, JobOutcome]]:
        """Yield the message and outcome of each task that was cancelled or became a dead letter since the last call."""
        # Skip the poll if another thread is already polling.
        if self._messages and self._looking.acquire(blocking=False):
            try:
                if time.monotonic() - self._looked_s >= LOOK_S:
                    yield from self._read()
                    self._looked_s = time.monotonic()
            finally:
                self._looking.release()

    def _read(self) -> Iterator[tuple[Message, JobOutcome]]:
        for queue, (ref, stream) in [*self._streams.items()]:
            outcomes: list[JobOutcome] = []
            with suppress(NotFound):  # The queue has been deleted.
                outcomes = self._client._run(ref.tie(stream.read(0)))
            for outcome in outcomes:
                with self._changing:
                    message = self._take(queue, outcome.offset)
                if message is not None:
                    yield message, outcome

    def _take(self, queue: str, offset: int) -> Message | None:
        message = self._messages.pop((queue, offset), None)
        self._bytes -= 0 if message is None else _size(message)
        return message


def _size(message: Message) -> int:
    return HEADERS_BYTES + len(message["body"] or "")

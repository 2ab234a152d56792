"""The tasks that this process has sent, for those who wait here for their results.

If the broker ends a task, since somebody has cancelled its job or it has killed one worker after the other, no worker
reports that. The broker keeps the outcomes of such jobs, and none of those that workers ack. So few requests tell about
all of them: see `ResultBackend`.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

from ...client import Client
from ...client.jobs.completions import OutcomeStream
from ...client.jobs.outcomes import JobOutcome
from ...peers.errors import NotFound

KEPT_BYTES: Final = 16 << 20  # of messages, some ten thousand: the oldest ones are forgotten
HEADERS_BYTES: Final = 2 << 10  # of a message: what it takes besides its body
LOOK_S: Final = 1.0  # between requests

Message: TypeAlias = Mapping[str, Any]  # as kombu has it


class SentTasks:
    """Of one client. Thread-safe."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._messages: dict[tuple[str, int], Message] = {}  # by queue and offset
        self._bytes = 0
        self._streams: dict[str, OutcomeStream] = {}  # by queue
        self._changing = threading.Lock()
        self._looking = threading.Lock()
        self._looked_s = 0.0

    def add(self, queue: str, offset: int, log_index: int, message: Message) -> None:
        """`log_index`: of the log entry with the message. The job ends in a later one."""
        with self._changing:
            self._take(queue, offset)  # of a queue that was deleted
            self._streams.setdefault(queue, OutcomeStream(queue, log_index))
            self._messages[queue, offset] = message
            self._bytes += _size(message)
            while self._bytes > KEPT_BYTES:
                self._take(*next(iter(self._messages)))

    def ended(self) -> Iterator[tuple[Message, JobOutcome]]:
        """The tasks that the broker has ended since the last call, and how."""
        if self._messages and self._looking.acquire(blocking=False):  # otherwise another thread does it
            try:
                if time.monotonic() - self._looked_s >= LOOK_S:
                    yield from self._read()
                    self._looked_s = time.monotonic()
            finally:
                self._looking.release()

    def _read(self) -> Iterator[tuple[Message, JobOutcome]]:
        for queue, stream in [*self._streams.items()]:
            outcomes: list[JobOutcome] = []
            with suppress(NotFound):  # somebody has deleted the queue
                outcomes = self._client._run(stream.read(0))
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

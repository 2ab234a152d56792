"""Deletes results that a program has received and will not ask for again, so that a stream needs constant space."""

from __future__ import annotations

from typing import Final

from ...peers.job_status import JobStatus
from ...peers.large_values import inline_size
from ...peers.limits import CANCEL_MAX
from ..connection.base_connection import BaseConnection
from ..session.request import Request
from ..types.job_ids import spans_of
from .outcomes import JobOutcome

# Results are deleted whenever they add up to this size. A shared broker keeps more, so that people can look at them.
PRIVATE_BYTES, SHARED_BYTES = 8 << 20, 128 << 20
SAVED_BYTES: Final = 4 << 20  # What the saved values of a job count for. The program does not learn their size.
_DONE: Final = JobStatus.DONE.value


class SpentResults:
    """The received results of one queue. `takes_all` is true if nothing else can read the queue's results."""

    def __init__(self, connection: BaseConnection, queue: str) -> None:
        self.takes_all = False
        self._connection, self._queue = connection, queue
        self._offsets: list[int] = []
        self._bytes = 0

    def add(self, outcome: JobOutcome, has_saved: bool = False) -> None:
        if outcome.status != _DONE or not outcome.data:
            return
        self._offsets.append(outcome.offset)
        self._bytes += inline_size(outcome.data) + has_saved * SAVED_BYTES
        if self._bytes >= (PRIVATE_BYTES if self.takes_all else SHARED_BYTES):
            offsets, self._offsets, self._bytes = sorted(self._offsets), [], 0
            for at in range(0, len(offsets), CANCEL_MAX):
                for first, count in spans_of(offsets[at : at + CANCEL_MAX]):
                    self._connection.tell(
                        Request("job_forget", {"queue": self._queue, "offset": first, "count": count})
                    )

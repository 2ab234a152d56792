"""Deletes results that a program has received and will not ask for again, so that a stream needs constant space."""

import weakref
from typing import Final

from ...client.connection.base_connection import BaseConnection
from ...client.connection.queue_ref import QueueRef
from ...client.jobs.outcomes import JobOutcome
from ...client.large.files import files_of
from ...client.session.request import Request
from ...client.types.job_ids import spans_of
from ...protocol.job_status import JobStatus
from ...protocol.large_values import inline_size
from ...protocol.limits import CANCEL_MAX

# Results are deleted whenever they add up to this size. A shared broker keeps more, so that people can look at them.
PRIVATE_BYTES = 8 << 20
SHARED_BYTES = 128 << 20
SAVED_BYTES: Final = 4 << 20  # What the saved values of a job count for. The program does not learn their size.
KEPT_BYTES: Final = 4 << 30  # The most bytes of loaded results that are kept for the futures that still exist.
_DONE: Final = JobStatus.DONE.value


class SpentResults:
    """The received results of one queue. `takes_all` is true if nothing else can read the queue's results."""

    def __init__(self, connection: BaseConnection, queue: QueueRef) -> None:
        self.takes_all = False
        self._connection = connection
        self.start_over(queue)

    def start_over(self, queue: QueueRef) -> None:
        """Collect the results of this queue from now on. Those of an earlier queue were deleted with it."""
        self._queue = queue
        self._offsets: list[int] = []
        self._bytes = self._kept_bytes = 0
        self._abandoned: list[tuple[int, int, bool]] = []  # the arguments of `_add` for results whose calls are gone

    def has_room(self, outcome: JobOutcome) -> bool:
        """Return whether a temporary executor can keep one more result that only a later call might need."""
        files = files_of(self._connection)
        size = self._kept_bytes + inline_size(outcome.data or b"")
        return files is None or size < PRIVATE_BYTES or size < min(KEPT_BYTES, files.free_bytes() // 2)

    def keep_for(self, call: object, outcome: JobOutcome, has_saved: bool) -> None:
        """Keep a result as long as its call exists, because the call's future may be an argument of a later call."""
        if outcome.status == _DONE:
            size = inline_size(outcome.data or b"")
            self._kept_bytes += size
            weakref.finalize(call, self._abandoned.append, (outcome.offset, size, has_saved)).atexit = False

    def add_abandoned(self) -> None:
        """Add the kept results whose futures are gone."""
        while self._abandoned:
            offset, size, has_saved = self._abandoned.pop()
            self._kept_bytes -= size
            self._add(offset, size, has_saved)

    def add(self, outcome: JobOutcome, has_saved: bool = False) -> None:
        if outcome.status == _DONE and outcome.data:
            self._add(outcome.offset, inline_size(outcome.data), has_saved)

    def _add(self, offset: int, size: int, has_saved: bool) -> None:
        """Note a result as spent. Once the spent results are large enough, ask the broker to delete them all.

        `has_saved` is true if the result's job has also saved values, which take space too.
        """
        self._offsets.append(offset)
        self._bytes += size
        if has_saved:
            self._bytes += SAVED_BYTES

        limit = PRIVATE_BYTES if self.takes_all else SHARED_BYTES
        if self._bytes >= limit:
            self._delete_spent()

    def _delete_spent(self) -> None:
        """Ask the broker to delete the spent results, with one request for each span of consecutive offsets."""
        offsets = sorted(self._offsets)
        self._offsets = []
        self._bytes = 0
        for start in range(0, len(offsets), CANCEL_MAX):
            for first, count in spans_of(offsets[start : start + CANCEL_MAX]):
                args = {"queue": self._queue.name, "offset": first, "count": count, **self._queue.args}
                self._connection.tell(Request("job_forget", args))

"""Reads the results of an array without a `JobOutcome` for each job, which costs more than a tiny job."""

from collections.abc import Sequence
from itertools import chain, islice
from typing import Any, Final

from ...protocol.job_status import JobStatus
from ...protocol.values import is_any_marked, unpack_all
from ...protocol.wire import mentions, unpack_views
from ..connection.steps import Deadline, Steps
from ..types.info import ACKED
from ..types.job_errors import SHORTENED_PREFIX
from ..types.job_ids import Span, merge_spans
from . import other_code
from .array_reading import ArrayWait, JobsStream

EARLY_SHARE: Final = 1 / 16  # While jobs are running, results are read once this share of the array is waiting.
# A timeout limits the wait for the jobs, and not the download. So nothing is read in this many seconds before it.
SPARE_S: Final = 60.0


class PlainResults:
    """A reader for the results of jobs that all succeed with values that need no download or conversion.

    The spans must be ascending and must not overlap. `cursor` is a log position before all outcomes, or 0.
    """

    def __init__(self, queue: str, spans: Sequence[Span], cursor: int) -> None:
        self._queue = queue
        self._spans = spans
        self._stream = JobsStream(queue, spans, cursor, has_bodies=True)
        self._total = sum(count for _, count in spans)
        self._read_count = 0
        self._values_by_first: dict[int, list[Any]] = {}  # The results of each range of jobs, by its first offset.
        self._is_plain = True  # This turns false once any job needs a `JobOutcome`.

    def read_early(self, waiting: ArrayWait, deadline: Deadline) -> Steps[None]:
        """Read the results that `waiting` has seen so far, since the client has nothing else to do meanwhile."""
        while self._is_worth_reading(waiting) and (deadline.remaining_s is None or deadline.remaining_s > SPARE_S):
            if not (yield from waiting.limit_to_deadline(self._read_page())):
                break  # `waiting` may have counted a job twice.

    def _is_worth_reading(self, waiting: ArrayWait) -> bool:
        unread_count = waiting.counts[JobStatus.DONE] - self._read_count
        return self._is_plain and not waiting.over and unread_count >= EARLY_SHARE * self._total

    def finish(self) -> Steps[list[Any] | None]:
        """Return the results in the order of their offsets, or None if some are not plain. All jobs must be done."""
        while self._is_plain and self._read_count < self._total:
            if not (yield from self._read_page()):
                return None

        # Make sure that the results belong to exactly the requested jobs.
        by_first = self._values_by_first
        read_spans = merge_spans([(first, len(values)) for first, values in by_first.items()])
        if not self._is_plain or read_spans != self._spans:
            return None
        return [*chain.from_iterable(by_first[first] for first in sorted(by_first))]

    def _read_page(self) -> Steps[bool]:
        """Read the next results, and return False if there are no plain ones."""
        reply = yield from self._stream.ask(0)  # The jobs have finished, so do not wait.
        has_more = self._stream.advance(reply)
        rows = reply.body["outcomes"]  # Each row is (first offset, count, status, reason).
        if not rows:
            return has_more

        # A job that was ACKED has finished without a result.
        has_results = all(status == JobStatus.DONE and reason != ACKED for _, _, status, reason in rows)
        # `other_code.find` returns the jobs that need a warning because the pool ran different code.
        is_usable = has_results and not (yield from other_code.find(self._queue, reply.body))
        results = _decode(reply.data) if is_usable and reply.data else None
        if not results:
            self._is_plain = False
            self._values_by_first.clear()
            return False

        # The results are in the order of the rows, so give each row the next `count` of them.
        self._read_count += len(results)
        values = iter(results)
        self._values_by_first |= {first: [*islice(values, count)] for first, count, *_ in rows}
        return True


def _decode(payload: bytes) -> list[Any] | None:
    """Return the values in a payload, or None if one is invalid, a stub, or marked as needing a conversion."""
    if mentions(payload, SHORTENED_PREFIX):  # `JobOutcome.value` raises the error for a command's shortened result.
        return None
    bodies, _ = unpack_views(payload)
    results = unpack_all(bodies)
    return None if results is None or is_any_marked(bodies) else results

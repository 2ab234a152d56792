"""Counts the calls of a `map` with `progress=True`, and shows them in the display that the command line has."""

import threading
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack
from typing import Any

from ..client.display.waiting import FAILED, REUSED, show_progress_in_python
from ..protocol.job_status import JobStatus
from .blocks import BlockFuture
from .futures.futures import JobFuture, StoredResult


class CountedCalls(deque[JobFuture | StoredResult]):
    """The unread calls of a `map`. The display stays until all calls have finished, or the program stops reading."""

    def __init__(self, name: str, total: int) -> None:
        super().__init__()
        self._stack = ExitStack()
        self._lock = threading.RLock()
        self._display = self._stack.enter_context(show_progress_in_python(name, total))
        self._added_count = 0
        self._is_complete = False

    def append(self, call: JobFuture | StoredResult) -> None:
        super().append(call)
        with self._lock:
            self._added_count += call.count if isinstance(call, BlockFuture) else 1
            self._display.total = max(self._display.total, self._added_count)
        if isinstance(call, StoredResult):
            self._count(REUSED, 1)
        else:
            Future.add_done_callback(call, self._on_done)  # The call's own method would count as reading its result.

    def extend(self, calls: Iterable[JobFuture | StoredResult]) -> None:
        for call in calls:
            self.append(call)

    def _on_done(self, call: Any) -> None:
        """Count a finished future as cancelled, failed or done.

        A `BlockFuture` stands for a block, which is one job that runs several calls. Each of these calls is counted.
        """
        count = call.count if isinstance(call, BlockFuture) else 1
        # Use the methods of `Future` itself here, because the subclass's methods would count as reading the result.
        if call.cancelled():
            self._count(JobStatus.CANCELLED, count)
        elif Future.exception(call) is not None:
            self._count(FAILED, count)
        elif isinstance(call, BlockFuture):
            # A block's result has an entry in `values` for each call that it has run, including those in `errors`.
            values, _, errors = call.result()
            self._count(FAILED, len(errors))
            self._count(JobStatus.DONE, len(values) - len(errors))
            # The calls that the block did not run have become jobs of their own, and are counted when those finish.
            for single in call.single_futures:
                Future.add_done_callback(single, self._on_done)
        else:
            self._count(JobStatus.DONE, 1)

    def _count(self, status: str, count: int) -> None:
        """Count calls that have ended with this status, and close the display after the last one."""
        with self._lock:
            self._display.ended[status] += count
            if self._is_complete and self._display.ended.total() >= self._added_count:
                self.close()

    def mark_complete(self) -> None:
        """Note that no more calls will be added."""
        self._is_complete = True
        self._count(JobStatus.DONE, 0)  # This closes the display if all calls have already finished.

    def close(self) -> None:
        with self._lock:
            self._stack.close()

    def close_after(self, results: Iterator[Any]) -> Iterator[Any]:
        try:
            yield from results
        finally:
            self.close()

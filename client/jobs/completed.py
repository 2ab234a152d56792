"""The iterators that `as_completed` returns."""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any

from ...common.units import Duration
from ..connection.base_connection import BaseConnection
from ..connection.steps import Deadline, Steps
from ..connection.sync_methods import SyncMethods
from .completions import WAIT_MS, Completions
from .job import BaseJob, Job


class BaseCompleted[J: BaseJob]:
    """The base class of `Completed` and `AsyncCompleted`.

    `check` is an optional generator of requests that runs before the first wait, to check that the jobs exist.
    """

    def __init__(
        self, connection: BaseConnection, jobs: Iterable[J], timeout: Duration | None, check: Steps[None] | None = None
    ) -> None:
        self._connection: Any = connection
        self._completions = Completions(jobs, timeout)
        self._ended: deque[J] = deque()
        self._check = check

    def add(self, jobs: J | Iterable[J]) -> None:
        """Add one or several jobs to wait for. Any thread may call this, even after the earlier jobs have finished."""
        self._completions.add([jobs] if isinstance(jobs, BaseJob) else jobs)

    def _next(self) -> Steps[J | None]:
        ended_jobs = yield from self._wait(Deadline(None))
        return ended_jobs.popleft() if ended_jobs else None

    def _take_all_ended(self, timeout: Duration | None) -> Steps[list[J]]:
        ended_jobs = yield from self._wait(Deadline(timeout))
        result = [*ended_jobs]
        ended_jobs.clear()
        return result

    def _wait(self, deadline: Deadline) -> Steps[deque[J]]:
        """Wait until at least one job has finished, and return the queue of finished jobs, `_ended`.

        The queue is empty if the deadline passes first, or if no jobs are left. The first call also runs `check`.
        """
        check = self._check
        self._check = None
        if check is not None:
            yield from check

        while not self._ended and not self._completions.over:
            self._ended.extend((yield from self._completions.more(deadline.wait_ms(WAIT_MS))))
            if deadline.over:
                break
        return self._ended

    def _forget(self) -> None:
        self._completions = Completions[J]([], None)
        self._ended.clear()


class Completed(SyncMethods, BaseCompleted[Job], Iterator[Job]):
    """An iterator that yields each job as soon as it has finished. `Client.as_completed` returns one.

    You can `add` jobs at any time, so the loop can submit follow-up jobs. The loop ends when all jobs have finished.
    After another `add`, you can iterate again.
    """

    def __next__(self) -> Job:
        job = self._ended.popleft() if self._ended else self._run(self._next())
        if job is None:
            raise StopIteration
        return job

    def ended(self, timeout: Duration | None = None) -> list[Job]:
        """Return all jobs that have finished and were not returned before.

        This waits up to `timeout` for the first job. The list is empty if that time passes, or if no jobs are left. It
        raises `Timeout` only when the timeout of `as_completed` is over, and `NotFound` if a job never existed.
        """
        return self._run(self._take_all_ended(timeout))

    def close(self) -> None:
        """Stop waiting for the remaining jobs. The jobs themselves keep running."""
        self._forget()

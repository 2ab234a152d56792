"""What `as_completed` returns: jobs as they end, and a place for more of them."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Generic, Self

from ...peers.units import Duration
from ..connection.async_methods import AsyncMethods, awaited
from ..connection.base_connection import BaseConnection
from ..connection.steps import Deadline, Steps
from ..connection.sync_methods import SyncMethods
from .async_jobs import AsyncJob
from .completions import WAIT_MS, Completions, J
from .job import BaseJob, Job


class BaseCompleted(Generic[J]):
    """`check`: what has to be done before the first wait."""

    def __init__(
        self, connection: BaseConnection, jobs: Iterable[J], timeout: Duration | None, check: Steps[None] | None = None
    ) -> None:
        self._connection: Any = connection
        self._completions = Completions(jobs, timeout)
        self._ended: deque[J] = deque()
        self._check = check

    def add(self, jobs: J | Iterable[J]) -> None:
        """Wait for a job, or for several, as well. Any thread may do that, also after the last of the others."""
        self._completions.add([jobs] if isinstance(jobs, BaseJob) else jobs)

    def _next(self) -> Steps[J | None]:
        found = yield from self._wait(Deadline(None))
        return found.popleft() if found else None

    def _all_ended(self, timeout: Duration | None) -> Steps[list[J]]:
        found = yield from self._wait(Deadline(timeout))
        ended = [*found]
        found.clear()
        return ended

    def _wait(self, deadline: Deadline) -> Steps[deque[J]]:
        check, self._check = self._check, None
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
    """Jobs, each as soon as it has ended; its `result` is there then. `add` takes more of them at any time, so a loop
    over the jobs can submit the next ones. When all have ended, the loop ends; after another `add`, a new one goes on.
    """

    def __next__(self) -> Job:
        job = self._ended.popleft() if self._ended else self._run(self._next())
        if job is None:
            raise StopIteration
        return job

    def ended(self, timeout: Duration | None = None) -> list[Job]:
        """All that have ended since the last look. It waits for the first one, but no longer than `timeout`, a
        duration: then the list is empty, as it is when none is left. Raises as `Client.as_completed` does."""
        return self._run(self._all_ended(timeout))

    def close(self) -> None:
        """Wait for none of them any more. They go on."""
        self._forget()


class AsyncCompleted(AsyncMethods, BaseCompleted[AsyncJob]):
    """Jobs, each as soon as it has ended, for `async for`. As `Completed`."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob:
        job = self._ended.popleft() if self._ended else await self._run(self._next())
        if job is None:
            raise StopAsyncIteration
        return job

    ended = awaited(Completed.ended, list[AsyncJob])

    async def aclose(self) -> None:
        """Wait for none of them any more. They go on."""
        self._forget()

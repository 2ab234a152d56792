"""The asyncio versions of `Job`, `JobArray` and `Schedules`."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from typing import Any, Self

from ...common.units import Duration
from ..connection.async_methods import AsyncMethods, AsyncTiedMethods, copy_docstring, make_async
from .completed import BaseCompleted, Completed
from .job import BaseJob, Job
from .job_array import BaseJobArray, JobArray
from .outcomes import JobOutcome
from .schedules import BaseSchedules, Schedules


class AsyncJob[T = Any](AsyncTiedMethods, BaseJob):
    """The asyncio version of `Job`: a handle for one job, whose methods you await.

    Attributes:
        queue: The name of the job's queue.
        offset: The job's number in its queue.
        info: The `JobInfo` from the latest status request, or `None`.
    """

    __slots__ = ()

    status = make_async(Job.status)
    wait = make_async(Job.wait)
    cancel = make_async(Job.cancel)
    forget = make_async(Job.forget)
    describe = make_async(Job.describe)
    explain = make_async(Job.explain)
    saved = make_async(Job.saved)

    @copy_docstring(Job.result)
    async def result(self, timeout: Duration | None = None, *, remove: bool = False) -> T:
        value: T = await self._run(self._result(timeout, remove))
        return value

    @copy_docstring(Job.retry)
    async def retry(self, *, fresh: bool = False, keep_steps: bool = False, once: str | None = None) -> AsyncJob[T]:
        return await self._run(self._retry(fresh, keep_steps, once))

    @copy_docstring(Job.run_here)
    async def run_here(self, *, current: bool = False, trust: bool = False, tasks: str | None = None) -> T:
        connection: Any = _FromThread(self._connection, asyncio.get_running_loop())
        job: Job[T] = Job(connection, self._ref, self.offset)
        return await asyncio.to_thread(job.run_here, current=current, trust=trust, tasks=tasks)


class _FromThread:
    """Lets another thread use an asynchronous connection as if it were a blocking one."""

    def __init__(self, connection: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._connection = connection
        self._loop = loop

    def run(self, steps: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(self._connection.run(steps), self._loop).result()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)


class AsyncJobArray(AsyncTiedMethods, BaseJobArray[AsyncJob]):
    """The asyncio version of `JobArray`: a sequence of `AsyncJob` handles from one queue, whose methods you await.

    Attributes:
        queue: The name of the queue.
        gather: The job that runs after all the jobs, if you passed `gather` to `submit_many`.
    """

    JOB = AsyncJob
    KNOWN_MAX = 1_000

    statuses = make_async(JobArray.statuses)
    ranges = make_async(JobArray.ranges)
    wait = make_async(JobArray.wait)
    outcomes = make_async(JobArray.outcomes)
    results = make_async(JobArray.results)
    to_pandas = make_async(JobArray.to_pandas)
    cancel = make_async(JobArray.cancel)
    forget = make_async(JobArray.forget)

    @copy_docstring(JobArray.iter_outcomes)
    async def iter_outcomes(
        self, timeout: Duration | None = None, *, ordered: bool = True, progress: bool = False
    ) -> AsyncIterator[JobOutcome]:
        reading = self._in_order(timeout) if ordered else self._new_reading(timeout)
        missing: Counter[str] = Counter()  # The jobs without a result, by status. One warning reports them at the end.
        with self._show_progress(progress) as show:
            while not reading.over:
                for outcome in self._warn_of_missing(await self._run(reading.more()), missing, reading.over):
                    yield outcome
                show(reading.counts)

    @copy_docstring(JobArray.retry)
    async def retry(
        self,
        *,
        fresh: bool = False,
        keep_steps: bool = False,
        status: str | Iterable[str] = "dead",
        cores: int | None = None,
        memory: int | str | None = None,
        time_limit: Duration | None = None,
    ) -> AsyncJobArray:
        return await self._run(self._retry(fresh, keep_steps, status, cores, memory, time_limit))

    @copy_docstring(JobArray.latest)
    async def latest(self) -> AsyncJobArray:
        return await self._run(self._latest())


class AsyncSchedules(AsyncMethods, BaseSchedules[AsyncJob]):
    """The asyncio version of `Schedules`, available as `AsyncClient.schedules`. Await its methods."""

    JOB = AsyncJob

    add = make_async(Schedules.add)
    list = make_async(Schedules.list)
    get = make_async(Schedules.get)
    remove = make_async(Schedules.remove)
    pause = make_async(Schedules.pause)
    resume = make_async(Schedules.resume)
    give = make_async(Schedules.give)
    run = make_async(Schedules.run, AsyncJob)


class AsyncCompleted(AsyncMethods, BaseCompleted[AsyncJob]):
    """The asyncio version of `Completed`. Use `async for` to get each job as soon as it has finished."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncJob:
        job = self._ended.popleft() if self._ended else await self._run(self._next())
        if job is None:
            raise StopAsyncIteration
        return job

    ended = make_async(Completed.ended, list[AsyncJob])

    async def aclose(self) -> None:
        """Stop waiting for the remaining jobs. The jobs themselves keep running."""
        self._forget()

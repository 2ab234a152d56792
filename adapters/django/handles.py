"""The handles that `enqueue` and `aenqueue` return inside a transaction. They find their job once it exists."""

import asyncio
import time
from functools import partial
from typing import Any, Final

from django.db import connections

from ...client import AsyncJob, Job, default_client
from ...client.connection.steps import Deadline
from ...client.jobs.inputs import Handle, Source
from ...client.jobs.outcomes import Unpacker
from ...client.process_client import defaults
from ...client.types.job_ids import array_id
from ...common.errors import InvalidArgument, NotFound, Timeout
from ...common.units import Duration
from ...protocol.job_status import JobStatus
from .event_loop import await_in_request, in_request, is_in_loop
from .models import OutboxJob
from .relay import STAND_IN, job_of

POLL_INTERVAL_S: Final = 0.1


class PendingJob(Handle):
    """A job that is still in the outbox table of the database.

    Once the job has been submitted to the broker, this object has all attributes and methods of `Job`.
    """

    def __init__(self, row: OutboxJob, unpack: Unpacker | None) -> None:
        self.queue: str = row.queue
        self._token = row.token
        self._alias = row._state.db
        self._unpack = unpack
        self._job: Job | None = None

    def __repr__(self) -> str:
        return f"<job {self._token} for the queue {self.queue}>" if self._job is None else repr(self._job)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(Job, name):
            raise AttributeError(f"a job has no attribute {name!r}")
        if (job := self._find()) is None:
            raise NotFound(f"the job has no {name} yet, because it is still in the outbox", "use it after the commit")
        return getattr(job, name)

    @property
    def job_id(self) -> str:
        """The id for the option `after`, which is a stand-in while the job is in the outbox."""
        return array_id(*self._source()[1:3])

    def _source(self) -> Source:
        """Describe this job as a parent. While it is in the outbox, the child gets a stand-in for its id."""
        if (job := self._job or in_request(lambda: None if is_in_loop() else self._find())) is not None:
            return job._source()
        return Source(None, f"{STAND_IN}{self.queue}.{self._token}", [(0, 1)])

    def status(self, **options: Any) -> str:
        """Return the status of the job, which is "waiting" while it is in the outbox."""
        job = self._find()
        return JobStatus.WAITING if job is None else job.status(**options)

    def wait(self, timeout: Duration | None = None) -> str:
        deadline = Deadline(timeout)
        return self._wait_for_job(deadline).wait(deadline.remaining_s)

    def result(self, timeout: Duration | None = None, *, remove: bool = False) -> Any:
        deadline = Deadline(timeout)
        return self._wait_for_job(deadline).result(deadline.remaining_s, remove=remove)

    def _wait_for_job(self, deadline: Deadline) -> Job:
        while (job := self._find_in_time(deadline)) is None:
            time.sleep(POLL_INTERVAL_S)
        return job

    def _find_in_time(self, deadline: Deadline) -> Job | None:
        job = self._find()
        if job is None and any(connection.in_atomic_block for connection in connections.all(initialized_only=True)):
            raise InvalidArgument("the job cannot run before its transaction has committed", "wait after the commit")
        if job is None and deadline.over:
            raise Timeout("the job is still in the outbox", "is `manage.py penstock_pool` running?")
        return job

    def _find(self) -> Job | None:
        """Return the submitted `Job`, or None while the job is still in the outbox.

        Raise NotFound if neither the outbox nor the broker has the job.
        """
        if self._job is None and not OutboxJob.objects.using(self._alias).filter(token=self._token).exists():
            if (job := job_of(default_client(), self.queue, self._token)) is None:
                raise NotFound(
                    "the job does not exist", "its transaction was rolled back, or is still open in another thread"
                )
            job._unpack = self._unpack  # The function that converts the job's stored result to its value.
            self._job = job
        return self._job


class AsyncPendingJob(Handle):
    """A job in the outbox, with the methods of `AsyncJob`. `id` and `offset` are known once a method was awaited."""

    def __init__(self, pending: PendingJob) -> None:
        self.queue = pending.queue
        self._pending = pending

    @property
    def job_id(self) -> str:
        return self._pending.job_id

    def _source(self) -> Source:
        return self._pending._source()

    def __getattr__(self, name: str) -> Any:
        """Return an attribute of the submitted job, or for a method, a coroutine function that finds the job first.

        Raise NotFound for a plain attribute while the job has not been found yet.
        """
        if name.startswith("_") or not hasattr(AsyncJob, name):
            raise AttributeError(f"a job has no attribute {name!r}")
        if not callable(getattr(AsyncJob, name)):
            if self._pending._job is None:
                raise NotFound(f"the job has no {name} yet", "await job.status() after the commit")
            return getattr(self._pending._job, name)

        async def call(*args: Any, **options: Any) -> Any:
            # This raises NotFound while the job is still in the outbox.
            await await_in_request(partial(getattr, self._pending, name))
            job = await self._wait_for_job(Deadline(0))
            return await getattr(job, name)(*args, **options)

        return call

    async def status(self, **options: Any) -> str:
        return await await_in_request(partial(self._pending.status, **options))

    async def wait(self, timeout: Duration | None = None) -> str:
        deadline = Deadline(timeout)
        return await (await self._wait_for_job(deadline)).wait(deadline.remaining_s)

    async def result(self, timeout: Duration | None = None, *, remove: bool = False) -> Any:
        deadline = Deadline(timeout)
        return await (await self._wait_for_job(deadline)).result(deadline.remaining_s, remove=remove)

    async def _wait_for_job(self, deadline: Deadline) -> AsyncJob:
        while (sync_job := await await_in_request(partial(self._pending._find_in_time, deadline))) is None:
            await asyncio.sleep(POLL_INTERVAL_S)
        job = (await defaults.async_client())._one_job(sync_job._ref, sync_job.offset)
        job._unpack = sync_job._unpack
        return job

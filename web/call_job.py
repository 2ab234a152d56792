"""Follows the job of an HTTP call from its submission until it is deleted, which may be after the caller has left."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final

from ..client import AsyncJob
from ..client.connection.closing import log
from ..client.jobs.outcomes import JobOutcome
from ..common.errors import InvalidArgument, PenstockError
from ..protocol.job_status import IN_HAND, UNFINISHED, JobStatus

# How often to check a running job whose caller has left. A long poll would use one of the caller's waiting requests.
POLL_INTERVAL_S: Final = 1.0


class CallJob:
    """The job of one call. Its submission is never interrupted, because only the reply says which job to cancel."""

    def __init__(self, submit: Coroutine[Any, Any, AsyncJob]) -> None:
        self._submission = asyncio.create_task(submit)

    async def wait(self) -> JobOutcome:
        """Return the job's outcome once it has finished. Cancelling this wait does not affect the job."""
        job = await asyncio.shield(self._submission)
        await job.wait()
        assert job.outcome is not None
        return job.outcome

    async def discard(self) -> None:
        """Cancel the job if it is waiting, or let it finish if a pool has it.

        Then delete the job's outcome from the broker, unless the job is dead. Errors are only logged.
        """
        try:
            job = await self._submission
            status = await _end_gently(job)
            if status != JobStatus.DEAD:  # Its dead letter stays, so lists must go on showing the job.
                await job.forget()
        # The job's ttl keeps it from starting late, and its outcome expires like any other.
        except PenstockError as error:
            log.debug("discarding the job of a call: %s", error)


async def _end_gently(job: AsyncJob) -> str:
    """Return a job's final status. Never cancel a job that a pool holds, because the pool might kill its worker."""
    while (status := await job.status()) in UNFINISHED:
        if status in IN_HAND:
            await asyncio.sleep(POLL_INTERVAL_S)
        else:
            with suppress(InvalidArgument):  # The job has just finished.
                return await job.cancel()
    return status

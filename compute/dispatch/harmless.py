"""Passes on to all ranks which failures a process has survived (see `rank/recent_failures.py`)."""

from collections import OrderedDict, deque
from collections.abc import Iterable
from typing import Final

from ..tasks.job_metadata import BatchMetadata, Harmless
from .leasing import HELD_JOBS_MAX

PER_JOB_MAX: Final = 8  # A job whose error differs each time must not fill the memory.
LATEST_MAX: Final = 64


class HarmlessFailures:
    """The failures that the pool knows to be harmless. Each travels with the retries of its job."""

    def __init__(self) -> None:
        # The failures of each job, newest first, by (queue, offset). The job that was updated last is at the end.
        self._by_job: OrderedDict[tuple[str, int], list[Harmless]] = OrderedDict()
        self._latest: deque[Harmless] = deque(maxlen=LATEST_MAX)  # The most recent failures of all jobs.

    def add(self, failures: Iterable[Harmless]) -> None:
        """Remember failures that a process has survived. When a limit is reached, the oldest ones are forgotten."""
        for failure in failures:
            _, queue, offset, _ = failure
            # Removing and inserting the job moves it to the end, so that it is forgotten last.
            job_failures = self._by_job.pop((queue, offset), [])
            self._by_job[queue, offset] = (
                job_failures if failure in job_failures else [failure, *job_failures[: PER_JOB_MAX - 1]]
            )
            self._latest.append(failure)
            if len(self._by_job) > HELD_JOBS_MAX:
                self._by_job.popitem(last=False)

    def list_for(self, jobs: BatchMetadata) -> list[Harmless]:
        """Return what a process should know before it runs these jobs.

        Last attempts also bring the latest findings, which may concern retries that the process has already run.
        """
        job_failures = (
            failure for job in jobs.iter_jobs() for failure in self._by_job.get((job.queue, job.offset), ())
        )
        return [*job_failures, *self._latest] if jobs.last else [*job_failures]

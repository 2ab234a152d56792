"""Remembers the failures of a process, because a job may have broken it, as some errors of a GPU do.

A job's last retry does not start in a process that may be broken, within the limits of `dispatch/renewals.py`.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..protocol.frames import Fault
from ..tasks.job_metadata import JobMetadata


class RecentFailures:
    """The latest failed calls of this process. They are numbered, and `count` is the latest number."""

    def __init__(self) -> None:
        self.count = 0
        self._job: tuple[str, int] | None = None  # The job that failed last, or None if that call had several jobs.
        self._of_other_job = 0  # The number of the latest failure of any other job.
        self._survived: dict[str, int] = {}  # For each task, the number of failures before its latest successful call.

    def note(self, task: str, job: JobMetadata | None, outcomes: Sequence[bytes | Fault], before: int) -> None:
        """Note how a call has ended. `job` is its only job, if it had just one. `before` was `count` at its start."""
        if any(not isinstance(each, Fault) for each in outcomes):
            self._survived[task] = max(before, self._survived.get(task, 0))
        elif any(isinstance(each, Fault) and each.is_of_task for each in outcomes):
            failed = None if job is None else (job.queue, job.offset)
            if failed != self._job:
                self._job, self._of_other_job = failed, self.count
            self.count += 1

    def may_harm(self, task: str, queue: str, offset: int) -> bool:
        """Return whether another job than this one has failed here since the task last succeeded."""
        latest = self._of_other_job if self._job == (queue, offset) else self.count
        return latest > self._survived.get(task, 0)

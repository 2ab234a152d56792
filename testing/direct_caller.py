"""Calls tasks in the thread of a test.

When a call of a batch task raises, a pool's supervisor searches for the job that caused it. The test broker has no
supervisor. So `DirectCaller` halves the call until the failing job runs alone, and then continues with the following
jobs, in calls that are sized as in `Search` (`compute/dispatch/waiting_jobs.py`).
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ..client import Client, Message
from ..common.errors import LeaseLost
from ..compute.protocol.frames import Fault, Frame, Jobs, Kind, pack_jobs, unpack_results
from ..compute.rank.call_scope import Ranks
from ..compute.rank.calling import Calling
from ..compute.rank.task_caller import HeldResults, TaskCaller, pack_outcomes
from ..compute.tasks.job_metadata import JobMetadata
from ..compute.tasks.task import Task
from ..protocol.limits import LINES_MAX

CONFIRM_S = 30.0
CULPRITS_SHOWN = 3  # The maximum number of failing jobs that are named in the line about a failed batch call.


class DirectReporter:
    """A reporter that sends progress and log lines immediately, and asks the broker about cancellations."""

    def __init__(self, client: Client, messages: Sequence[Message]) -> None:
        # The indexes in `messages` of the jobs whose task has seen that they were cancelled.
        self.cancelled_indexes: set[int] = set()
        self._client = client
        self._messages = messages

    def progress(self, index: int, fraction: float, text: str) -> None:
        with suppress(LeaseLost):  # As in a real pool, a job keeps running even if its lease was lost.
            self._messages[index].progress(fraction, text).wait(CONFIRM_S)

    def log(self, index: int, lines: Sequence[str]) -> None:
        with suppress(LeaseLost):
            # A job's log keeps only its latest lines, and the broker refuses more than those at once.
            self._messages[index].log(*lines[-LINES_MAX:]).wait(CONFIRM_S)

    def is_cancelled(self, index: int) -> bool:
        if self._client.job(self._messages[index].id).status() == "cancelled":
            self.cancelled_indexes.add(index)
        return index in self.cancelled_indexes


class DirectCaller(TaskCaller):
    """Calls tasks in this thread."""

    def __init__(self, tasks: dict[str, Task[..., Any]], calling: Calling, comm: Any) -> None:
        super().__init__(0, tasks, calling)
        self._comm = comm
        self._reporter: DirectReporter | None = None
        self._results: list[Frame] = []
        self._has_raised = False  # Whether the latest call has failed because of one of its several jobs.

    def call(self, jobs: Jobs, reporter: DirectReporter | None) -> list[Frame]:
        """Run these jobs of one task, and return the frames with their results."""
        self._results = []
        self._reporter = reporter
        if self._tasks[jobs.task].batch:
            self._search(jobs)
        else:
            self._run_part(jobs, 0, len(jobs.bodies))
        return self._results

    def _search(self, jobs: Jobs) -> None:
        """Run the jobs in as few calls as the task allows. Split a call that raises, so that only its culprits fail.

        A culprit is a job that makes the task raise even when it runs alone.
        """
        count = len(jobs.bodies)
        culprits = []
        call_size = call_size_max = min(self._tasks[jobs.task]._batch_max or count, count)
        # `first` is the index of the next job to run, and `after_culprit` is the index after the latest culprit.
        # While `first` < `suspects_end`, one of the jobs in that range of indexes is known to make the task raise.
        first = suspects_end = after_culprit = 0

        while first < count:
            # Run the first half of the suspects if there are any, and otherwise the next `call_size` jobs.
            size = max(1, (suspects_end - first) // 2) if first < suspects_end else call_size
            end = min(count, first + size)
            self._run_part(jobs, first, end)
            if self._has_raised:
                suspects_end = end
                continue

            # Check whether a job that ran alone has failed as a culprit. Item 1 of the unpacked results has the faults.
            if end - first == 1 and any(fault.is_culprit for fault in unpack_results(self._results[-1].payload)[1]):
                culprits.append(next(jobs.metadata.cut(first, end).iter_jobs()))
                # Expect the next culprit after as many good jobs as came before this culprit.
                call_size = min(call_size_max, max(1, first - after_culprit))
                after_culprit = end
            else:  # The call has succeeded, so try a larger one next.
                call_size = min(2 * call_size, call_size_max)
            first = end

        if culprits and call_size_max > 1:
            self._name_culprits(jobs.task, culprits, call_size_max)

    def _run_part(self, jobs: Jobs, first: int, end: int) -> None:
        self._has_raised = False
        self.run(Frame(Kind.JOBS, batch=1, first=first, size=end - first, payload=pack_jobs(jobs.cut(first, end))))

    def _name_culprits(self, task: str, culprits: Sequence[JobMetadata], count: int) -> None:
        names = ", ".join(f"{job.queue}/{job.offset}" for job in culprits[:CULPRITS_SHOWN])
        suffix = f" and {len(culprits) - CULPRITS_SHOWN} more" if len(culprits) > CULPRITS_SHOWN else ""
        sys.stderr.write(
            f"rank {self._rank}: batch task {task!r} raised in a call of {count} jobs because of {names}{suffix}\n"
        )

    def hand_back(self, call: Frame, fault: Fault) -> None:
        self._has_raised = fault.is_of_task
        if not fault.is_of_task:  # All jobs of the call share this outcome, so there is no culprit.
            faults = [fault._replace(job_index=call.first + offset) for offset in range(call.size)]
            self._results.append(call._replace(kind=Kind.RESULTS, payload=pack_outcomes(faults)))

    def reporter(self, batch: int) -> DirectReporter | None:
        return self._reporter

    def may_begin(self, frame: Frame, first: int, size: int) -> bool:
        return True

    def hold(self, results: HeldResults) -> None:
        """Do nothing, since the results are not read before the call returns."""

    def send_results(self, frame: Frame) -> None:
        self._results.append(frame)

    def ranks_of(self, task: Task[..., Any]) -> Ranks | None:
        return Ranks(self._comm) if task.collective else None

    def fault(self, index: int, error: BaseException, task: Task[..., Any], job: JobMetadata | None = None) -> Fault:
        # Ctrl-C means that the developer wants to stop the test, so it must not just fail the job.
        if isinstance(error, KeyboardInterrupt):
            raise error
        return super().fault(index, error, task, job)

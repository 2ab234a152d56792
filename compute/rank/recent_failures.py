"""Decides whether an earlier failure may have broken this process, as some errors of a GPU do. It has no clock.

A last attempt does not start in such a process, within the limits of `dispatch/renewals.py`. A failure is **harmless**
for a task once a call of that task has begun afterwards and succeeded in the same process. The supervisor passes that
knowledge on (`dispatch/harmless.py`), so that no process is replaced if the same job fails again in the same way.
"""

import threading
from collections import OrderedDict, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

from ..protocol.frames import Fault, Jobs
from ..protocol.job_errors import Failure, identify_failure
from ..tasks.job_metadata import Harmless, JobMetadata

FAILURES_MAX: Final = 16_384  # A failure that has been forgotten counts as harmful.
ROUNDS_MAX: Final = 3


class _FailureEntry(NamedTuple):
    failure: Failure | None  # This is None if a call of several jobs has raised an exception.
    is_suspect: bool  # A failure is no suspect if its own call has also returned results.


@dataclass(slots=True)
class _Doubt:
    number: int  # A round ends with the success of a call that began after the failure with this number.
    is_of_retry: bool
    rounds: int = 0


def _is_of_job(failure: Failure | None, queue: str, offset: int) -> bool:
    return failure is not None and (failure.queue, failure.offset) == (queue, offset)


class RecentFailures:
    """The latest failures of this process. They are numbered, and `count` is the latest number. Thread-safe.

    A concurrent worker goes on working after it has refused a last attempt, and is in **doubt** about that task until
    a later call succeeds.
    """

    def __init__(self) -> None:
        self.count = 0
        self.has_call_failed = False  # Whether the call that ended last has failed all its jobs.
        self.doubts: dict[str, _Doubt] = {}  # The keys are task names.
        self._entries: deque[_FailureEntry] = deque(maxlen=FAILURES_MAX)  # The last entry has the number `count`.
        self._survived: dict[str, int] = {}  # For each task, the number of failures before its latest successful call.
        self._excused: dict[str, int] = {}  # For each task, the failures up to this number need no further check.
        # The failures that are harmless for a task, as an ordered set of (task, failure), oldest first.
        self._harmless: OrderedDict[tuple[str, Failure | None], None] = OrderedDict()
        self._new_harmless: list[Harmless] = []  # The harmless failures that `take_harmless` has not returned yet.
        self._lock = threading.RLock()

    def record_call(
        self, task: str, jobs: Sequence[JobMetadata], outcomes: Sequence[bytes | Fault], start_count: int
    ) -> bool:
        """Record how a call has ended, and return whether there are newly harmless failures for `take_harmless`.

        `outcomes` has one item for each of the `jobs`, or else the single fault of the whole call. `start_count` is the
        value that `count` had when the call started.
        """
        has_faults = Fault in map(type, outcomes)
        self.has_call_failed = has_faults and all(type(outcome) is Fault for outcome in outcomes)
        if not has_faults and start_count <= self._survived.get(task, 0):
            # The call has succeeded, and all failures before it are already known to be harmless.
            return False

        # List the failed jobs as (index, fault). A success proves that the failures before the call were harmless.
        faults = (
            [(index, outcome) for index, outcome in enumerate(outcomes) if isinstance(outcome, Fault)]
            if has_faults
            else []
        )
        has_succeeded = len(faults) < len(outcomes)
        with self._lock:
            if has_succeeded and start_count > self._survived.get(task, 0):
                self._record_survival(task, start_count)
            for index, fault in faults:
                if fault.is_of_task and fault.refused_names is None:  # A task that has not run breaks nothing.
                    # The error of a whole call of several jobs names no job. A failure is a suspect only if the call
                    # had no results.
                    failure = identify_failure(jobs[index], fault) if len(jobs) == len(outcomes) else None
                    self._entries.append(_FailureEntry(failure, not has_succeeded))
                    self.count += 1
            return bool(self._new_harmless)

    def record_share(self, share: Jobs, size: int, outcomes: Sequence[bytes | Fault] | Fault) -> None:
        """Record how this rank's share of an MPI batch of `size` jobs has ended. An exception names no job."""
        if isinstance(outcomes, Fault):
            self.record_call(share.task, [*share.metadata.iter_jobs()] if size == 1 else (), [outcomes], self.count)
        else:
            self.record_call(
                share.task, [*share.metadata.iter_jobs()] if Fault in map(type, outcomes) else (), outcomes, self.count
            )

    def _record_survival(self, task: str, start_count: int) -> None:
        """Mark the failures up to the number `start_count` as harmless for a task whose later call has succeeded."""
        survived = self._list_between(self._survived.get(task, 0), start_count)
        harmless = [
            (task, *entry.failure)
            for entry in survived
            if entry.failure and (task, entry.failure) not in self._harmless
        ]
        self.learn(harmless)
        self._new_harmless += harmless
        self._survived[task] = start_count
        self._excused[task] = max(start_count, self._excused.get(task, 0))

    def learn(self, harmless: Iterable[Harmless]) -> None:
        """Remember failures that this or another process has survived."""
        with self._lock:
            for task, *failure in harmless:
                self._harmless[task, Failure._make(failure)] = None
                if len(self._harmless) > FAILURES_MAX:
                    self._harmless.popitem(last=False)

    def take_harmless(self) -> list[Harmless]:
        """Return the failures that this process has found to be harmless since the last call."""
        with self._lock:
            harmless = self._new_harmless
            self._new_harmless = []
        return harmless

    def may_harm(self, task: str, queue: str = "", offset: int = 0) -> bool:
        """Return whether a failure may have broken the process since the task last succeeded.

        The earlier failures of the job with this queue and offset do not count, unless they came right after the
        failure of another job.
        """
        with self._lock:
            excused = self._excused.get(task, 0)
            if excused < self.count - len(self._entries):
                # Some failures that need a check have already been forgotten.
                return True
            # Check each failure after the excused ones. A suspect is a failure whose call has returned no results at
            # all.
            for number, (failure, is_suspect) in enumerate(self._list_between(excused, self.count), excused + 1):
                if is_suspect and (task, failure) not in self._harmless:
                    if not _is_of_job(failure, queue, offset) or self._follows_other_job(task, number, queue, offset):
                        return True
                elif self._excused.get(task, 0) == number - 1:
                    # This failure and all before it need no further check.
                    self._excused[task] = number
            return False

    def _follows_other_job(self, task: str, number: int, queue: str, offset: int) -> bool:
        """Return whether the failure with this number came right after a failure of another job than `queue`/`offset`.

        The other job may then have done harm after all. For example, a process survives a job that leaks a connection,
        until one of its attempts takes the last connection.
        """
        # Find the index of the failure `number - 1`. The last entry has the number `count`.
        previous_index = len(self._entries) - (self.count - number) - 2
        if previous_index < 0 or number - 1 <= self._survived.get(task, 0):
            # The previous failure is forgotten, or the task has succeeded since.
            return False
        return self._entries[previous_index].is_suspect and not _is_of_job(
            self._entries[previous_index].failure, queue, offset
        )

    def _list_between(self, first: int, last: int) -> Iterable[_FailureEntry]:
        """Return the remembered failures after the number `first`, up to and including the number `last`."""
        return reversed([*islice(reversed(self._entries), self.count - last, self.count - first)])

    def refuse_concurrent(self, task: str, job: JobMetadata) -> bool:
        """Return whether the last attempt of a concurrent job has to wait, and if so, be in doubt about its task.

        A job with a single attempt waits only while a last retry (the last of several attempts) is waiting too.
        """
        with self._lock:
            if task not in self.doubts and (job.failures or self.doubts) and self.may_harm(task, job.queue, job.offset):
                self.doubts[task] = _Doubt(self.count, job.failures > 0)
            return task in self.doubts

    def end_doubts(self) -> bool:
        """End the doubts that later calls have disproved, and return whether there were any.

        If bad jobs fail faster than good jobs succeed, there is always a newer failure. So a doubt also ends after
        ROUNDS_MAX successful calls, each of which began after the one before had ended.
        """
        with self._lock:
            old_count = len(self.doubts)
            for task, doubt in [*self.doubts.items()]:
                if self._survived.get(task, 0) >= doubt.number:
                    # A call that began after the doubted failure has succeeded, so the next round starts.
                    doubt.number = self.count
                    doubt.rounds = doubt.rounds + 1
                if doubt.rounds >= ROUNDS_MAX:
                    self._excused[task] = self.count
                if not self.may_harm(task):
                    del self.doubts[task]
            # Jobs with a single attempt wait only while the last attempt of a retried job is waiting too.
            if not any(doubt.is_of_retry for doubt in self.doubts.values()):
                self.doubts.clear()
            return len(self.doubts) < old_count

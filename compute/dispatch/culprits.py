"""Keeps apart the jobs whose attempts must not depend on other jobs.

- A **culprit** has made a whole call of a batch task fail. Finding it takes a dozen failed calls, each of which may
  restart the MPI ranks. If its retries joined new batches, it would be searched for again. So they run alone.
- Jobs that have failed together with their whole list may be innocent. They share their last attempts only with each
  other. A failure counts there only once the job has run alone.
- The last attempts of a concurrent task get their own chunks, which do not go to a process that may be broken.
"""

from collections import OrderedDict, deque
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from .in_flight import Group
from .job_source import JobSource
from .leasing import HELD_JOBS_MAX

CULPRITS_MAX: Final = 64  # An outage makes every job look guilty, and must not put an end to batching.


class Culprits:
    """The jobs that this pool has found to be the cause of a failed call."""

    def __init__(self, source: JobSource) -> None:
        self._source = source
        # The (queue, offset) of the most recent culprits. All retries of these jobs run alone.
        self._latest: deque[tuple[str, int]] = deque(maxlen=CULPRITS_MAX)
        # These jobs run only their last attempt alone, because one of them may break the process of the others.
        self._earlier: OrderedDict[tuple[str, int], None] = OrderedDict()

    def add(self, message: Any) -> None:
        job = next(self._source.metadata_of([message]).iter_jobs())
        if (key := (job.queue, job.offset)) not in self._latest:
            self._latest.append(key)
        self._earlier[key] = None
        if len(self._earlier) > HELD_JOBS_MAX:
            self._earlier.popitem(last=False)

    def separate(self, group: Group) -> list[Group]:
        """Split the jobs of a batch task into three groups, and return the groups that are not empty.

        The first group has the retries of culprits, which run alone. The second has the last attempts of jobs that
        failed together with their whole list. The third has all other jobs. Groups of other tasks are not split.
        """
        if not group.batch_max:
            return [group]
        # The keys are the offsets of last retries, which are the retries that no other retry can follow. A value says
        # whether the job failed with its whole list, that is, with all other jobs of its call.
        last_retries = self._source.find_last_retries(group.messages)
        # Skip the sorting if no job can be special: there are no last retries and no culprits, or no job has failed
        # before.
        if not (last_retries or self._latest):
            return [group]
        metadata = self._source.metadata_of(group.messages)
        if not any(failures for *_, failures in metadata.spans):
            return [group]

        single_jobs = []
        last_attempts = []
        other_jobs = []
        for message, job in zip(group.messages, metadata.iter_jobs(), strict=True):
            # A last retry is compared with all remembered culprits, and any other retry only with the latest ones.
            culprits = self._earlier if job.offset in last_retries else self._latest
            if job.failures and (job.queue, job.offset) in culprits:
                single_jobs.append(message)
            elif last_retries.get(job.offset):
                last_attempts.append(message)
            else:
                other_jobs.append(message)

        separate_groups = (
            group._replace(messages=single_jobs, is_single=True),
            group._replace(messages=last_attempts, is_last=True),
        )
        return [part for part in (*separate_groups, group._replace(messages=other_jobs)) if part.messages]

    def separate_concurrent(self, group: Group, is_probing: bool) -> list[Group]:
        """Cut a group of concurrent jobs wherever last attempts begin or end. The jobs keep their order.

        `is_probing` means that a process may be broken and is being tested with single jobs. All retries are then
        treated as last attempts.
        """
        last_retries = self._source.find_last_retries(group.messages)
        only_attempts = self._source.find_only_attempts(group.messages)
        if not (last_retries or only_attempts or is_probing):
            return [group]

        jobs = self._source.metadata_of(group.messages).iter_jobs()
        # A retry is a last attempt if no retry follows it. A first attempt is the last if the job has only one.
        are_last = (
            (is_probing or job.offset in last_retries) if job.failures else job.offset in only_attempts for job in jobs
        )
        parts = groupby(zip(are_last, group.messages, strict=True), itemgetter(0))
        return [group._replace(messages=[message for _, message in part], is_last=is_last) for is_last, part in parts]

"""Chooses the retries of a batch task that run alone.

- A **culprit** has made a whole call fail. Finding it takes a dozen failed calls, each of which may restart the MPI
  ranks. If its retries joined new batches, it would be searched for again.
- A job that has failed together with its whole list may be innocent, so its last attempt must not depend on other jobs.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Any, Final

from .in_flight import Group
from .job_source import JobSource
from .leasing import IN_HAND_MAX

CULPRITS_MAX: Final = 64  # An outage makes every job look guilty, and must not put an end to batching.


class Culprits:
    """The jobs that this pool has found to be the cause of a failed call."""

    def __init__(self, source: JobSource) -> None:
        self._source = source
        self._latest: deque[tuple[str, int]] = deque(maxlen=CULPRITS_MAX)
        # These jobs run only their last attempt alone, because one of them may break the process of the others.
        self._earlier: OrderedDict[tuple[str, int], None] = OrderedDict()

    def add(self, message: Any) -> None:
        job = next(self._source.metadata_of([message]).each())
        if (key := (job.queue, job.offset)) not in self._latest:
            self._latest.append(key)
        self._earlier[key] = None
        if len(self._earlier) > IN_HAND_MAX:
            self._earlier.popitem(last=False)

    def separate(self, group: Group) -> list[Group]:
        """Return a group with the jobs that run alone and a group with all other jobs, unless they are empty."""
        if not group.batch_max:
            return [group]
        last = self._source.find_last_retries(group.messages)
        if not (last or self._latest):
            return [group]
        metadata = self._source.metadata_of(group.messages)
        if not any(failures for *_, failures in metadata.spans):
            return [group]
        single, others = [], []
        for message, job in zip(group.messages, metadata.each(), strict=True):
            known = self._earlier if job.offset in last else self._latest
            if last.get(job.offset) or (job.failures and (job.queue, job.offset) in known):
                single.append(message)
            else:
                others.append(message)
        groups = group._replace(messages=single, is_single=True), group._replace(messages=others)
        return [each for each in groups if each.messages]

"""Remembers the jobs that have made a call of a batch task fail, so that their retries run alone.

Finding such a job takes a dozen failed calls, each of which may restart the MPI ranks. Without this memory, every retry
would join a new batch and be searched for again.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from .in_flight import Group
from .job_source import JobSource

CULPRITS_MAX: Final = 64  # An outage makes every job look guilty, and must not put an end to batching.


class Culprits:
    """The latest jobs that this pool has found to be the cause of a failed call."""

    def __init__(self, source: JobSource) -> None:
        self._source = source
        self._known: deque[tuple[str, int]] = deque(maxlen=CULPRITS_MAX)

    def add(self, message: Any) -> None:
        job = next(self._source.metadata_of([message]).each())
        if (job.queue, job.offset) not in self._known:
            self._known.append((job.queue, job.offset))

    def separate(self, group: Group) -> list[Group]:
        """Return a group for each known culprit among these jobs, and one group for all other jobs."""
        if not self._known:
            return [group]
        metadata = self._source.metadata_of(group.messages)
        if not any(failures for *_, failures in metadata.spans):
            return [group]
        groups, others = [], []
        for message, job in zip(group.messages, metadata.each(), strict=True):
            if job.failures and (job.queue, job.offset) in self._known:
                groups.append(group._replace(messages=[message], is_culprit=True))
            else:
                others.append(message)
        if others:
            groups.append(group._replace(messages=others))
        return groups

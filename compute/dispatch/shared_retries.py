"""Decides which failures count when jobs that have failed with their whole list share their last attempt.

These jobs may be innocent, so a failure in a shared call is normally not counted. The failed jobs run again in halves,
until each of them has failed alone. That would cost a call for every invalid row of a task that returns an error for
each of them, because those rows fail together as soon as they are retried together.

So a failure does count if the task has **singled out** the job before: it gave the job the same error, while both
neighbours in the list succeeded. Jobs that are not neighbours may still fail each other, as the rows of one customer's
transaction do. The pool therefore first runs a sample of such jobs alone. If any job is saved, the sample starts again.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Sequence
from typing import Final

from ..protocol.frames import Fault, unpack
from ..protocol.job_errors import Failure, identify_failure
from .in_flight import Group
from .job_source import JobSource
from .leasing import IN_HAND_MAX

SAMPLE: Final = 16  # This many jobs with the same type of error must have failed alone, as they did when singled out.


class SharedRetries:
    """The jobs that batch tasks have singled out, and how many of them have confirmed that by failing alone."""

    def __init__(self, source: JobSource) -> None:
        self._source = source
        self._singled_out: OrderedDict[Failure, None] = OrderedDict()
        self._confirmed: defaultdict[tuple[str, str], Counter[str]] = defaultdict(Counter)

    def note_call(self, group: Group, size: int, faults: Sequence[Fault]) -> None:
        """Learn from a call of `size` jobs, which has returned an outcome for each of them."""
        if not group.is_last:
            failed = {fault.place for fault in faults}
            for fault in faults if len(faults) < size else ():
                if fault.is_of_task and failed.isdisjoint((fault.place - 1, fault.place + 1)):
                    self._singled_out[self._identify(group, fault)] = None
                    if len(self._singled_out) > IN_HAND_MAX:
                        self._singled_out.popitem(last=False)
        elif len(faults) < size:
            self._confirmed.pop((group.queue, group.kind), None)
        elif size == 1 and self._identify(group, faults[0]) in self._singled_out:
            self._confirmed[group.queue, group.kind][unpack(faults[0].error)["type"]] += 1

    def is_own(self, group: Group, fault: Fault) -> bool:
        """Return whether a job's failure is known not to depend on the other jobs of its call."""
        confirmed = self._confirmed[group.queue, group.kind][unpack(fault.error)["type"]]
        return confirmed >= SAMPLE and self._identify(group, fault) in self._singled_out

    def _identify(self, group: Group, fault: Fault) -> Failure:
        return identify_failure(next(self._source.metadata_of([group.messages[fault.place]]).each()), fault)

"""Remembers which version of its tasks each pool has, and which jobs each version has refused.

A version is identified by its outline (`protocol/outlines.py`). Only the primary knows all this, and it stores nothing.
If it forgets a refusal, the pool gets the job once more and refuses it again.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from ...protocol.limits import DEPLOY_MS, REFUSED_DELAY_MAX_MS, REFUSED_DELAY_MIN_MS
from ...protocol.outlines import format_opaque_outline
from ..queues.queue import Queue
from ..queues.ranges import RangeSet

# Beyond these numbers of ranges of jobs, or of versions in all queues, the primary forgets all refusals.
RANGES_MAX: Final = 200_000
VERSIONS_MAX: Final = 1_000


@dataclass(slots=True)
class PoolVersion:
    """The latest report of a pool, and the time of that report."""

    report: Mapping[str, Any]
    reported_ms: int
    _outlines: dict[tuple[str, str | None], str] | None = None

    @property
    def code(self) -> str:
        return str(self.report["code"])

    def find_outline(self, queue: str, task: str | None) -> str:
        """Return the outline of the task with which this pool would run a job that names `task`."""
        if self._outlines is None:
            self._outlines = self._index_outlines()
        short_name = task and task.rpartition(".")[2]  # A job may carry the module of its task too.
        for name in task, short_name, None:
            if (queue, name) in self._outlines:
                return self._outlines[queue, name]
        return format_opaque_outline(self.code)

    def _index_outlines(self) -> dict[tuple[str, str | None], str]:
        outlines = dict(zip(map(tuple, self.report["runs"]), self.report.get("parameters", ()), strict=False))
        for queue, task in self.report["defaults"]:
            if (queue, task) in outlines:
                outlines[queue, None] = outlines[queue, task]
        return outlines


@dataclass(slots=True)
class QueueRefusals:
    """The jobs of one queue that each version has `refused`, and the jobs that are `awaiting` each version.

    `missed_ms` has the time since which jobs have been waiting for a version that no pool runs.
    """

    refused: dict[str, RangeSet] = field(default_factory=dict)
    awaiting: dict[str, RangeSet] = field(default_factory=dict)
    missed_ms: dict[str, int] = field(default_factory=dict)

    def has_refused(self, outline: str, offset: int) -> bool:
        return outline in self.refused and self.refused[outline].end_at(offset) is not None

    def find_awaited(self, offset: int) -> set[str]:
        """Return the versions to which a job is left."""
        return {outline for outline, jobs in self.awaiting.items() if jobs.end_at(offset) is not None}

    def find_end_of_equal(self, first: int, end: int) -> int:
        """Return an offset, at most `end`, up to which the jobs have the same history as the job `first`."""
        for jobs in *self.refused.values(), *self.awaiting.values():
            end = min(end, jobs.end_at(first) or jobs.next_start(first) or end)
        return end

    def wait_for_missing(self, offset: int, now_ms: int) -> int | None:
        """Return the release delay for a job that was left to a version that no pool runs any more.

        Returns None if the job awaits no version, or has waited for DEPLOY_MS.
        """
        if not (awaited := self.find_awaited(offset)):
            return None
        return choose_delay_ms(now_ms - max([self.missed_ms.setdefault(outline, now_ms) for outline in awaited]))

    def forget_below(self, offset: int) -> None:
        for jobs_by_outline in self.refused, self.awaiting:
            for outline, jobs in [*jobs_by_outline.items()]:
                jobs.cut_below(offset)
                if not jobs:
                    del jobs_by_outline[outline]
        for outline in self.missed_ms.keys() - self.awaiting.keys():
            del self.missed_ms[outline]


class Refusals:
    """The versions of the `pools` by session, and the refusals of the `queues` by id."""

    def __init__(self) -> None:
        self.pools: dict[int, PoolVersion] = {}
        self.queues: dict[int, QueueRefusals] = {}
        self._additions = 0  # The number of additions since the limits were last checked.

    def clear(self) -> None:
        self.pools.clear()
        self.queues.clear()

    def add(self, queue: Queue, first: int, end: int, outline: str, awaited: Iterable[str]) -> None:
        """Record that a version has refused the jobs [first, end), and that they are left to the `awaited` versions."""
        self._enforce_limits()
        refusals = self.queues.setdefault(queue.id, QueueRefusals())
        refusals.refused.setdefault(outline, RangeSet()).include(first, end)
        # The jobs no longer wait for the version that has just refused them.
        if (awaiting_jobs := refusals.awaiting.get(outline)) is not None:
            for start, stop in [*awaiting_jobs.within(first, end)]:
                awaiting_jobs.cut(start, stop)
        for other_outline in awaited:
            refusals.awaiting.setdefault(other_outline, RangeSet()).include(first, end)
            self._additions += 1
        self._additions += 1

    def find_unfinished(self, queue: Queue, group: str = "") -> QueueRefusals | None:
        """Forget the refusals of a queue's finished jobs, and return the rest, or None if there are none."""
        refusals = self.queues.get(queue.id)
        if refusals is None:
            return None
        # All jobs below the floor of the consumer group have finished.
        refusals.forget_below(queue.groups[group].floor)
        if not refusals.refused:
            del self.queues[queue.id]
            return None
        return refusals

    def has_refused(self, session: int, queue: Queue, task: str | None, offset: int) -> bool:
        """Return whether the version of a pool has refused a job of this task."""
        if queue.id not in self.queues or session not in self.pools:
            return False
        return self.queues[queue.id].has_refused(self.pools[session].find_outline(queue.name, task), offset)

    def _enforce_limits(self) -> None:
        """Forget all refusals if there are too many. Counting takes time, so it is done only now and then."""
        if self._additions < VERSIONS_MAX:
            return
        self._additions = 0
        job_sets = [
            jobs for queue in self.queues.values() for jobs in (*queue.refused.values(), *queue.awaiting.values())
        ]
        if len(job_sets) > VERSIONS_MAX or sum(map(len, job_sets)) > RANGES_MAX:
            self.queues.clear()


def choose_delay_ms(waited_ms: int) -> int | None:
    """Return the next delay of a job that has waited this long for a missing version, or None after DEPLOY_MS."""
    if waited_ms >= DEPLOY_MS:
        return None
    # The delay is a quarter of the time waited so far, within fixed bounds.
    return min(max(waited_ms // 4, REFUSED_DELAY_MIN_MS), REFUSED_DELAY_MAX_MS)

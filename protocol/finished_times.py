"""A schedule's record of the due times for which a job has succeeded. It outlives the results of these jobs.

The times are stored as *runs* with equal distances, so a regular schedule needs one run, and one more for each gap.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import pairwise
from operator import attrgetter
from typing import Any, NamedTuple

from ..common.errors import InvalidArgument
from .limits import TIME_RUNS_MAX


class TimeRun(NamedTuple):
    """The times from `first_ms` to `last_ms`, including both, that are `step_ms` apart."""

    first_ms: int
    last_ms: int
    step_ms: int

    def accepts_step(self, step_ms: int) -> bool:
        """Return whether the run can be part of a longer run with this step. A single time fits any step."""
        return self.first_ms == self.last_ms or self.step_ms == step_ms

    def round_down(self, at_ms: int) -> int:
        """Return the run's last time up to `at_ms`, which must not be before the run."""
        return min(self.last_ms, at_ms - (at_ms - self.first_ms) % self.step_ms)


class FinishedTimes:
    """The due times that have finished, in wall-clock time.

    The record may lack times up to `started_ms`, because the schedule is older than its record. It may also lack times
    up to `dropped_ms`, because it was full. Each of them is 0 if it does not apply.
    """

    __slots__ = ("dropped_ms", "runs", "started_ms")

    def __init__(self, started_ms: int = 0, dropped_ms: int = 0, runs: Iterable[Sequence[int]] = ()) -> None:
        self.started_ms = started_ms
        self.dropped_ms = dropped_ms
        self.runs = [TimeRun(*run) for run in runs]  # They are sorted, and do not overlap.

    def pack(self) -> dict[str, Any]:
        """Return the arguments of the constructor, for checkpoints, replies and exports."""
        return {"started_ms": self.started_ms, "dropped_ms": self.dropped_ms, "runs": [*map(list, self.runs)]}

    def check(self) -> None:
        """Raise InvalidArgument unless the runs are well-formed and in order."""
        are_whole = all(first <= last and (last - first) % step == 0 for first, last, step in self.runs)
        are_sorted = all(run.last_ms < next_run.first_ms for run, next_run in pairwise(self.runs))
        if not (are_whole and are_sorted):
            raise InvalidArgument("the finished times of a schedule are not in order", "repeat the export")

    def has_between(self, first_ms: int, end_ms: int) -> bool:
        """Return whether a time in [first_ms, end_ms) has finished."""
        index = self._count_runs_up_to(end_ms - 1)
        return index > 0 and self.runs[index - 1].round_down(end_ms - 1) >= first_ms

    def __contains__(self, at_ms: int) -> bool:
        return self.has_between(at_ms, at_ms + 1)

    def add(self, at_ms: int) -> None:
        """Record that a time has finished."""
        if at_ms in self:
            return

        runs = self.runs
        index = self._count_runs_up_to(at_ms)
        if index and at_ms < (outer := runs[index - 1]).last_ms:  # The time lies between two times of a run.
            before_ms = outer.round_down(at_ms)
            runs[index - 1 : index] = (
                outer._replace(last_ms=before_ms),
                outer._replace(first_ms=before_ms + outer.step_ms),
            )
        runs.insert(index, TimeRun(at_ms, at_ms, 1))

        # The new time, the runs next to it and their neighbours may now form longer runs.
        nearby = slice(max(0, index - 2), index + 3)
        runs[nearby] = _join_runs(runs[nearby])
        while len(runs) > TIME_RUNS_MAX:
            self.dropped_ms = max(self.dropped_ms, runs.pop(0).last_ms)

    def _count_runs_up_to(self, at_ms: int) -> int:
        """Return how many runs start at or before this time."""
        return bisect_right(self.runs, at_ms, key=attrgetter("first_ms"))


def _join_runs(runs: list[TimeRun]) -> list[TimeRun]:
    """Join adjacent runs wherever their times have equal distances."""
    joined = runs[:1]
    for run in runs[1:]:
        step_ms = run.first_ms - joined[-1].last_ms
        if joined[-1].accepts_step(step_ms) and run.accepts_step(step_ms):
            joined[-1] = TimeRun(joined[-1].first_ms, run.last_ms, step_ms)
        else:
            joined.append(run)
    return joined

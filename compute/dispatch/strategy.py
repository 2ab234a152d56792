"""The interface between the dispatcher and each strategy for running jobs.

A strategy starts calls, watches them, and tells `CallEnds` how they have ended. To add a strategy:

1. Subclass `DispatchStrategy`, or `PlainJobs` if the strategy is similar, and add it to `JobDispatcher._strategies`.
2. Add an option to `@task` that selects it (`tasks/task.py`).
3. If its jobs occupy ranks in a new way, extend `shape_of` in `placement.py`, which `Intake.shape_of` calls.
4. If the processes have to do something new, add a frame type (`protocol/frames.py`) and handle it in `rank/`.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any

from ...protocol.job_needs import Needs
from ..protocol.frames import Frame, Jobs
from ..tasks.task import Task
from .call_ends import CallEnds
from .in_flight import Call, Group
from .pool_jobs import PoolJobs
from .processes import Death
from .rank_load import Assignment


class DispatchStrategy(ABC):
    def __init__(self, jobs: PoolJobs, ends: CallEnds) -> None:
        self._jobs = jobs
        self._ends = ends

    @staticmethod
    @abstractmethod
    def can_run(task: Task[..., Any], needs: Needs) -> bool:
        """Return whether this strategy runs jobs with this task and these needs.

        The first matching strategy is used.
        """

    @abstractmethod
    def start(self, assignment: Assignment, group: Group, jobs: Jobs) -> None:
        """Send these jobs, which belong to `group`, to the processes that will run them."""

    @abstractmethod
    def handle_frame(self, frame: Frame) -> None:
        """Handle a frame with the results of this strategy's jobs."""

    @abstractmethod
    def list_running(self) -> Iterable[Call]:
        """Return the running calls. The calls of each rank are in the order in which they started."""

    @abstractmethod
    def check_running(self, now_s: float, long_s: float) -> int:
        """Check on the running jobs, and return how many ranks are running long jobs.

        Kill jobs that exceed their time limit, and make sure that no job is queued behind a job that has run for
        `long_s`. Schedule the next check with `PoolJobs.schedule_check`.
        """

    @abstractmethod
    def stop(self, batch: int, index: int) -> None:
        """Kill a cancelled job whose grace period has expired, if this strategy is running it."""

    @abstractmethod
    def take_back(self) -> None:
        """Reclaim the jobs that were sent to a process but have not started."""

    def handle_death(self, death: Death, chunks: Sequence[Assignment]) -> bool:
        """Handle the death of a worker process that held these chunks. Return whether a job may have caused it."""
        raise AssertionError(f"worker processes run no such jobs: {chunks}")

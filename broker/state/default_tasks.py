"""Finds the task of jobs that name no task. The pool that takes such a job runs it with its default task."""

from ..queues.queue import Queue
from .state import State


class DefaultTasks:
    """The default tasks that pools have had for one queue, according to the history of pools."""

    def __init__(self, state: State, queue: Queue) -> None:
        periods = state.pools.periods.values.values()
        self._state = state
        # A period is a time during which one pool ran. Each is paired with that pool's default task for the queue.
        self._periods = [
            (period, task) for period in periods for queue_id, task in period.defaults if queue_id == queue.id
        ]
        self.by_owner = {period.owner: task for period, task in self._periods}

    def of(self, owner: str, stamp_ms: int) -> str | None:
        """Return the task of a job that the client `owner` has taken, or None if the task is uncertain.

        A job without an owner belongs to the task on which all pools agreed at the log time `stamp_ms`. If no pool was
        running then, the last pools before that time count.
        """
        if owner:
            return self.by_owner.get(owner)

        self._state.work += len(self._periods) >> 3  # Scanning eight periods costs one unit of the work budget.
        at_ms = self._state.clock.at(stamp_ms)
        # Find the periods that had begun by then. For a job that is older than all of them, use the first period.
        started = [(period, task) for period, task in self._periods if period.began_ms <= at_ms] or self._periods[:1]

        # Prefer the periods that had not ended by then. `how` says how a period ended, and is "" while it lasts.
        tasks = {task for period, task in started if not period.how or period.ended_ms > at_ms}
        # Otherwise, use the periods that were still running when the last of them, `started[-1]`, began.
        tasks = tasks or {task for period, task in started if period.ended_ms >= started[-1][0].began_ms}
        return tasks.pop() if len(tasks) == 1 else None

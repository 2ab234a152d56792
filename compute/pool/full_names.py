"""Finds the jobs that name one of a pool's tasks by its full name, such as `drafts.delete` (see `tasks/known.py`).

The broker delivers only jobs of the tasks that a pull names. Jobs with a full name are rare, and listing every full
name would slow down all pulls. So the pool asks the broker regularly which names the jobs in its queues carry.
"""

import time
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import suppress
from typing import Final

from ...client import Client
from ...client.connection import operations
from ...client.connection.steps import Steps, Wait
from ...client.session.session import State
from ...common.errors import InvalidArgument, NotFound, PenstockError
from ..loading.task_module import Tasks
from ..tasks.known import full_name

POLL_INTERVAL_S: Final = 1.0
IDLE_POLL_INTERVAL_S: Final = 2.0


def full_names(tasks_by_queue: Mapping[str, Tasks]) -> dict[tuple[str, str], str]:
    """Return the name of each task, by its queue and its full name (its module and variable).

    Tasks without a full name are left out, and so are full names that are already the name of a task in that queue.
    """
    entries = (
        (queue, full_name(task), name) for queue, tasks in tasks_by_queue.items() for name, task in tasks.items()
    )
    return {
        (queue, qualified_name): name
        for queue, qualified_name, name in entries
        if qualified_name and qualified_name not in tasks_by_queue[queue]
    }


class FullNames:
    """Tracks which full names of a pool's tasks are in use. Not thread-safe.

    `short_names` is the result of `full_names`.
    """

    def __init__(self, client: Client, short_names: Mapping[tuple[str, str], str]) -> None:
        self.short_names = short_names
        self._queues = sorted({queue for queue, _ in short_names})
        self._in_use: set[tuple[str, str]] = set()  # The keys of `short_names` that jobs have carried.
        self._client = client
        self._next_poll_s = 0.0  # When to ask the broker again which tasks have jobs.

    def watch(self, is_waiting: Callable[[], bool], interrupt: Callable[[], None]) -> Steps[None]:
        """Interrupt the pool's long pull if its queues have jobs that the pull does not get. Runs in any thread."""
        while self._queues:
            yield Wait(lambda: False, IDLE_POLL_INTERVAL_S)  # The condition is never true, so this sleeps.
            try:
                if is_waiting():
                    job_kinds = yield from operations.demand(self._queues)
                    if any(kind.ready for kind in job_kinds):
                        interrupt()
            except PenstockError:  # `add_to` or the next pull meets the same error, and handles it.
                if self._client._connection.session.state is State.CLOSED:
                    return
                interrupt()

    def add_to(
        self, tasks: Mapping[str, Sequence[str | None] | None], missing: Container[str]
    ) -> Mapping[str, Sequence[str | None] | None]:
        """Return the task names to request from each queue: the names in `tasks`, and their full names that are in use.

        The queues in `missing` have been deleted.
        """
        if self._queues and time.monotonic() >= self._next_poll_s and self._client._connection.stands:
            self._next_poll_s = time.monotonic() + POLL_INTERVAL_S
            if queues := [queue for queue in self._queues if queue not in missing]:
                self._poll_demand(queues)

        # Add each full name, provided that the pool still requests its task.
        extended = dict(tasks) if self._in_use else {}
        for queue, name in self._in_use:
            names = extended.get(queue) or ()
            if self.short_names[queue, name] in names:
                extended[queue] = [*names, name]
        return extended or tasks

    def _poll_demand(self, queues: Sequence[str]) -> None:
        """Record the full names of the pool's tasks that the jobs in these queues carry."""
        with suppress(NotFound, InvalidArgument):  # A queue was deleted, or its name now belongs to a topic.
            kinds = self._client._run(operations.demand(queues))
            self._in_use |= self.short_names.keys() & {(kind.queue, kind.task) for kind in kinds}

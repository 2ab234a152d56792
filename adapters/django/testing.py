"""A broker for the tests of a Django project."""

from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections

from ... import testing
from ...client import set_default_client
from ...compute.loading.task_module import serves
from ...compute.tasks.task import Task
from ...protocol.access import DEAD_SUFFIX
from .connections import using
from .project import project_tasks
from .relay import databases, has_outbox, sweep


class Broker(testing.Broker):
    """A `penstock.testing.Broker` to which `enqueue` submits its jobs until the broker is closed."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._default = set_default_client(self.endpoints)

    def close(self) -> None:
        self._default.__exit__(None, None, None)
        super().close()

    def run_jobs(self, *, until_empty: bool = False) -> testing.Ran:
        """Submit the jobs in the outbox, and run all jobs of the project that are ready, in this thread.

        With `until_empty`, the broker's clock then moves on until all delayed jobs and retries have run, too.
        """
        ran = testing.Ran()
        tasks = project_tasks()
        _sweep()
        while True:
            by_queue = self._group_by_queue(tasks)
            # The two Nones mean that all hooks apply, and that the number of attempts is not limited.
            round_counts = copy_context().run(self._run_tasks, by_queue, None, None, until_empty)
            ran = ran.plus(round_counts)
            # Go on if the jobs have put further jobs into the outbox, or may have created further queues.
            if not _sweep() and (not round_counts.done or by_queue.keys() == self._group_by_queue(tasks).keys()):
                return ran

    async def arun_jobs(self, *, until_empty: bool = False) -> testing.Ran:
        """Do the same as `run_jobs` in an async test. Coroutines run in the test's own event loop."""
        return await self._run_in_thread(partial(self.run_jobs, until_empty=until_empty))

    async def _run_in_thread(self, run: Callable[[], testing.Ran]) -> testing.Ran:
        borrowed = await sync_to_async(connections.all)()

        def with_connections() -> testing.Ran:
            with using(borrowed):
                return run()

        return await super()._run_in_thread(with_connections)

    def _advance(self, get_end_ms: Callable[[], int | None]) -> bool:
        with suppress(SynchronousOnlyOperation):  # In an async test, the jobs keep their due times in the outbox.
            _sweep()
        return super()._advance(get_end_ms)

    def _group_by_queue(self, tasks: dict[str, Task[..., Any]]) -> dict[str, dict[str, Task[..., Any]]]:
        client = self._worker_client()
        queues = [info.name for info in client.list_queues() if not info.name.endswith(DEAD_SUFFIX)]
        by_queue = {queue: {name: task for name, task in tasks.items() if serves(task, queue)} for queue in queues}
        return {queue: queue_tasks for queue, queue_tasks in by_queue.items() if queue_tasks}


def _sweep() -> int:
    """Submit the jobs in the outboxes of the databases that this test has used, and return how many there were."""
    used = [
        connection.alias for connection in connections.all(initialized_only=True) if connection.connection is not None
    ]
    return sum(sweep(alias, is_eager=True) for alias in databases() if alias in used and has_outbox(alias))

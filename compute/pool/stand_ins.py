"""Lets the only task of a queue run jobs that name a different task.

Until 0.3.0, jobs of a task without `name=` carried no task name. So the submitter could use a stub with a different
name, and a function could be renamed while its jobs were queued. That still works if the submitter and the pool each
know exactly one task for the queue, and no connected pool has the task that the job names. A pool cannot tell a renamed
function from a wrong function, so it always logs a warning.

The broker delivers only jobs of the tasks that a pull names. So the pool asks the broker regularly which other
tasks have waiting jobs. In the same way it finds jobs that carry the full name of one of its tasks (`tasks/known.py`).
These jobs are rare, and listing every full name would slow down all pulls.

An unknown task name is *adopted* if this pool runs its jobs with its own task. The header ONLY_TASK marks the jobs
whose submitter knew only one task for the queue. A pool's *offer* lists the tasks that it runs, except in old releases.
"""

import logging
import time
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Final

from ...client import Client, Message
from ...client.connection import operations
from ...client.connection.steps import Steps, Wait
from ...client.session.session import State
from ...client.types.info import PoolOffer
from ...common.errors import InvalidArgument, NotFound, PenstockError, ProtocolError
from ...protocol.headers import ONLY_TASK, TASK, client_header, pool_option
from ...protocol.job_status import JobStatus
from ...protocol.log_lines import NOTE
from ..loading.task_module import Tasks
from ..tasks.known import full_name

log = logging.getLogger("penstock")

POLL_INTERVAL_S: Final = 1.0
IDLE_POLL_INTERVAL_S: Final = 2.0


def stand_in_warning(job_task: str, pool_task: str) -> str:
    return (
        f"a job of the task {job_task!r} is run by the function {pool_task!r}, the only task that this pool has for "
        f"the queue: if that is right, give both the same name, as @task(name={job_task!r}); if not, "
        f"give {pool_task!r} a name= of its own"
    )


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


class StandIns:
    """Tracks the unknown task names whose jobs this pool runs with its own task. Not thread-safe.

    `only_tasks` maps each queue to the pool's only task for that queue, if that task has no `name=`.
    """

    def __init__(
        self, client: Client, only_tasks: Mapping[str, str], full_names: Mapping[tuple[str, str], str]
    ) -> None:
        self.only_tasks = only_tasks
        self.full_names = full_names
        self._queues = sorted({*only_tasks, *(queue for queue, _ in full_names)})
        self._in_use: set[tuple[str, str]] = set()  # The keys of `full_names` that jobs have carried.
        self._client = client
        # Each (queue, unknown task name) whose jobs this pool runs with its own task. The value holds the client ids of
        # the pools of older releases that served the queue when this was decided.
        self._adopted: dict[tuple[str, str], frozenset[int]] = {}
        self._warned: set[tuple[str, str]] = set()  # The adopted names about which the pool's log has a warning.
        self._has_adopted = False  # Whether this pool has ever adopted a name.
        self._next_poll_s = 0.0  # When to ask the broker again which tasks have waiting jobs.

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
        """Return the task names to request from each queue.

        These are the names in `tasks`, plus the unknown task names whose jobs this pool runs with its own task. The
        queues in `missing` have been deleted.
        """
        # From time to time, while the broker is connected, look for new names to adopt.
        if self._queues and time.monotonic() >= self._next_poll_s and self._client._connection.stands:
            self._next_poll_s = time.monotonic() + POLL_INTERVAL_S
            try:
                if queues := [queue for queue in self._queues if queue not in missing]:
                    self._poll_demand(queues)
            except NotFound, InvalidArgument:  # A queue or job was deleted, or a queue's name now belongs to a topic.
                pass
            except ProtocolError:  # The broker is older than 0.2.0.
                self._queues = []

        # Add each extra name, provided that the pool still requests the task that would run its jobs.
        extended = dict(tasks) if self._adopted or self._in_use else {}
        for queue, name in (*self._adopted, *self._in_use):
            names = extended.get(queue) or ()
            own_task = self.full_names.get((queue, name)) or self.only_tasks[queue]
            if own_task in names:
                extended[queue] = [*names, name]
        return extended or tasks

    def filter_runnable(self, messages: Sequence[Message]) -> Sequence[Message]:
        """Return the leased jobs that the pool may run, and release the other jobs.

        The jobs of adopted names are checked again, because a pool that has their task may have connected since.
        """
        if not self._has_adopted:
            return messages
        runnable = []
        offers = None

        for message in messages:
            queue, name = key = message.queue, client_header(message.all_headers, TASK)
            # The job needs no adoption if it names no task, the pool's own task, a full name or a built-in task. In a
            # queue without an only task, `get` returns `name` itself, so every job passes.
            if name is None or name == self.only_tasks.get(queue, name) or key in self._in_use or pool_option(name):
                runnable.append(message)
                continue

            # The adoption holds if the pools of old releases are still the same, and no pool offers the task.
            offers = self._client._run(operations.list_pool_offers()) if offers is None else offers
            may_run = self._adopted.get(key) == _find_old_pools(offers, queue) and not any(
                key in offer.runs for offer in offers
            )
            if may_run and message.all_headers.get(ONLY_TASK):
                self._warn(message, key)
                runnable.append(message)
                continue
            # The adoption is over, or the submitter knew several tasks. Leave the job to other pools.
            self._adopted.pop(key, None)
            message.release()
        return runnable

    def _warn(self, message: Message, key: tuple[str, str]) -> None:
        warning = stand_in_warning(key[1], self.only_tasks[key[0]])
        message.log(f"{NOTE}{warning}")
        if key not in self._warned:
            self._warned.add(key)
            log.warning("%s: %s", key[0], warning)

    def _poll_demand(self, queues: Sequence[str]) -> None:
        """Ask the broker which tasks have jobs in these queues, and adopt the unknown names that no pool runs.

        Also record which full names of the pool's own tasks are in use.
        """
        kinds = self._client._run(operations.demand(queues))
        self._in_use |= self.full_names.keys() & {(kind.queue, kind.task) for kind in kinds}
        waiting = {(kind.queue, kind.task) for kind in kinds if kind.ready and kind.task and not pool_option(kind.task)}
        # Each key is (queue, task name). Keep the names that differ from the queue's only task. If the queue has none,
        # `get` returns its default, which is the name itself, so the name is dropped.
        unknown = sorted(
            key for key in waiting - {*self._adopted, *self._in_use} if key[1] != self.only_tasks.get(*key)
        )
        offers = self._client._run(operations.list_pool_offers()) if unknown else []

        for queue, name in unknown:
            old_pools = _find_old_pools(offers, queue)
            is_offered = any((queue, name) in offer.runs for offer in offers)
            if not is_offered and self._is_wanted(queue, name, len(old_pools)):
                self._adopted[queue, name] = old_pools
                self._has_adopted = True

    def _is_wanted(self, queue: str, name: str, old_pool_count: int) -> bool:
        """Return whether this pool may run the next job of the unknown task `name` with its own task.

        `old_pool_count` is the number of connected pools from older releases, which do not report their tasks.
        """
        # The oldest queued job decides, or the oldest failed job if none is queued.
        for status in (JobStatus.QUEUED, JobStatus.FAILED):
            for row in self._client.search_jobs(queue, status=status, task=name, newest=False, limit=1).jobs:
                job = self._client.job(row.id)
                if not self._client._run(operations.is_of_only_task(queue, job.offset)):
                    return False
                # An old pool may have the task. So adopt the name only if the broker says that nobody takes the job.
                return not old_pool_count or any(reason.code in ("no_taker", "no_consumer") for reason in job.explain())
        return False


def _find_old_pools(offers: Sequence[PoolOffer], queue: str) -> frozenset[int]:
    return frozenset(offer.info.client for offer in offers if queue in offer.info.queues and not offer.runs)

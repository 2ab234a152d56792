"""The options that pools declare for their tasks. They apply to jobs that do not set these options themselves."""

from typing import Any, Final

from ...common.errors import LimitReached
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.job_needs import kind_of
from ...protocol.limits import WANTED_MAX
from ...protocol.queue_options import OPTIONS
from ..queues.queue import Queue
from ..state.job_status import job_queue
from ..state.sessions import Body
from ..state.state import State

DECLARED_MAX: Final = 2 * WANTED_MAX  # The most tasks with declared options in one queue.
# A pseudo-task name in `queue.task_options`. Its entry records the `max_failures` that the queue inherited from a task,
# even after that task declares another value.
INHERITED: Final = "penstock.inherited"


def declare(state: State, entry: Entry, command: cmd.DeclareTasks) -> Body:
    """Store the options that a pool declares for its tasks. The queue's other tasks keep their options."""
    queue = job_queue(state, command.queue)
    # A task that is declared without options is removed.
    declared = {task: options for task, options in (queue.task_options | dict(command.tasks)).items() if options}
    if len(declared) > DECLARED_MAX:
        raise LimitReached(f"more than {DECLARED_MAX} tasks of {queue.name} have options", "use several queues")
    if queue.has_inherited_limit():
        declared[INHERITED] = {"max_failures": queue.options.max_failures}
    queue.task_options = declared
    state.work += len(declared)
    state.touched_queues.add(queue.id)
    return {}


def retry_options_of(queue: Queue, task: str | None) -> dict[str, Any]:
    """Return the task's retry options, omitting any option that was set on the queue."""
    declared = queue.task_options.get(task or "", {})
    return {name: value for name, value in declared.items() if name in OPTIONS and not queue.is_set(name)}


def with_priority(queue: Queue, kinds: cmd.JobKinds, properties: dict[str, Any] | None) -> dict[str, Any] | None:
    """Return the message properties of a batch, adding the priority declared for its task if it has none."""
    if queue.options.ordered_by or (properties is not None and "priority" in properties):
        return properties
    tasks = {kind_of(kind).task for kind in ({*kinds} if isinstance(kinds, tuple) else (kinds,))}
    priority = queue.task_options.get(tasks.pop() or "", {}).get("priority") if len(tasks) == 1 else None
    return {**(properties or {}), "priority": priority} if priority else properties

"""Gives a queue the rate limit that its task declares, unless an operator has set another one.

A pool sends the row DECLARED_RATE with the options of its tasks, and the queue stores it among them. The row names a
task and its `limit`, or is empty if none of the pool's tasks has a rate limit. While the queue's rate equals the stored
limit, the rate comes from the task. Any other rate was set by an operator.
"""

from ...peers import commands as cmd
from ...protocol.bundles import DECLARED_RATE
from ...protocol.queue_options import is_same
from ..state.job_status import job_queue
from .turn_context import TurnContext


def follow_task_rate(context: TurnContext, command: cmd.DeclareTasks, is_in_configuration: bool) -> cmd.DeclareTasks:
    """Change the queue's rate limit if its task has a new one, and return the command that stores the declaration.

    `is_in_configuration` says that daemon.toml sets the queue's rate. Raises NotFound.
    """
    rows = dict(command.tasks)
    if DECLARED_RATE not in rows:
        return command
    if is_in_configuration:  # Store no limit, so that the task's rate applies once the file no longer sets one.
        return command._replace(tasks=tuple((rows | {DECLARED_RATE: {}}).items()))

    queue = job_queue(context.state, command.queue)
    stored = queue.task_options.get(DECLARED_RATE, {})
    limit = rows[DECLARED_RATE].get("limit")
    # Pools may share a queue and have different tasks. Only a pool with the limited task can remove the limit.
    if limit is None and stored.get("task") not in rows:
        del rows[DECLARED_RATE]
        return command._replace(tasks=tuple(rows.items()))

    rate = queue.options.rate
    if is_same("rate", rate, stored.get("limit")) and not is_same("rate", rate, limit):
        context.propose(0, 0, cmd.Configure(queue.name, {"rate": limit}))
    return command

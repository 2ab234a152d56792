"""Reads the due times of jobs that wait for parents from the commands that have submitted them.

The state forgets such a time when a parent's failure cancels the job, but the job's retry has to keep it.
"""

from ...peers import commands as cmd
from ...peers.entry import Entry
from ..state.state import State


def list_due_bodies(state: State, entry: Entry) -> list[tuple[range, int]]:
    """Return (body positions, wall-clock due time) for each batch in an entry that has parents and is not due yet."""
    command = entry.command
    position = 0
    # Find the batches that the command publishes. In a transaction's payload, row values and job results come before
    # the messages.
    if isinstance(command, cmd.Transact):
        batches = [cmd.AppendMessages(*fields) for fields in command.sends]
        position = len(command.puts) + sum(count for _, ranges, _ in command.completes for _, count in ranges)
    elif isinstance(command, cmd.Call | cmd.Replace | cmd.Rerun):
        batches = [cmd.AppendMessages(*command.append)]
    else:
        batches = [command] if isinstance(command, cmd.AppendMessages) else []

    due_bodies = []
    for batch in batches:
        properties = batch.properties or {}
        if "after" in properties:  # `after` lists the batch's parents.
            # The due time is given as a wall-clock time, or as a delay from the entry's timestamp. `clock.at` converts
            # a timestamp of the log to wall-clock time, and `state.stamp_ms` is the log's current time.
            due_ms = properties.get("due_ms", state.clock.at(entry.stamp_ms + properties.get("delay_ms", 0)))
            if due_ms > state.clock.at(state.stamp_ms):
                due_bodies.append((range(position, position + batch.count), due_ms))
        position += batch.count
    return due_bodies

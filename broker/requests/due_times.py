"""Reads the due times of jobs that wait for parents from the commands that have submitted them.

The state forgets such a time when a parent's failure cancels the job, but the job's retry has to keep it.
"""

from __future__ import annotations

from ...peers import commands as cmd
from ...peers.entry import Entry
from ..state.state import State


def list_due_bodies(state: State, entry: Entry) -> list[tuple[range, int]]:
    """Return the positions of the entry's bodies that have parents and are not due yet, with their wall-clock times."""
    command = entry.command
    position = 0
    if isinstance(command, cmd.Transact):
        batches = [cmd.AppendMessages(*fields) for fields in command.sends]
        position = len(command.puts) + sum(count for _, ranges, _ in command.completes for _, count in ranges)
    elif isinstance(command, cmd.Call | cmd.Replace | cmd.Rerun):
        batches = [cmd.AppendMessages(*command.append)]
    else:
        batches = [command] if isinstance(command, cmd.AppendMessages) else []

    due_bodies = []
    for batch in batches:
        if "after" in (properties := batch.properties or {}):
            due_ms = properties.get("due_ms", state.clock.at(entry.stamp_ms + properties.get("delay_ms", 0)))
            if due_ms > state.clock.at(state.stamp_ms):
                due_bodies.append((range(position, position + batch.count), due_ms))
        position += batch.count
    return due_bodies

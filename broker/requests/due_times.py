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
    at = 0
    if isinstance(command, cmd.Transact):
        batches = [cmd.AppendMessages(*fields) for fields in command.sends]
        at = len(command.puts) + sum(count for _, ranges, _ in command.completes for _, count in ranges)
    elif isinstance(command, cmd.Call | cmd.Replace | cmd.Rerun):
        batches = [cmd.AppendMessages(*command.append)]
    else:
        batches = [command] if isinstance(command, cmd.AppendMessages) else []
    found = []
    for batch in batches:
        if "after" in (asked := batch.properties or {}):
            due_ms = asked.get("due_ms", state.clock.at(entry.stamp_ms + asked.get("delay_ms", 0)))
            if due_ms > state.clock.at(state.stamp_ms):
                found.append((range(at, at + batch.count), due_ms))
        at += batch.count
    return found

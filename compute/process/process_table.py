"""Finds running processes and their descendants, and describes exit codes."""

import hashlib
import os
import signal
from contextlib import suppress
from functools import cache

from ...common.system import system

# The errors for a process or a file that is gone or belongs to another user.
GONE = (FileNotFoundError, ProcessLookupError, PermissionError)


@cache
def pid_space() -> str:
    """Return an id for the current boot of this machine and its pid namespace.

    A pid is meaningful only together with this id, because other hosts and containers use the same pids.
    """
    return hashlib.sha256(system.pid_space().encode()).hexdigest()[:12]


def started_ticks(pid: int) -> int | None:
    """Return the start time of a process in clock ticks, or None if it has exited.

    Pids are reused, so only the pid and the start time together identify a process.
    """
    return system.read_start_ticks(pid)


def find_family(root: int) -> dict[int, int]:
    """Return {pid: start time} for a process and all its descendants."""
    children: dict[int, list[int]] = {}
    for pid in system.pids():
        if (parent := system.parent_of(pid)) is not None:
            children.setdefault(parent, []).append(pid)

    start_ticks: dict[int, int] = {}
    pending = [root]
    while pending:
        pid = pending.pop()
        ticks = started_ticks(pid)
        if ticks is not None:
            start_ticks[pid] = ticks
        pending += children.get(pid, [])
    return start_ticks


def freeze(root: int) -> dict[int, int]:
    """Suspend a process and its descendants so that they create no more processes or files.

    Return {pid: start time}.
    """
    frozen: dict[int, int] = {}
    # Repeat until no new process appears, because a process may fork before it is suspended.
    while new_processes := find_family(root).items() - frozen.items():
        for pid, _ in new_processes:
            with suppress(*GONE):
                os.kill(pid, signal.SIGSTOP)
        frozen.update(new_processes)
    return frozen


def kill_family(root: int) -> None:
    """Kill a process and its descendants, except for those that are in another session."""
    with suppress(*GONE):
        session = os.getsid(root)
        for pid in freeze(root):
            with suppress(*GONE):
                os.kill(pid, signal.SIGKILL if os.getsid(pid) == session else signal.SIGCONT)


def describe_exit(returncode: int) -> str:
    """Describe a `Popen.returncode` as a phrase that can follow "the process"."""
    if returncode >= 0:
        return f"ended with exit code {returncode}"
    hint = ": somebody killed it, or the machine had no memory left" if returncode == -signal.SIGKILL else ""
    try:
        return f"was ended by {signal.Signals(-returncode).name}{hint}"
    except ValueError:  # Real-time signals have no names.
        return f"was ended by signal {-returncode}"

"""Which processes are alive, which descend from others, and how they ended. It reads /proc: elsewhere than on Linux it
finds none."""

from __future__ import annotations

import hashlib
import os
import platform
import signal
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

GONE = (FileNotFoundError, ProcessLookupError, PermissionError)  # a process that ended, or that belongs to another user


@cache
def pid_space() -> str:
    """Names the processes among which a pid means one of them: those of this boot of this machine, and of this
    container. Other hosts and containers use the same pids for other processes."""
    try:
        boot, namespace = Path("/proc/sys/kernel/random/boot_id").read_text(), os.readlink("/proc/self/ns/pid")
    except OSError:  # not Linux
        boot, namespace = platform.node(), ""
    return hashlib.sha256(f"{boot} {namespace}".encode()).hexdigest()[:12]


def started_ticks(pid: int) -> int | None:
    """When a process started, in clock ticks since boot; None if it has ended. The system uses pids again, so only pid
    and start time together identify a process."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if fields[0] in "ZX" else int(fields[19])


def family(root: int) -> dict[int, int]:
    """A process and its descendants: pid -> start time."""
    children: dict[int, list[int]] = {}
    for pid in all_pids():
        with suppress(*GONE):
            parent = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1]
            children.setdefault(int(parent), []).append(pid)
    found: dict[int, int] = {}
    waiting = [root]
    while waiting:
        pid = waiting.pop()
        ticks = started_ticks(pid)
        if ticks is not None:
            found[pid] = ticks
        waiting += children.get(pid, [])
    return found


def freeze(root: int) -> dict[int, int]:
    """Stop a process and its descendants, so that they create no more processes and files: pid -> start time."""
    frozen: dict[int, int] = {}
    while new := family(root).items() - frozen.items():
        for pid, _ in new:
            with suppress(*GONE):
                os.kill(pid, signal.SIGSTOP)
        frozen.update(new)
    return frozen


def all_pids() -> Iterator[int]:
    proc = Path("/proc")
    return (int(entry.name) for entry in proc.iterdir() if entry.name.isdecimal()) if proc.is_dir() else iter(())


def how_it_ended(returncode: int) -> str:
    """What `Popen.returncode` means, as the end of a sentence."""
    if returncode >= 0:
        return f"ended with exit code {returncode}"
    more = ": somebody killed it, or the machine had no memory left" if returncode == -signal.SIGKILL else ""
    try:
        return f"was ended by {signal.Signals(-returncode).name}{more}"
    except ValueError:  # those for real time have no names
        return f"was ended by signal {-returncode}"

"""Where the Python code of other processes is. They write it into files, see `prepare_process`."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from .startup import STACK_SIGNAL

WAIT_S = 1.0  # a process writes its stack within a millisecond, unless the machine is overloaded
_STACK = re.compile(r"(?:Current thread|Stack) .*\n((?:  .*\n?)+)")
_FATAL = re.compile(r"^Fatal Python error: (.+)$", re.MULTILINE)
_SIGNALS = {  # by what Python calls them, without capitals and hyphens, which differ between its versions
    "segmentation fault": signal.SIGSEGV, "aborted": signal.SIGABRT, "bus error": signal.SIGBUS,
    "floating point exception": signal.SIGFPE, "illegal instruction": signal.SIGILL,
}  # fmt: skip
_CALLERS = f'  File "{Path(__file__).parent.parent / "rank"}{os.sep}'  # what calls the tasks, in each process


def ask_for_stacks(processes: Mapping[int, tuple[int, Path]]) -> dict[int, str]:
    """The stacks of live processes, each with the latest call first. `processes`: the pid and the file of each, by
    rank."""
    sizes = {file: _size(file) for _, file in processes.values()}
    for pid, _ in processes.values():
        with suppress(ProcessLookupError):
            os.kill(pid, STACK_SIGNAL)
    deadline_s = time.monotonic() + WAIT_S
    while time.monotonic() < deadline_s and any(_size(file) == size for file, size in sizes.items()):
        time.sleep(0.001)
    time.sleep(0.001)  # the last of them may have written half of its stack
    return take_stacks({rank: file for rank, (_, file) in processes.items()})


def fatal_signal(file: Path) -> int | None:
    """The signal that has ended this process, if it was a fault of its own, such as SIGSEGV. Call it before
    `take_stacks`, which removes the file."""
    with suppress(FileNotFoundError):
        for name in _FATAL.findall(file.read_text(errors="replace")):
            if name.replace("-", " ").lower() in _SIGNALS:
                return _SIGNALS[name.replace("-", " ").lower()]
    return None


def take_stacks(files: Mapping[int, Path]) -> dict[int, str]:
    """The last stack in each of these files: that of the thread that got the signal. Removes the files."""
    found = {}
    for rank, file in files.items():
        with suppress(FileNotFoundError):
            if stacks := _STACK.findall(file.read_text(errors="replace")):
                found[rank] = _of_task(stacks[-1])
            file.unlink()
    return found


def _of_task(stack: str) -> str:
    """The part of a stack that is of interest to the author of the task."""
    lines = stack.rstrip("\n").split("\n")
    end = next((place for place, line in enumerate(lines) if line.startswith(_CALLERS)), len(lines))
    return "\n".join(lines[:end] or lines) + "\n"


def _size(file: Path) -> int:
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return 0

"""Collects the Python stack traces that other processes dump into files (see `prepare_process`)."""

import os
import re
import signal
import traceback
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from ...common.system import system

HANDLING = "It was still handling this error: "
HANDLED_MAX = 1_000  # The most characters of such an error that are shown.
_STACK = re.compile(rf"(?:Current thread|Stack) .*\n((?:  .*\n?)+)({HANDLING}.*\n)?")
_FATAL = re.compile(r"^Fatal Python error: (.+)$", re.MULTILINE)
# Maps the text after "Fatal Python error:" to the signal. The keys are lowercase and have no hyphens, because the
# spelling differs between Python versions.
_SIGNALS = {
    "segmentation fault": signal.SIGSEGV, "aborted": signal.SIGABRT, "bus error": signal.SIGBUS,
    "floating point exception": signal.SIGFPE, "illegal instruction": signal.SIGILL,
}  # fmt: skip
# Matches the stack frames of Penstock's code that calls the tasks.
_CALLERS = f'  File "{Path(__file__).parent.parent / "rank"}{os.sep}'
_MPI_WRAPPERS = (f"{_CALLERS}counted_calls.py", f"{_CALLERS}shared_world.py")


def give_notice(pid: int) -> None:
    """Make a process dump its stack and interrupt its tasks (see `rank/kill_notice.py`)."""
    with suppress(ProcessLookupError):
        os.kill(pid, system.STACK_SIGNAL)


def describe_handled(error: BaseException | None) -> str:
    """Return the line that follows the stack of a thread that is handling an error, as in its clean-up, or ""."""
    if not isinstance(error, Exception):
        return ""
    text = " ".join("".join(traceback.format_exception_only(error)).split())
    return f"{HANDLING}{text[:HANDLED_MAX]}\n"


def write_handled_error(file: BinaryIO, error: BaseException | None) -> None:
    """Add the error that this thread is handling to the stack that it has just dumped."""
    with suppress(OSError):  # A full disk must not keep the task from being interrupted.
        file.write(describe_handled(error).encode(errors="replace"))


def fatal_signal(file: Path) -> int | None:
    """Return the signal, such as SIGSEGV, with which a process crashed according to its stack file, or None.

    Call this before `take_stacks`, which removes the file.
    """
    with suppress(FileNotFoundError):
        for name in _FATAL.findall(file.read_text(errors="replace")):
            if name.replace("-", " ").lower() in _SIGNALS:
                return _SIGNALS[name.replace("-", " ").lower()]
    return None


def take_stacks(files: Mapping[int, Path]) -> dict[int, str]:
    """Return the last stack trace in each rank's file, and remove the files.

    The last stack trace belongs to the thread that received the signal.
    """
    by_rank = {}
    for rank, file in files.items():
        with suppress(FileNotFoundError):
            if stacks := _STACK.findall(file.read_text(errors="replace")):
                stack, handled_error = stacks[-1]
                by_rank[rank] = _trim_to_task(stack) + handled_error
            file.unlink()
    return by_rank


def _trim_to_task(stack: str) -> str:
    """Return the part of a stack that belongs to the task, without Penstock's calling frames."""
    lines = [line for line in stack.rstrip("\n").split("\n") if not line.startswith(_MPI_WRAPPERS)]
    end = next((index for index, line in enumerate(lines) if line.startswith(_CALLERS)), len(lines))
    return "\n".join(lines[:end] or lines) + "\n"

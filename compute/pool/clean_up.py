"""Runs Python's clean-up in a process that ends without it: a trial, or a pool that re-executes itself."""

import atexit
import signal
from contextlib import suppress
from types import FrameType
from typing import Final, NoReturn

from ..process.printing import flush_output
from ..process.worker_exit import close_files, stop_idle_executors
from ..protocol.pool_settings import END_S

LATE_HANDLER_S: Final = 1.0  # The time that each further exit handler gets once END_S is over.


class _TooSlow(BaseException):
    """Interrupts an exit handler that would hold up a restart."""


def run_exit_handlers() -> None:
    """Run the `atexit` handlers and finalizers, and close the open files. Call this only from the main thread.

    Unlike Python, this waits for no thread, and interrupts handlers that hang.
    """
    signal.signal(signal.SIGALRM, _interrupt)
    signal.setitimer(signal.ITIMER_REAL, END_S, LATE_HANDLER_S)
    try:
        for step in (stop_idle_executors, atexit._run_exitfuncs):
            with suppress(_TooSlow):
                step()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)  # The timer would survive `exec`, and kill the new program.
    close_files()
    flush_output()


def _interrupt(_number: int, _frame: FrameType | None) -> NoReturn:
    raise _TooSlow(f"the exit handlers have not finished within {END_S:g} s")

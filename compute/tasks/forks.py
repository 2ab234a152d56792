"""Protection against tasks that call `os.fork`.

The child inherits the worker's connections. If it returned into the pool's code, it would complete the job and take the
next one. So the child exits as soon as it leaves the user's code.
"""

import os
import signal
import sys
import traceback
from types import TracebackType
from typing import NoReturn

from ...client.connection.forks import after_fork_in_child
from ..process.printing import flush_output

# How many forks separate this process from the original one. Comparing pids would fail, because simulations patch
# os.getpid().
_forks = 0


def _after_fork_in_child() -> None:
    global _forks
    _forks += 1


after_fork_in_child(_after_fork_in_child)


def generation() -> int:
    """Return a number that differs between a process and the children that it forks."""
    return _forks


class OnlyParent:
    """A context manager for user code.

    A child process that is forked inside the block exits at the end of the block.
    """

    __slots__ = ("_forks",)

    def __enter__(self) -> None:
        self._forks = _forks

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        if _forks != self._forks:
            end_child(error)


def end_child(error: BaseException | None) -> NoReturn:
    """Exit a forked child process that has left the user's code, with or without an exception.

    The exit code and the printed message are those that Python would produce for an uncaught `error`.
    """
    code = 0
    if isinstance(error, SystemExit):
        if isinstance(error.code, int):
            code = error.code
        elif error.code is None:
            code = 0
        else:
            code = 1
        if isinstance(error.code, str):
            sys.stderr.write(f"{error.code}\n")
    elif error is not None:
        traceback.print_exception(error)
        code = 128 + signal.SIGINT if isinstance(error, KeyboardInterrupt) else 1

    flush_output()
    os._exit(code & 0xFF)

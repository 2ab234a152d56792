"""Tasks that fork.

The child has the connections of its process. If it got back into the code of the pool, its end would count as that of
the job, and it would take the next one. So it ends where the code of the user ends, as any other Python process does.
"""

from __future__ import annotations

import os
import signal
import sys
import traceback
from types import TracebackType
from typing import NoReturn

from ...client.connection.forks import after_fork_in_child
from ..process.printing import flush_output

_forks = 0  # that lead to this process. `penstock simulate` lets os.getpid() say something else


def _after_fork_in_child() -> None:
    global _forks
    _forks += 1


after_fork_in_child(_after_fork_in_child)


class OnlyParent:
    """Call code of a user in this block: a process that was forked there does not leave it."""

    __slots__ = ("_forks",)

    def __enter__(self) -> None:
        self._forks = _forks

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        if _forks != self._forks:
            _end_child(error)


def _end_child(error: BaseException | None) -> NoReturn:
    code = 0
    if isinstance(error, SystemExit):
        code = error.code if isinstance(error.code, int) else 0 if error.code is None else 1
        if isinstance(error.code, str):
            sys.stderr.write(f"{error.code}\n")
    elif error is not None:
        traceback.print_exception(error)
        code = 128 + signal.SIGINT if isinstance(error, KeyboardInterrupt) else 1
    flush_output()
    os._exit(code & 0xFF)

"""Keeps track of the child processes of the user's code, since later calls may use them without starting them."""

import os
from itertools import islice
from typing import Final

from ...common.system import system

# Open MPI starts one of these daemons in a process that no launcher has started. They do no work for a call.
_MPI_DAEMONS: Final = ("orted", "prte")


class Children:
    """Says whether a child may work for a call. Set `may_exist` before the user's code starts a process."""

    def __init__(self) -> None:
        self.may_exist = _has_working_child()

    def is_any_running(self) -> bool:
        return self.may_exist and _has_working_child()


def _has_working_child() -> bool:
    if not system.has_children():
        return False
    descendants = [*islice(system.with_descendants([os.getpid()]), 1, None)]
    return not descendants or not all(map(_is_idle, descendants))  # Some kernels do not list children.


def _is_idle(pid: int) -> bool:
    """Return whether a process has exited, is a daemon of MPI, or is the resource tracker of `multiprocessing`."""
    argv = system.command_line(pid)
    if not any(argv):
        return True
    return os.path.basename(argv[0]) in _MPI_DAEMONS or ".resource_tracker import main" in argv[-1]

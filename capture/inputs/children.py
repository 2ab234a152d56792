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
    return not descendants or not all(map(_is_helper, descendants))  # Some kernels do not list children.


def _is_helper(pid: int) -> bool:
    """Return whether a process is a daemon of MPI, or the resource tracker that a lock of `multiprocessing` starts."""
    argv = system.command_line(pid) or [""]
    return os.path.basename(argv[0]) in _MPI_DAEMONS or ".resource_tracker import main" in argv[-1]

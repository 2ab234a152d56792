"""Makes a program fail whose messages were not stored. Python gives exit handlers no way to set the exit code."""

import os
import sys
from itertools import pairwise
from typing import NoReturn

from ..common import own_main
from ..common.system import system


def fail_script() -> None:
    """Make the exit code 1, and let all other clean-up run. Call this from an exit handler.

    The codes of Penstock's own commands and workers have meanings of their own, and stay unchanged.
    """
    # An MPI rank runs as `python -m mpi4py -m MODULE`, so its main module is not Penstock's.
    is_own_module = any(option == "-m" and name.startswith("penstock.") for option, name in pairwise(sys.orig_argv))
    if not (is_own_module or own_main.may_repeat_command()):
        system.fail_at_exit()


def fail_child() -> None:
    """Do the same for a child of `multiprocessing`. A forked child ends with `os._exit`, and others as scripts do."""
    exit_directly = os._exit

    def exit_with_failure(status: int) -> NoReturn:
        exit_directly(status or 1)

    os._exit = exit_with_failure
    system.fail_at_exit()

"""A wrapper that runs a module like `python -m MODULE ARGUMENTS`, but exits when `up` exits.

Run it as `python -m shared.program MODULE ARGUMENTS`. No process may be left behind if `up` is killed or its terminal
is closed, so `up` passes its process id to its children in an environment variable. Their own children inherit the
variable, and may therefore outlive their parents, but not `up`.
"""

import os
import runpy
import sys
import time
from threading import Thread

from penstock.compute.process.process_table import started_ticks

UP_PID = "EXAMPLES_UP_PID"
LOOK_S = 0.1  # Seconds between checks of whether `up` is still running.


def end_with(pid: int) -> None:
    """Make this process exit soon after the process `pid` exits, for whatever reason."""
    started = started_ticks(pid)
    if started is None:
        os._exit(1)

    def watch() -> None:
        while started_ticks(pid) == started:
            time.sleep(LOOK_S)
        os._exit(1)

    Thread(target=watch, name="end with up", daemon=True).start()


if __name__ == "__main__":
    if UP_PID in os.environ:  # The variable is not set if the program was started by hand.
        end_with(int(os.environ[UP_PID]))
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)

"""Notices that a signal to all processes has ended a task's subprocess, so that its output may be cut off.

Slurm, PBS and systemd send such signals. A worker survives them, and a task that ignores an exit code or catches the
error would then return or save a wrong value.
"""

from __future__ import annotations

import math
import os
import signal
import sys
import time
from typing import Final

from ...peers.errors import Interrupted

APART_S: Final = 0.5  # One signal reaches all processes within this time.
# Slurm may signal a subprocess before its parent. So in a batch job, a result is held back for a share of the time
# since the previous exit of a subprocess, within these bounds.
HELD_SHARE, HELD_MIN_S, HELD_MAX_S = 0.05, 0.01, 0.2


class Signals:
    """The signals that a process has received during one call."""

    _exit_s = time.monotonic()  # The class has the latest exit of any call's subprocess.

    def __init__(self) -> None:
        self._own_exit_s = self._notice_until_s = self._held_until_s = -math.inf
        self._name, self._usage = "", 0
        self._is_hit = False

    def note(self, number: int) -> None:
        """Note SIGCHLD, or one of the signals of a batch system."""
        now_s = time.monotonic()
        if (name := signal.Signals(number).name) == "SIGCHLD":
            if "SLURM_JOB_ID" in os.environ or "PBS_JOBID" in os.environ:
                self._held_until_s = now_s + min(HELD_MAX_S, max(HELD_MIN_S, HELD_SHARE * (now_s - Signals._exit_s)))
            self._own_exit_s = Signals._exit_s = now_s
            self._is_hit |= now_s < self._notice_until_s
        elif self._name != "SIGTERM":
            # A program may take its time to stop after SIGTERM. If it survives another signal, it goes on.
            self._notice_until_s = math.inf if name == "SIGTERM" else now_s + APART_S
            self._name, self._usage = name, _usage_of_children()
            self._held_until_s = now_s + HELD_MAX_S  # A pipe closes before SIGCHLD arrives.
            self._is_hit |= now_s < self._own_exit_s + APART_S

    def check(self) -> None:
        """Raise Interrupted if a subprocess has exited at or after such a signal."""
        if (wait_s := self._held_until_s - time.monotonic()) > 0:
            time.sleep(wait_s)
        # In another thread than the main one, the handler of SIGCHLD may not have run yet.
        if self._is_hit or (self._name == "SIGTERM" and self._usage != _usage_of_children()):
            raise Interrupted(f"{self._name} has ended a subprocess, whose output may be incomplete")


def _usage_of_children() -> int:
    """Return a number that grows whenever this process has waited for a subprocess."""
    if sys.platform == "win32":
        return 0
    import resource

    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_minflt

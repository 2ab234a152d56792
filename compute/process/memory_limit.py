"""Explains a death by the memory limit of a Slurm job, which Slurm itself tells only the job's output file.

Slurm enforces the limit in one of two ways. With a control group, the kernel kills the largest process and counts that.
With `OverMemoryKill`, Slurm adds up the memory of all processes now and then, and kills the whole pool. The pool then
kills the largest job itself, because afterwards nobody could tell which job was to blame.
"""

import math
import os
import re
import signal
import subprocess
import time
from collections.abc import Collection
from contextlib import suppress
from functools import cached_property
from typing import Final

from ...common.system import system
from ...common.units import size_text
from .resources import ROOT, SLURM_MEMORY, cgroups_of, memory_of

# The memory is measured every POLL_INTERVAL_S, or less often if measuring is slow (see PAUSE_FACTOR).
POLL_INTERVAL_S = 0.1
PAUSE_FACTOR = 50
WARN_SHARE: Final = 0.85  # Above this part of the limit, the running jobs get a note, in case the whole pool is killed.
WARN_INTERVAL_S: Final = 60.0


class MemoryLimit:
    """The limit of this pool's Slurm job on this node.

    `next_check_s` is when `check` is due, and infinite without a limit.
    """

    def __init__(self) -> None:
        self._limit_bytes = memory_of(os.environ)
        is_limited = any(os.environ.get(name, "0") != "0" for name, _ in SLURM_MEMORY)
        self.next_check_s = 0.0 if is_limited and "SLURM_JOB_ID" in os.environ else math.inf
        self._kills = _count_kernel_kills()
        self._has_killed = False
        self._next_warning_s = 0.0

    def check(self, roots: Collection[int]) -> str:
        """Measure the pool's memory, and return a note for the running jobs, or "".

        If Slurm is about to kill the pool, first kill the largest process tree among `roots`.
        """
        started_s = time.monotonic()
        pids = [*system.with_descendants([os.getpid()])]
        used_bytes = sum(map(system.resident_bytes, pids))

        warning = ""
        # Ask Slurm how it enforces the limit only once half of the memory is used, since that starts a process.
        if used_bytes > self._limit_bytes / 2 and "overmemorykill" in self._enforcement:
            # Slurm would kill the whole pool. It never measures more than the resident sizes, so check those first.
            if used_bytes > self._limit_bytes:
                self._kill_largest_if_over(roots, pids)
        elif used_bytes > WARN_SHARE * self._limit_bytes and started_s >= self._next_warning_s:
            self._next_warning_s = started_s + WARN_INTERVAL_S
            # Resident sizes count shared memory in every process, so confirm with proportional sizes.
            if (used_bytes := sum(map(system.proportional_bytes, pids))) > WARN_SHARE * self._limit_bytes:
                warning = f"the jobs on this node use {size_text(used_bytes)} of memory, and {self._limit_text}"

        # Check less often if measuring is slow, but at least once a second.
        self.next_check_s = time.monotonic() + min(
            1.0, max(POLL_INTERVAL_S, PAUSE_FACTOR * (time.monotonic() - started_s))
        )
        return warning

    def _kill_largest_if_over(self, roots: Collection[int], pids: list[int]) -> None:
        """Kill the largest process tree among `roots` if the pool's `pids` exceed the limit as Slurm measures them."""
        # With the settings UsePSS and NoShare, Slurm does not count shared memory in full.
        measure = system.proportional_bytes if re.search("usepss|noshare", self._enforcement) else system.resident_bytes
        trees = {root: [*system.with_descendants([root])] for root in roots}
        if trees and sum(map(measure, pids)) > self._limit_bytes:
            self._has_killed = True
            largest_tree = max(trees.values(), key=lambda tree: sum(map(measure, tree)))
            for pid in largest_tree:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def why_killed(self) -> str:
        """Return the end of a sentence about a process that has just died, or "" if the limit has not killed it."""
        has_killed = self._has_killed
        self._has_killed = False
        if not has_killed:
            if (kills := _count_kernel_kills()) <= self._kills:
                return ""
            self._kills = min(kills, self._kills + 1)
        return f", because the jobs on this node have run out of memory: {self._limit_text}"

    @property
    def _limit_text(self) -> str:
        owner = "the Slurm job's" if "SLURM_JOB_ID" in os.environ else "the pool's"
        return f"{owner} memory limit is {size_text(self._limit_bytes)}; raise it, or give the jobs the option memory"

    @cached_property
    def _enforcement(self) -> str:
        """Slurm's setting JobAcctGatherParams in lower case, or "" if it cannot be read."""
        with suppress(OSError, subprocess.SubprocessError):
            config = subprocess.run(["scontrol", "show", "config"], capture_output=True, text=True, timeout=5).stdout
            return "".join(re.findall(r"(?m)^jobacctgatherparams.*", config.lower()))
        return ""


def _count_kernel_kills() -> int:
    """Return how many processes of this process's control group the kernel has killed for lack of memory."""
    for directory in cgroups_of("memory", ROOT):
        for name in ("memory.events", "memory.oom_control"):  # These are the files of version 2 and version 1.
            with suppress(OSError):
                return sum(map(int, re.findall(r"(?m)^oom_kill (\d+)", (directory / name).read_text())))
    return 0

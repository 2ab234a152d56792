"""Notices that a signal to all processes has reached a task's subprocess, whose output may then be cut off.

Slurm, PBS and systemd send such signals. A worker survives them, and a task that ignores an exit code or catches the
error would then return or save a wrong value.

The subprocess may be gone before the worker handles its own signal, so the meter's thread watches the subprocesses.
A handler for SIGCHLD would be simpler, but would interrupt calls such as `poll` in compiled code.
"""

from __future__ import annotations

import math
import os
import re
import signal
import sys
import time
from contextlib import suppress
from resource import RUSAGE_CHILDREN, getrusage
from typing import Any, Final

from ...common.audit_hook import listen
from ...common.system import system
from ..process.job_meter import meter
from .current_job import Running, open_calls
from .ending import pool_stop
from .own_handlers import HELD_MAX_S, HELD_MIN_S, HELD_SHARE, HandlerWatch

STARTS: Final = ("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "os.forkpty")
APART_S: Final = 0.5  # One signal reaches all processes within this time.
# This matches an argument in the command line of Penstock's own processes.
_OF_POOLS: Final = re.compile(r"\bpenstock(\.\w|$)|/program_runner\.py$")


class SubprocessWatch:
    """Sets `Running.signal` for the calls whose subprocesses a signal has reached. Create only one in a process."""

    def __init__(self) -> None:
        self._is_in_batch_job = "SLURM_JOB_ID" in os.environ or "PBS_JOBID" in os.environ
        self._usage, self._processes = _usage_of_children(), set[int]()
        self._orphans: dict[int, int] = {}  # the start times of the processes that subprocesses have left running
        self._searched_s = time.monotonic()  # No search is needed until a subprocess has exited.
        # The latest times at which a subprocess was started, was known to exist, and was found to have exited.
        self._start_s = self._alive_s = self._exit_s = -math.inf
        self._warning = "", -math.inf  # The latest signal other than SIGTERM, and its time.
        self._warned: list[Running] = []  # The calls that had a subprocess at that time.
        self._is_watching = self._is_deaf = self._is_terminated = False

        self._handlers = HandlerWatch(self.note)
        if self._is_in_batch_job:
            Running.check_value = self._handlers.check
        listen(STARTS, self._started)
        meter.also = self._sample

    def _sample(self) -> None:
        if self._is_in_batch_job:
            self._handlers.look(_calls())
        self._look()

    def note(self, number: int, frame: object) -> None:
        """Handle a signal of a batch system. Unlike SIGTERM, the others interrupt only if a subprocess exits."""
        self._handlers.noted_s[number] = time.monotonic()
        self._look()
        if number == signal.SIGTERM:
            self._terminated()
        else:
            self._look_at_warning(number, time.monotonic())

    def _look_at_warning(self, number: int, at_s: float) -> None:
        if number and at_s > self._warning[1] + APART_S:  # The pool reports the same signal as the handler.
            self._warned = _calls() if at_s < self._alive_s + APART_S else []
            self._warning = signal.Signals(number).name, at_s
            for call in self._warned:
                call.await_signal = self._hold
        if abs(self._exit_s - self._warning[1]) < APART_S:
            for call in self._warned:
                call.signal = self._warning[0]

    def _started(self, event: str, event_args: tuple[Any, ...]) -> None:
        if _calls() or not open_calls:
            self._note_start()
            self._is_watching = True

    def _note_start(self) -> None:
        self._look_at_warning(*pool_stop.warning())  # An earlier signal does not concern the new subprocess.
        self._start_s = self._alive_s = time.monotonic()
        for call in _calls():
            call.await_signal = self._hold
        self._look_at_handler()

    def _look(self) -> None:
        now_s = time.monotonic()
        # The start methods "spawn" and "forkserver" raise no audit event, and the latter makes grandchildren.
        processes = {*map(id, [*getattr(sys.modules.get("multiprocessing.process"), "_children", ())])}
        if processes - self._processes:
            self._note_start()
        elif self._processes:
            self._alive_s = now_s
        self._processes = processes

        self._look_at_orphans(now_s)
        if (usage := _usage_of_children()) != self._usage:
            self._usage = usage
            self._alive_s = now_s
            self._exit_s = now_s
        elif self._is_watching and system.has_children():
            self._alive_s = now_s
        elif now_s > self._alive_s + APART_S:
            self._is_watching = self._is_deaf = False

        self._look_at_warning(*pool_stop.warning())
        self._look_at_handler()
        if self._is_deaf and self._is_in_batch_job and not self._is_terminated and pool_stop.deadline_s() < math.inf:
            self._terminated()

    def _look_at_orphans(self, now_s: float) -> None:
        """Follow the processes that run in the background, as after `os.system("solver &")`."""
        if self._searched_s <= self._exit_s < now_s - APART_S / 2:
            self._searched_s, self._orphans = now_s, _orphans(self._is_in_batch_job)
        if previous_orphans := self._orphans:
            self._alive_s, self._orphans = (
                now_s,
                {pid: start for pid, start in previous_orphans.items() if _start_of(pid) == start},
            )
            if self._orphans != previous_orphans:
                self._exit_s = now_s

    def _look_at_handler(self) -> None:
        """Record whether the task handles SIGTERM itself. Only the stop of the pool shows that signal then."""
        self._is_deaf |= signal.getsignal(signal.SIGTERM) != self.note

    def _terminated(self) -> None:
        self._is_terminated = True
        if time.monotonic() < self._alive_s + APART_S:
            for call in _calls():
                call.signal = "SIGTERM"

    def _hold(self) -> None:
        self._look()
        if self._is_in_batch_job:
            delay_s = HELD_MAX_S if self._is_deaf else HELD_SHARE * (self._alive_s - self._start_s)
            time.sleep(max(0.0, self._alive_s + min(HELD_MAX_S, max(HELD_MIN_S, delay_s)) - time.monotonic()))
            self._look()
        for call in [
            warned_call for warned_call in self._warned if warned_call in open_calls and not warned_call.signal
        ]:
            call.distrust(f"{self._warning[0]} has reached a subprocess")


def _calls() -> list[Running]:
    """Return the running calls except commands, for which the exit code decides."""
    return [call for call in open_calls if not call.polls_notices]


def _orphans(has_daemons: bool) -> dict[int, int]:
    """Return the start times of the other processes in this worker's group, by pid.

    A daemon leaves that group, and nothing shows who has started it. So `has_daemons` adds all of the user's programs
    that are younger than this process, and that one of its ancestors may have adopted.
    """
    worker_pid = os.getpid()
    start_by_pid = {}
    ancestors = [os.getppid()]
    worker_start = _start_of(worker_pid)
    while has_daemons and (parent := system.parent_of(ancestors[-1])):
        ancestors.append(parent)

    for pid in {*system.pids()} - {worker_pid}:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, 0)
            is_adopted = has_daemons and system.parent_of(pid) in ancestors
            arguments = (
                argument for process_id in (pid, os.getpgid(pid)) for argument in system.command_line(process_id)
            )
            is_daemon = is_adopted and not any(
                map(_OF_POOLS.search, arguments)
            )  # Other workers follow their own groups.
            if (is_daemon or os.getpgid(pid) == worker_pid) and (start := _start_of(pid)) >= worker_start:
                start_by_pid[pid] = start
    return start_by_pid


def _start_of(pid: int) -> int:
    with suppress(PermissionError):
        return system.started(pid) or -1
    return -1


def _usage_of_children() -> int:
    """Return a number that grows whenever this process has waited for a subprocess."""
    return getrusage(RUSAGE_CHILDREN).ru_minflt

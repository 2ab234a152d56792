"""Notices that a signal to all processes has reached a task's subprocess, whose output may then be cut off.

Slurm, PBS and systemd send such signals. A worker survives them, and a task that ignores an exit code or catches the
error would then return or save a wrong value.

The subprocess may be gone before the worker handles its own signal, so the meter's thread watches the subprocesses.
A handler for SIGCHLD would be simpler, but would interrupt calls such as `poll` in compiled code.

A "warning" is such a signal other than SIGTERM. An "orphan" is a process that a subprocess has left running.
"""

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
from .own_handlers import DELAY_FRACTION, DELAY_MAX_S, DELAY_MIN_S, HandlerWatch

START_EVENTS: Final = ("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "os.forkpty")
SIGNAL_SPREAD_S: Final = 0.5  # One signal reaches all processes within this time.
# This matches an argument in the command line of Penstock's own processes.
_PENSTOCK_ARGUMENT: Final = re.compile(r"\bpenstock(\.\w|$)|/program_runner\.py$")


class SubprocessWatch:
    """Sets `Running.signal` for the calls whose subprocesses a signal has reached. Create only one in a process."""

    def __init__(self) -> None:
        """Start watching for new subprocesses, and poll them whenever the meter's thread takes a sample."""
        self._is_in_batch_job = "SLURM_JOB_ID" in os.environ or "PBS_JOBID" in os.environ
        # The last value of `_read_child_usage`, and the ids of the known `multiprocessing` process objects.
        self._usage = _read_child_usage()
        self._processes = set[int]()
        self._orphans: dict[int, int] = {}  # the start times of the processes that subprocesses have left running
        self._searched_s = time.monotonic()  # No search is needed until a subprocess has exited.
        # The latest times at which a subprocess was started, was known to exist, and was found to have exited.
        self._start_s = self._alive_s = self._exit_s = -math.inf
        self._warning_name = ""  # The latest signal other than SIGTERM.
        self._warning_s = -math.inf  # The time of that signal.
        self._warned_calls: list[Running] = []  # The calls that had a subprocess at that time.
        # Whether a subprocess may be running, whether the task has its own SIGTERM handler, and whether SIGTERM has
        # come.
        self._is_watching = self._task_handles_sigterm = self._is_terminated = False

        self._handlers = HandlerWatch(self.on_signal)
        if self._is_in_batch_job:
            Running.check_value = self._handlers.check
        listen(START_EVENTS, self._on_start_event)
        meter.before_sample = self._sample

    def _sample(self) -> None:
        if self._is_in_batch_job:
            self._handlers.sample(_list_task_calls())
        self._poll()

    def on_signal(self, number: int, frame: object) -> None:
        """Handle a signal of a batch system. Unlike SIGTERM, the others interrupt only if a subprocess exits."""
        self._handlers.received_s[number] = time.monotonic()
        self._poll()
        if number == signal.SIGTERM:
            self._record_sigterm()
        else:
            self._check_warning(number, time.monotonic())

    def _check_warning(self, number: int, at_s: float) -> None:
        """Record a warning that came at `at_s`, unless `number` is 0. Mark the calls whose subprocess it has ended."""
        if number and at_s > self._warning_s + SIGNAL_SPREAD_S:  # The pool reports the same signal as the handler.
            had_subprocess = at_s < self._alive_s + SIGNAL_SPREAD_S
            self._warned_calls = _list_task_calls() if had_subprocess else []
            # Set both together, because a signal handler or the meter's thread may run this method at any time.
            self._warning_name, self._warning_s = signal.Signals(number).name, at_s
            for call in self._warned_calls:
                call.await_signal = self._wait_for_signal

        has_ended_subprocess = abs(self._exit_s - self._warning_s) < SIGNAL_SPREAD_S
        if has_ended_subprocess:
            for call in self._warned_calls:
                call.signal = self._warning_name

    def _on_start_event(self, event: str, event_args: tuple[Any, ...]) -> None:
        """Start watching when a subprocess starts, unless only commands are running."""
        if _list_task_calls() or not open_calls:
            self._record_start()
            self._is_watching = True

    def _record_start(self) -> None:
        self._check_warning(*pool_stop.warning())  # An earlier signal does not concern the new subprocess.
        self._start_s = self._alive_s = time.monotonic()
        for call in _list_task_calls():
            call.await_signal = self._wait_for_signal
        self._check_sigterm_handler()

    def _poll(self) -> None:
        """Update when subprocesses were last alive or have exited, and set `Running.signal` if a signal came then."""
        now_s = time.monotonic()
        # The start methods "spawn" and "forkserver" raise no audit event, and the latter makes grandchildren.
        processes = {*map(id, [*getattr(sys.modules.get("multiprocessing.process"), "_children", ())])}
        if processes - self._processes:
            self._record_start()
        elif self._processes:
            self._alive_s = now_s
        self._processes = processes

        # Look for subprocesses that have exited or are still running.
        self._poll_orphans(now_s)
        # The usage changes whenever this process has waited for a subprocess, so a change means that one has exited.
        if (usage := _read_child_usage()) != self._usage:
            self._usage = usage
            self._alive_s = now_s
            self._exit_s = now_s
        elif self._is_watching and system.has_children():
            self._alive_s = now_s
        elif now_s > self._alive_s + SIGNAL_SPREAD_S:
            self._is_watching = self._task_handles_sigterm = False

        # Compare these times with the signals. If the task handles SIGTERM itself, only the pool's stop shows that
        # signal.
        self._check_warning(*pool_stop.warning())
        self._check_sigterm_handler()
        if (
            self._task_handles_sigterm
            and self._is_in_batch_job
            and not self._is_terminated
            and pool_stop.deadline_s() < math.inf
        ):
            self._record_sigterm()

    def _poll_orphans(self, now_s: float) -> None:
        """Follow the processes that run in the background, as after `os.system("solver &")`."""
        # Search once after each exit of a subprocess, a short while later.
        if self._searched_s <= self._exit_s < now_s - SIGNAL_SPREAD_S / 2:
            self._orphans = _find_orphans(self._is_in_batch_job)
            self._searched_s = now_s

        # Forget the processes that are gone, and count that as an exit. A pid with a new start time was reused.
        if previous_orphans := self._orphans:
            self._orphans = {pid: start for pid, start in previous_orphans.items() if _read_start_time(pid) == start}
            self._alive_s = now_s
            if self._orphans != previous_orphans:
                self._exit_s = now_s

    def _check_sigterm_handler(self) -> None:
        """Record whether the task handles SIGTERM itself. Only the stop of the pool shows that signal then."""
        self._task_handles_sigterm |= signal.getsignal(signal.SIGTERM) != self.on_signal

    def _record_sigterm(self) -> None:
        self._is_terminated = True
        if time.monotonic() < self._alive_s + SIGNAL_SPREAD_S:
            for call in _list_task_calls():
                call.signal = "SIGTERM"

    def _wait_for_signal(self) -> None:
        """Wait briefly for a signal that is on its way, before a call that has used subprocesses returns a value.

        If a signal has reached a call's subprocess without ending it, keep the result of that call from being reused.
        """
        self._poll()
        if self._is_in_batch_job:
            # Wait for a fraction of the subprocess's run time, within limits, counted from when it was last alive.
            delay_s = DELAY_MAX_S if self._task_handles_sigterm else DELAY_FRACTION * (self._alive_s - self._start_s)
            deadline_s = self._alive_s + min(DELAY_MAX_S, max(DELAY_MIN_S, delay_s))
            time.sleep(max(0.0, deadline_s - time.monotonic()))
            self._poll()
        # `_warned_calls` had a subprocess when the latest warning came. A call's `signal` is set if that has exited.
        surviving_calls = [
            warned_call for warned_call in self._warned_calls if warned_call in open_calls and not warned_call.signal
        ]
        for call in surviving_calls:
            call.distrust(f"{self._warning_name} has reached a subprocess")


def _list_task_calls() -> list[Running]:
    """Return the running calls except commands, for which the exit code decides."""
    return [call for call in open_calls if not call.polls_notices]


def _find_orphans(include_daemons: bool) -> dict[int, int]:
    """Return the start times of the other processes in this worker's group, by pid.

    A daemon leaves that group, and nothing shows who has started it. So `include_daemons` adds all of the user's
    programs that are younger than this process, and that one of its ancestors may have adopted.
    """
    worker_pid = os.getpid()
    start_by_pid = {}
    ancestors = [os.getppid()]
    worker_start = _read_start_time(worker_pid)
    while include_daemons and (parent := system.parent_of(ancestors[-1])):
        ancestors.append(parent)

    for pid in {*system.pids()} - {worker_pid}:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, 0)  # This raises an exception for a process that is gone, or that belongs to another user.
            is_adopted = include_daemons and system.parent_of(pid) in ancestors
            # Penstock's own processes and their groups are no daemons, because other workers follow their own groups.
            arguments = (
                argument for process_id in (pid, os.getpgid(pid)) for argument in system.command_line(process_id)
            )
            is_daemon = is_adopted and not any(map(_PENSTOCK_ARGUMENT.search, arguments))
            if (is_daemon or os.getpgid(pid) == worker_pid) and (start := _read_start_time(pid)) >= worker_start:
                start_by_pid[pid] = start
    return start_by_pid


def _read_start_time(pid: int) -> int:
    with suppress(PermissionError):
        return system.read_start_ticks(pid) or -1
    return -1


def _read_child_usage() -> int:
    """Return a number that grows whenever this process has waited for a subprocess."""
    return getrusage(RUSAGE_CHILDREN).ru_minflt

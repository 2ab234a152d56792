"""The setup that a pool's processes do at startup, before any work."""

import ctypes
import faulthandler
import os
import signal
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from types import FrameType

from ...common.system import system
from .printing import print_whole_lines
from .resources import cores_of
from .stacks import write_handled_error
from .threads import NUMBA_VARIABLE, THREAD_VARIABLES

# Constants from glibc's malloc.h.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
# Ctrl-C, and the signals with which Slurm or PBS warns that the time of the batch job is nearly up.
NOTICES = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2})
# Users may choose these signals as such a warning too. Workers survive them, but their subprocesses may stop early.
WARNINGS = (signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGURG)
# The warnings that would kill a process without a handler, although nobody wants it to stop.
FATAL_WARNINGS = (signal.SIGUSR1, signal.SIGUSR2)
Handler = Callable[[int, FrameType | None], None]


def prepare_process(stack_file: Path, on_notice: Handler, on_signal: Handler, parent: int | None = None) -> None:
    """Set up an MPI rank or a worker process.

    The process exits with its parent, and its subprocesses exit with it. It prints whole lines, and keeps freed memory.
    It ignores Ctrl-C and the signals of batch systems, because the supervisor also receives them and shuts this process
    down cleanly. The handler `on_signal` learns of these signals.

    If the process crashes with a signal such as SIGSEGV, or receives STACK_SIGNAL, it dumps its Python stack to
    `stack_file`. STACK_SIGNAL is then passed on to the handler `on_notice`.
    """
    system.die_with_parent(parent)
    if os.getpgrp() == os.getpid():
        # This process leads its process group, so the group holds its subprocesses.
        system.kill_group_on_exit()

    file = stack_file.open("wb", buffering=0)  # The file stays open, because a crashing process cannot open files.
    faulthandler.enable(file)

    def handle_notice(number: int, frame: FrameType | None) -> None:
        write_handled_error(file, sys.exception())
        on_notice(number, frame)

    # On STACK_SIGNAL, `faulthandler` first dumps the stack, and then calls `handle_notice`.
    signal.signal(system.STACK_SIGNAL, handle_notice)
    faulthandler.register(system.STACK_SIGNAL, file, all_threads=False, chain=True)
    signal.siginterrupt(system.STACK_SIGNAL, True)  # Otherwise a blocking system call would just continue.

    print_whole_lines()
    keep_freed_memory()
    _ignore_notices(on_signal)


def _ignore_notices(on_signal: Handler) -> None:
    """Ignore SIGINT, SIGTERM and the signals of Slurm's `--signal` option, which Slurm sends to all processes of a job.

    These signals are listed in NOTICES. A task's subprocesses must still react to them. So this installs `on_signal`
    instead of SIG_IGN, because a handler is not inherited across exec, and it restores the default in forked children.
    The signals are blocked during a fork, because the handler could otherwise swallow a signal that is meant for the
    new process.
    """

    def in_child() -> None:
        for number in NOTICES:
            if signal.getsignal(number) is on_signal:  # The task may have installed its own handler.
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, NOTICES)

    for number in NOTICES:
        signal.signal(number, on_signal)
    os.register_at_fork(
        before=lambda: signal.pthread_sigmask(signal.SIG_BLOCK, NOTICES),
        after_in_parent=lambda: signal.pthread_sigmask(signal.SIG_UNBLOCK, NOTICES),
        after_in_child=in_child,
    )


def ignore(_number: int, _frame: FrameType | None) -> None:
    """Ignore a signal that is meant for the supervisor."""


def survive_warnings() -> None:
    """Survive the signals that Slurm can send before a time limit. Subprocesses still react to them."""
    for number in FATAL_WARNINGS:
        signal.signal(number, ignore)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, FATAL_WARNINGS)  # A pool blocks them while it starts a trial.


def without_threads_of_pbs(env: Mapping[str, str], ranks: int) -> dict[str, str]:
    """Return `env` without OMP_NUM_THREADS if PBS has set it, and every rank would take all the cores.

    PBS sets that variable and NCPUS in every job, by default to all the CPUs of the job on this host.
    """
    threads = env.get("OMP_NUM_THREADS", "")
    is_of_pbs = "PBS_JOBID" in env and threads == env.get("NCPUS") and threads.isdecimal()
    is_too_many = is_of_pbs and ranks > 1 and (int(threads) * ranks > cores_of() or int(threads) == ranks)
    return {name: value for name, value in env.items() if not (is_too_many and name == "OMP_NUM_THREADS")}


def share_cores(env: Mapping[str, str], ranks: int) -> dict[str, str]:
    """Return the thread-count variables that divide this host's cores among the ranks, unless `env` sets a count."""
    threads = env.get("OMP_NUM_THREADS", str(max(1, cores_of() // ranks)))
    outermost = threads.partition(",")[0]  # Only OpenMP understands a list with one number per nesting level.
    return dict.fromkeys((*THREAD_VARIABLES, NUMBA_VARIABLE), outermost) | {"OMP_NUM_THREADS": threads}


def keep_freed_memory() -> None:
    """Make glibc keep up to 64 MiB of freed memory for reuse.

    Otherwise glibc returns freed memory to the system and gets it back page by page. Packing a 1 MB array then took 2.3
    ms instead of 0.08 ms. Other C libraries have no such setting.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_TRIM_THRESHOLD, 64 << 20)
        mallopt(_M_MMAP_THRESHOLD, 32 << 20)

"""Lets a pool be process 1 of a container, where it inherits every orphan."""

import os
import signal
import sys
from typing import Final

SI_KERNEL: Final = 0x80  # A terminal has sent the signal, to all processes of the group.


def leave_process_one() -> None:
    """If this is process 1, return only in a child. The parent reaps orphans and forwards signals.

    Call this before any thread starts. The pool cannot reap orphans itself, because it would also take the exit codes
    of its own children from `subprocess`.
    """
    if sys.platform != "linux" or os.getpid() != 1:
        return

    signals = {signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT}
    signals |= {signal.SIGUSR1, signal.SIGUSR2}
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    if not (child := os.fork()):
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
        return

    while True:
        info = signal.sigwaitinfo(signals)
        if info.si_signo != signal.SIGCHLD and info.si_code != SI_KERNEL:
            os.kill(child, info.si_signo)
        # Reap all processes that have exited. `waitpid` returns a pid and a status, with the pid 0 if none is left.
        while (wait_result := os.waitpid(-1, os.WNOHANG))[0]:
            if wait_result[0] == child:
                code = os.waitstatus_to_exitcode(wait_result[1])
                # Exit as the child did. A negative code is a signal, which shells report as 128 plus its number.
                os._exit(code if code >= 0 else 128 - code)

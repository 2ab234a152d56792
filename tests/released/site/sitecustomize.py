"""Adds `os.pidfd_open`, which the examples of 0.2.0 call, and which the Pythons of conda-forge lack."""

import os

SYS_PIDFD_OPEN = 434  # The number is the same on all architectures.


def pidfd_open(pid, flags=0):
    import ctypes

    descriptor = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, flags)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


vars(os).setdefault("pidfd_open", pidfd_open)

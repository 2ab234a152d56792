"""Resets the state of clients in the child of a fork, even if a server such as uWSGI forks without telling Python."""

import logging
import os
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from os import getpid  # A simulation replaces `os.getpid`, but has no forks.

_handlers: list[Callable[[], object]] = []
_pid = getpid()
_locks: dict[int, threading.Lock] = {}  # Each process has its own, because a thread of the parent may have held one.


def after_fork_in_child(handler: Callable[[], object]) -> None:
    """Register a function to run in the child after each fork."""
    _handlers.append(handler)


def notice_fork() -> None:
    """Run the registered functions if this process was forked since the last call."""
    global _pid
    pid = getpid()
    if pid != _pid:
        with _locks.setdefault(pid, threading.Lock()):
            if pid != _pid:  # Another thread may have run the handlers while this thread waited for the lock.
                with ExitStack() as stack:  # If one function raises an error, the others must still run.
                    for handler in reversed(_handlers):
                        stack.callback(handler)
                _pid = pid
        _locks.pop(pid, None)


def warn_of_unsafe_forks() -> None:
    """Log a warning if this is the master process of uWSGI, and uWSGI forks without calling Python's fork hooks.

    A new worker then waits forever if another thread, such as the client's, had the GIL during the fork.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid") or uwsgi.masterpid() != getpid():
        return
    if "py-call-uwsgi-fork-hooks" not in uwsgi.opt:
        logging.getLogger("penstock").warning(
            "a Penstock client has started its thread in the master process of uWSGI, so new workers can hang: "
            "start uWSGI with --py-call-uwsgi-fork-hooks or --lazy-apps, or do not connect during the import"
        )


if hasattr(os, "register_at_fork"):  # Windows has no fork.
    os.register_at_fork(after_in_child=notice_fork)

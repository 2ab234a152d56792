"""Hides from Penstock what Windows does not have, and macOS partly: `python -m kit.windows PROGRAM [ARGUMENT ...]`.

The standard library and the packages that Penstock needs are imported before, since theirs differ there.
"""

import fcntl
import os
import runpy
import select
import signal
import socket
import sys
from types import ModuleType
from typing import Any

import click.testing
import lmdb
import msgpack
import numpy
import rich.live
import zmq.utils.monitor

BEFORE = (click.testing, lmdb, msgpack, numpy, rich.live, zmq.utils.monitor)
MODULES = ("fcntl", "termios", "tty", "pty", "pwd", "grp", "resource", "syslog", "curses", "readline")
OS = (
    "register_at_fork fork forkpty eventfd pidfd_open sched_getaffinity sysconf set_blocking killpg getpgid setsid "
    "getuid geteuid getgid getegid waitid statvfs fchmod fchown chown mkfifo O_DIRECTORY O_CLOEXEC O_NONBLOCK"
)
SIGNALS = "SIGKILL SIGHUP SIGPIPE SIGCHLD SIGUSR1 SIGUSR2 SIGSTOP SIGCONT SIGTSTP SIGWINCH SIGQUIT SIGALRM SIGXFSZ"


def socketpair() -> tuple[socket.socket, socket.socket]:
    """As Python makes it where the system does not."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        one = socket.create_connection(listener.getsockname())
        return one, listener.accept()[0]


def select_of_windows(*arguments: Any) -> Any:
    """It knows no pipes."""
    for each in [each for some in arguments[:3] for each in some]:
        if os.readlink(f"/proc/self/fd/{each if isinstance(each, int) else each.fileno()}").startswith("pipe:"):
            raise OSError(10038, "An operation was attempted on something that is not a socket")
    return select_of_linux(*arguments)


select_of_linux = select.select
msvcrt = ModuleType("msvcrt")
vars(msvcrt).update(LK_LOCK=1, locking=lambda fd, mode, size: fcntl.lockf(fd, fcntl.LOCK_EX, size))


def hide() -> None:
    sys.modules.update(dict.fromkeys(MODULES, None), msvcrt=msvcrt)  # type: ignore[arg-type]  # None: it is missing
    for holder, names in ((os, OS), (signal, SIGNALS), (select, "poll epoll"), (socket, "AF_UNIX SO_PEERCRED")):
        for name in names.split():
            if hasattr(holder, name):
                delattr(holder, name)
    socket.socketpair = socketpair  # type: ignore[assignment]
    select.select = select_of_windows


if __name__ == "__main__":
    hide()
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")

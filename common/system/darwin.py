"""The operating system calls on macOS. `linux.py` documents each name, and the comments here say what differs.

This module has never run on a Mac. It uses calls that Linux has too wherever possible, so that the tests run the same
lines. Only F_FULLFSYNC and the two clocks are replaced in the tests.

Pools can supervise their processes less closely than on Linux:

- When a job's command exits, its process group is killed. A process that has left that group survives.
- If a pool is killed with SIGKILL, a task that holds the global interpreter lock runs until it releases the lock.
- If several MPI ranks exit at nearly the same time, the error may name the wrong rank.
- A job's peak memory is sampled, so a short peak can be missed.
"""

import errno
import fcntl
import hashlib
import logging
import os
import resource
import select
import signal
import socket
import stat
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Final

import psutil

from ..errors import InvalidArgument

HAS_PRCTL: Final = False
CAN_PREALLOCATE: Final = False
HAS_TCP_COUNTERS: Final = False
# These are mach_continuous_time and mach_absolute_time.
ELAPSED_CLOCK: Final[int] = getattr(time, "CLOCK_MONOTONIC_RAW", time.CLOCK_MONOTONIC)
AWAKE_CLOCK: Final[int] = getattr(time, "CLOCK_UPTIME_RAW", ELAPSED_CLOCK)
STACK_SIGNAL: Final = signal.SIGURG  # There are no real-time signals.
SOCKET_PATH_MAX: Final = 103
MAXRSS_BYTES: Final = 1

_F_FULLFSYNC: Final[int] = getattr(fcntl, "F_FULLFSYNC", 51)
_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY)
_FILES_MAX: Final = 10_240  # OPEN_MAX. The hard limit may be infinite, but the kernel allows fewer files.
_POLL_INTERVAL_S: Final = 0.1
_EXITS: Final = (os.CLD_EXITED, os.CLD_KILLED, os.CLD_DUMPED)

logger = logging.getLogger("penstock")


def require_linux(subject: str) -> None:
    raise InvalidArgument(
        f"{subject} needs Linux", "on macOS, Penstock is meant for development on one machine: `penstock up`"
    )


# -- files ------------------------------------------------------------------------------------------------------------


def sync(descriptor: int) -> None:
    # fsync leaves the data in the drive's cache. After an I/O error, a second flush could report a false success.
    try:
        fcntl.fcntl(descriptor, _F_FULLFSYNC)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        _warn_of_weak_sync()
        os.fsync(descriptor)


@cache
def _warn_of_weak_sync() -> None:
    logger.warning("this file system cannot flush the drive's cache, so a power cut can lose confirmed data")


def sync_data(descriptor: int) -> None:
    sync(descriptor)


def preallocate(descriptor: int, start: int, size: int) -> int:
    return errno.ENOTSUP


def allocate(descriptor: int, size: int) -> None:
    raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))


def mounts() -> list[tuple[str, str, str]]:
    return [(partition.mountpoint, partition.fstype, partition.opts) for partition in psutil.disk_partitions(all=True)]


def refresh_status(path: str) -> None:
    if os.path.isfile(path) or os.path.isdir(path):
        with suppress(OSError):  # The caller's own `stat` reports the problem.
            os.close(os.open(path, os.O_RDONLY))


def descriptors() -> list[int]:
    open_descriptors = []
    for descriptor in range(_FILES_MAX):
        with suppress(OSError):
            os.fstat(descriptor)
            open_descriptors.append(descriptor)
    return open_descriptors


def is_pipe(descriptor: int) -> bool:
    return stat.S_ISFIFO(os.fstat(descriptor).st_mode)


def file_limit(pid: int = 0) -> int:
    # Another process's limit cannot be read, but it is usually the same.
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return _FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, _FILES_MAX)


def event_descriptors() -> tuple[int, int]:
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    os.set_blocking(writer, False)
    return reader, writer


# -- the machine ------------------------------------------------------------------------------------------------------


def cores() -> int:
    return os.cpu_count() or 1


def affinity() -> set[int]:
    return set()


def namespace(kind: str) -> tuple[str, int]:
    return "", 0


def pid_space() -> str:
    # A laptop's host name changes with the network. The start time of a process tells it from those of earlier boots.
    return "macOS"


# -- processes --------------------------------------------------------------------------------------------------------


_leaders: Final[set[int]] = set()


def die_with_parent(parent: int | None = None) -> None:
    """Start a thread that kills this process when its parent exits.

    `parent` is the expected pid of the parent. If the parent has already exited, this process exits immediately. A task
    that holds the GIL delays the thread.
    """
    actual_parent = os.getppid()
    # Process 1 adopts the children of a process that has exited.
    is_orphan = actual_parent == 1 if parent is None else actual_parent != parent
    if is_orphan:
        os._exit(1)

    def watch() -> None:
        while os.getppid() == actual_parent:
            time.sleep(_POLL_INTERVAL_S)
        # After `kill_group_on_exit`, kill the whole process group.
        (os.killpg if os.getpid() in _leaders else os.kill)(os.getpid(), signal.SIGKILL)

    # The thread inherits the mask, so it never takes a signal that is meant for the main thread.
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        threading.Thread(target=watch, name="penstock parent", daemon=True).start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)


def kill_group_on_exit() -> None:
    # This covers only the exit of the parent. In all other cases, the parent kills the group.
    _leaders.add(os.getpid())


def volunteer_for_oom_kill() -> None:
    """Do nothing, because macOS has no such setting."""


def signal_parent_exit(number: int) -> bool:
    return False


def before_exec() -> Callable[[], None] | None:
    return None


def kill_group(pid: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):  # A group of zombies gives EPERM.
        os.killpg(pid, number)


def wait_for_exit(child: int) -> None:
    # macOS may also report a child that is only stopped.
    while (code := _waitid(os.P_PID, child, 0)) is not None and code not in _EXITS:
        time.sleep(_POLL_INTERVAL_S)


def wait_for_signal(blocked: Collection[int], timeout_s: float) -> int | None:
    if signal.sigpending().isdisjoint(blocked):
        time.sleep(timeout_s)
    pending = signal.sigpending().intersection(blocked)
    return signal.sigwait(pending) if pending else None


def fail_at_exit() -> None:
    import ctypes

    libc = ctypes.CDLL(None)
    register = libc["__cxa_atexit"]
    register(libc._exit, 1, None)
    register(libc.fflush, None, None)  # Later handlers run first.


def has_children() -> bool:
    return _waitid(os.P_ALL, 0, os.WNOHANG) is not None


def _waitid(kind: int, pid: int, options: int) -> int | None:
    """Return `si_code` without reaping the child, or None if there is no such child."""
    try:
        status = os.waitid(kind, pid, os.WEXITED | os.WNOWAIT | options)
    except ChildProcessError:
        return None
    return 0 if status is None else status.si_code  # With WNOHANG, a running child has no status.


def pids() -> list[int]:
    return list(psutil.pids())


def parent_of(pid: int) -> int | None:
    with suppress(psutil.Error):
        return int(psutil.Process(pid).ppid())
    return None


def read_start_ticks(pid: int) -> int | None:
    with suppress(psutil.NoSuchProcess):
        process = psutil.Process(pid)
        return None if process.status() == psutil.STATUS_ZOMBIE else int(100 * process.create_time())
    return None


def with_descendants(roots: Iterable[int]) -> Iterator[int]:
    for root in roots:
        yield root
        with suppress(psutil.Error):
            yield from (child.pid for child in psutil.Process(root).children(recursive=True))


def command_line(pid: int) -> list[str]:
    with suppress(psutil.Error):
        return list(psutil.Process(pid).cmdline())
    return []


def can_fork() -> bool:
    return False  # The system's libraries start threads, and may crash in a forked process.


def set_command_line(argv: Iterable[str]) -> None:
    require_linux("changing the command line")


def initial_environment() -> dict[str, str]:
    with suppress(psutil.Error):
        return dict(psutil.Process().environ())
    return {}


def has_open(pid: int, file: os.stat_result) -> bool:
    for path in open_paths(pid):
        with suppress(OSError):
            if os.path.samestat(os.stat(path), file):
                return True
    return False


def open_paths(pid: int) -> set[str]:
    # Files that are only mapped are not found.
    with suppress(psutil.Error):
        return {file.path for file in psutil.Process(pid).open_files()}
    return set()


# -- what processes use -----------------------------------------------------------------------------------------------


def cpu_and_memory(pid: int) -> tuple[int, int]:
    # macOS does not report the CPU time of another process's exited children.
    with suppress(psutil.Error):
        process = psutil.Process(pid)
        return int(1e9 * sum(process.cpu_times()[:4])), process.memory_info().rss
    return 0, 0


def resident_bytes(pid: int) -> int:
    with suppress(psutil.Error):
        return int(psutil.Process(pid).memory_info().rss)
    return 0


def proportional_bytes(pid: int) -> int:
    # Shared pages count in full.
    return resident_bytes(pid)


def peak_bytes(pid: int = 0) -> int:
    # Only the current size of another process is known.
    return resident_bytes(pid) if pid else MAXRSS_BYTES * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def reset_peak() -> bool:
    return False


# -- sockets ----------------------------------------------------------------------------------------------------------


def socket_identity(connection: socket.socket) -> int:
    # All TCP sockets have the inode 0.
    if connection.family == socket.AF_UNIX:
        return os.fstat(connection.fileno()).st_ino
    return hash((connection.getsockname(), connection.getpeername()))


def tcp_counters(connection: socket.socket) -> tuple[int, int] | None:
    # Without the counters, a client's unread requests have no limit. This is why a broker listens only on loopback.
    return None


def count_queued_bytes(connection: socket.socket) -> int:
    # The queue counts as either empty or full.
    poll = select.poll()
    poll.register(connection, select.POLLOUT)
    return 0 if poll.poll(0) else connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)


def peer_pid(connection: socket.socket) -> int | None:
    return None


class PeerUsers:
    # The kernel does not tell who has the other end of a TCP connection, so every connection counts as the owner's.
    # Only logins and the permissions of a socket file keep other users out.

    def find(self, connection: socket.socket) -> int | None:
        return os.geteuid()

    def close(self) -> None:
        pass


@contextmanager
def holding_name(name: str) -> Iterator[bool]:
    """Hold a name within the block, by binding a socket file. Yields False if the name could not be taken."""
    # There are no abstract sockets, and a killed process leaves its file behind. So remove a file that nobody holds.
    path = _path_of(name)
    is_ours = False
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as marker:
        if not is_name_held(name):
            with suppress(OSError):
                path.unlink(missing_ok=True)
                marker.bind(str(path))
                is_ours = True
        try:
            yield is_ours
        finally:
            if is_ours:
                path.unlink(missing_ok=True)


def is_name_held(name: str) -> bool:
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        return probe.connect_ex(str(_path_of(name))) == 0
    return False  # The path is too long for a socket.


def _path_of(name: str) -> Path:
    return Path(tempfile.gettempdir(), f"penstock-{hashlib.sha256(name.encode()).hexdigest()[:16]}")


class Traffic:
    # No connection has counters, so the pipe never becomes readable.

    def __init__(self) -> None:
        self._pipe = os.pipe()

    def fileno(self) -> int:
        return self._pipe[0]

    def watch(self, descriptor: int) -> None:
        pass

    def poll_changed(self, limit: int) -> list[int]:
        return []

    def close(self) -> None:
        for end in self._pipe:
            os.close(end)


class Hangups:
    # If several sockets have been closed since the last call, their order is unknown.

    def __init__(self) -> None:
        self._poll = select.poll()

    def watch(self, descriptor: int) -> None:
        self._poll.register(descriptor, select.POLLHUP)

    def forget(self, descriptor: int) -> None:
        self._poll.unregister(descriptor)

    def first(self) -> int | None:
        hangup_events = (
            select.POLLHUP | select.POLLNVAL
        )  # The second means that this side has closed the socket in turn.
        return next((descriptor for descriptor, events in self._poll.poll(0) if events & hangup_events), None)

    def close(self) -> None:
        pass

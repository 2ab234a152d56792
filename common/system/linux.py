"""The operating system calls on Linux. Modules that clients do not need are imported on first use."""

import errno
import os
import re
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import ctypes

assert sys.platform == "linux"  # mypy skips the rest of the file for other platforms.

# Whether the kernel can signal a process when its parent exits, and can let a process adopt orphans.
HAS_PRCTL: Final = True
CAN_PREALLOCATE: Final = True
HAS_TCP_COUNTERS: Final = True
ELAPSED_CLOCK: Final = time.CLOCK_BOOTTIME  # A monotonic clock that also counts while the machine is suspended.
AWAKE_CLOCK: Final = time.CLOCK_MONOTONIC  # The same clock without that time.
STACK_SIGNAL: Final = signal.SIGRTMIN + 3  # A pool process that receives this signal dumps its Python stack to a file.
SOCKET_PATH_MAX: Final = 107
MAXRSS_BYTES: Final = 1024  # The unit of `ru_maxrss`.

_MOUNTS = Path("/proc/self/mounts")
_BOOT: Final = Path("/proc/sys/kernel/random/boot_id")
# The errors that /proc gives for a process that has exited or belongs to another user.
_PROC_ERRORS: Final = (FileNotFoundError, ProcessLookupError, PermissionError)
_KEEP_SIZE: Final = 1  # FALLOC_FL_KEEP_SIZE
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_TITLE_BYTES: Final = 16
_TCP_INFO_SIZE: Final = 136
_COUNTERS_OFFSET: Final = 120  # The offset of tcpi_bytes_acked in `struct tcp_info`. tcpi_bytes_received follows it.
# These come from sock_diag(7).
_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_ALL_BITS: Final = 0xFFFF_FFFF  # This stands for all states of a socket, and for any cookie.
_TCP_LISTEN: Final = 10
# `nlmsghdr` with its length, type and flags, and `inet_diag_req_v2` with its family, protocol, states and socket id.
_DIAG_REQUEST: Final = struct.Struct("=IHH8x BBxxI 2s2s16s16s4xII")
# `nlmsghdr` with its type, and `inet_diag_msg` with the socket's state, user and inode.
_DIAG_REPLY: Final = struct.Struct("=4xH10x xB62xII")


def require_linux(subject: str) -> None:
    """Raise InvalidArgument on other systems. `subject` starts the message, such as "a replicated broker"."""


@cache
def _libc() -> ctypes.CDLL:
    import ctypes

    return ctypes.CDLL(None, use_errno=True)


# -- files ------------------------------------------------------------------------------------------------------------


def sync(descriptor: int) -> None:
    """Make a file or a directory survive a power cut."""
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Like `sync`, but a file's modification time may be lost."""
    os.fdatasync(descriptor)


def preallocate(descriptor: int, start: int, size: int) -> int:
    """Allocate blocks after the end of a file without changing its size, and return 0 or an errno.

    `os.posix_fallocate` is unsuitable: it extends the file, and writes zeros if the file system cannot preallocate.
    """
    import ctypes

    if not hasattr(_libc(), "fallocate"):
        return errno.ENOSYS
    function = _libc().fallocate
    function.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    return 0 if function(descriptor, _KEEP_SIZE, start, size) == 0 else ctypes.get_errno()


def allocate(descriptor: int, size: int) -> None:
    """Extend a file to `size` bytes that really occupy the disk. Raises OSError."""
    os.posix_fallocate(descriptor, 0, size)


def mounts() -> list[tuple[str, str, str]]:
    """Return the directory, the type and the options of each mount, oldest first."""
    try:
        lines = _MOUNTS.read_text(errors="surrogateescape").split("\n")
    except OSError:
        return []

    # Each line has the device, directory, type and options. The directory has octal escapes, such as \040 for a space.
    return [
        (re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), escaped), kind, options)
        for _, escaped, kind, options, *_ in (line.split(" ") for line in lines if line)
    ]


def refresh_status(path: str) -> None:
    """Make a network file system ask its server for a path's status, instead of answering `stat` from its cache.

    Opening the file would do that too, but closing it would release this process's locks on it.
    """
    import ctypes

    if hasattr(_libc(), "statx"):  # The flags are AT_FDCWD, AT_STATX_FORCE_SYNC and STATX_BASIC_STATS.
        _libc().statx(-100, os.fsencode(path), 0x2000, 0x7FF, ctypes.create_string_buffer(256))
    elif os.path.isfile(path) or os.path.isdir(path):
        with suppress(OSError):
            os.close(os.open(path, os.O_RDONLY))


def descriptors() -> list[int]:
    """Return this process's open file descriptors, and possibly one that has just been closed."""
    return [*map(int, os.listdir("/proc/self/fd"))]


def is_pipe(descriptor: int) -> bool:
    """Return whether a descriptor is an anonymous pipe. Raises OSError if it is closed."""
    return os.readlink(f"/proc/self/fd/{descriptor}").startswith("pipe:")


def file_limit(pid: int = 0) -> int:
    """Return the highest limit on open files that a process may set, or RLIM_INFINITY. 0 means this process."""
    import resource

    return resource.prlimit(pid, resource.RLIMIT_NOFILE)[1]


def event_descriptors() -> tuple[int, int]:
    """Return non-blocking descriptors for reading and writing 8-byte events. They may be the same descriptor."""
    event = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
    return event, event


# -- the machine ------------------------------------------------------------------------------------------------------


def cores() -> int:
    """Return the number of cores on which this process may run."""
    return len(os.sched_getaffinity(0))


def affinity() -> set[int]:
    """Return the numbers of the cores on which this process may run, or an empty set if it cannot be restricted."""
    return os.sched_getaffinity(0)


def namespace(kind: str) -> tuple[str, int]:
    """Return the ids of the running kernel and of this process's "pid" or "net" namespace, or ("", 0) if unknown."""
    try:
        return _BOOT.read_text().strip(), os.stat(f"/proc/self/ns/{kind}").st_ino
    except OSError:
        return "", 0


def pid_space() -> str:
    """Return a string that is equal for two processes if a pid means the same to both."""
    try:
        return f"{_BOOT.read_text()} {os.readlink('/proc/self/ns/pid')}"
    except OSError:
        return f"{os.uname().nodename} "


# -- processes --------------------------------------------------------------------------------------------------------


def die_with_parent(parent: int | None = None) -> None:
    """Have this process killed when its parent exits. On Linux, the exit of the parent's thread is enough.

    `parent` is the expected pid of the parent. If the parent has already exited, this process exits immediately.
    """
    import ctypes

    if _libc().prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG) failed")

    # The parent may have exited before the call above. Process 1 usually adopts its children then.
    is_orphan = os.getppid() == 1 if parent is None else os.getppid() != parent
    if is_orphan:
        os._exit(1)


def kill_group_on_exit() -> None:
    """Have the process group that this process leads killed when this process ends, even by SIGKILL."""
    import fcntl

    # When one end of a pipe is closed, the kernel signals the owner of the other end. Either end may be closed first.
    ends = [*os.pipe()]
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETOWN, -os.getpid())  # A negative owner means a process group.
        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)

    def close_copies() -> None:
        """Close a forked child's copies of the pipe, which would keep it open after this process has ended."""
        while ends:
            os.close(ends.pop())

    os.register_at_fork(after_in_child=close_copies)


def volunteer_for_oom_kill() -> None:
    """Make this process the first that the kernel kills when memory runs out, where that is allowed."""
    with suppress(OSError), open("/proc/self/oom_score_adj", "w", encoding="ascii") as file:
        file.write("1000")


def signal_parent_exit(number: int) -> bool:
    """Have this signal sent when the parent, or one of its threads, exits. Return false if that is not possible."""
    return not _libc().prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)


def before_exec() -> Callable[[], None] | None:
    """Return a `preexec_fn` that makes a child die with its parent, or None without HAS_PRCTL."""
    _libc()["prctl"]  # Nothing may be loaded between fork and exec.
    return die_with_parent


def kill_group(pid: int, number: int) -> None:
    """Send a signal to a process group, unless all its processes have exited."""
    with suppress(ProcessLookupError):
        os.killpg(pid, number)


def wait_for_exit(child: int) -> None:
    """Wait until a child has exited, without reaping it."""
    with suppress(ChildProcessError):  # Another thread has already reaped the child.
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)


def wait_for_signal(blocked: Collection[int], timeout_s: float) -> int | None:
    """Take one of these blocked signals, or return None after the timeout."""
    received = signal.sigtimedwait(blocked, timeout_s)
    return None if received is None else received.si_signo


def fail_at_exit() -> None:
    """Make this process exit with the code 1 once Python has shut down. `os._exit` still sets its own code."""
    libc = _libc()
    register = libc["__cxa_atexit"]
    if hasattr(libc, "gnu_get_libc_version"):
        # In glibc, a second call of `exit` runs the remaining handlers of C libraries, and its code wins.
        register(libc.exit, 1, None)
    else:
        register(libc._exit, 1, None)
        register(libc.fflush, None, None)  # Later handlers run first.


def has_children() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # This reaps no child.
    except ChildProcessError:
        return False
    return True


def pids() -> list[int]:
    """Return the pids of all processes."""
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()] if os.path.isdir("/proc") else []


def parent_of(pid: int) -> int | None:
    """Return the pid of a process's parent, or None if the process is gone."""
    with suppress(*_PROC_ERRORS):
        return int(_stat(pid)[1])
    return None


def read_start_ticks(pid: int) -> int | None:
    """Return the start time of a process in clock ticks, or None if it has exited."""
    try:
        fields = _stat(pid)
    except FileNotFoundError, ProcessLookupError:
        return None
    return None if fields[0] in b"ZX" else int(fields[19])


def with_descendants(roots: Iterable[int]) -> Iterator[int]:
    """Yield these processes and their descendants, each process before its children."""
    waiting = [*roots]
    while waiting:
        pid = waiting.pop()
        yield pid
        with suppress(*_PROC_ERRORS):
            # Each thread has its own list of children.
            for thread in os.listdir(f"/proc/{pid}/task"):
                with suppress(*_PROC_ERRORS):
                    waiting += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split())


def command_line(pid: int) -> list[str]:
    """Return the arguments of a process, or an empty list if they are unknown."""
    with suppress(OSError):
        return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).removesuffix("\0").split("\0")
    return []


def can_fork() -> bool:
    """Return whether a forked copy of this process can safely run on, and can use `set_command_line`."""
    try:
        return len(os.listdir("/proc/self/task")) == 1 and _arguments_area()[1] >= _TITLE_BYTES
    except OSError, ValueError:  # Some sandboxes show only a part of /proc.
        return False


def _arguments_area() -> tuple[int, int]:
    """Return the address and the size of the memory from which the kernel reads this process's command line."""
    start, end = map(int, _stat("self")[45:47])
    return start, end - start


def set_command_line(argv: Iterable[str]) -> None:
    """Make `ps` show a Python process with `argv`, of at most 15 characters in all. This needs `can_fork`."""
    import ctypes

    start, size = _arguments_area()
    ctypes.memmove(start, "\0".join(argv).encode().ljust(size, b"\0"), size)
    _libc().prctl(_PR_SET_NAME, os.fsencode(os.path.basename(sys.executable)), 0, 0, 0)


def initial_environment() -> dict[str, str]:
    """Return the environment with which this process started, or an empty one if it is unknown."""
    with suppress(OSError), open("/proc/self/environ", "rb") as file:
        pairs = (os.fsdecode(entry).partition("=") for entry in file.read().split(b"\0"))
        return {name: value for name, equals, value in pairs if equals}
    return {}


def has_open(pid: int, file: os.stat_result) -> bool:
    """Return whether one of this user's processes has a file open."""
    with suppress(OSError):
        for entry in [*Path(f"/proc/{pid}/fd").iterdir()]:
            with suppress(OSError):  # The descriptor has just been closed.
                if os.path.samestat(entry.stat(), file):
                    return True
    return False


def open_paths(pid: int) -> set[str]:
    """Return the paths of the files that a process has open or mapped."""
    paths: set[str] = set()
    with suppress(*_PROC_ERRORS):
        lines = Path(f"/proc/{pid}/maps").read_text(errors="replace").splitlines()
        paths.update(line.split(maxsplit=5)[-1] for line in lines)  # The path is the sixth and last column.
    with suppress(*_PROC_ERRORS):
        for entry in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(*_PROC_ERRORS):
                paths.add(os.readlink(entry))
    return paths


def _stat(pid: int | str) -> list[bytes]:
    """Return the fields of /proc/PID/stat that follow the name."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


# -- what processes use. A process that has exited uses 0. ------------------------------------------------------------


def cpu_and_memory(pid: int) -> tuple[int, int]:
    """Return the CPU time in ns of a process and its exited children, and its resident bytes."""
    with suppress(*_PROC_ERRORS):
        fields = _stat(pid)
        tick_ns = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
        return sum(map(int, fields[11:15])) * tick_ns, int(fields[21]) * os.sysconf("SC_PAGE_SIZE")
    return 0, 0


def resident_bytes(pid: int) -> int:
    with suppress(OSError), open(f"/proc/{pid}/statm", "rb", buffering=0) as file:
        return int(file.read(200).split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return 0


def proportional_bytes(pid: int) -> int:
    """Return the resident memory of a process, with shared pages divided among the processes that share them."""
    return _read_memory_field(pid, "smaps_rollup", b"\nPss:")


def peak_bytes(pid: int = 0) -> int:
    """Return the peak of a process's resident memory. 0 means this process."""
    return _read_memory_field(pid or "self", "status", b"\nVmHWM:")


def reset_peak() -> bool:
    """Reset the peak memory of this process, and return whether that was possible."""
    try:
        with open("/proc/self/clear_refs", "wb", buffering=0) as file:
            file.write(b"5")
    except OSError:
        return False
    return True


def _read_memory_field(pid: int | str, name: str, key: bytes) -> int:
    with suppress(OSError, IndexError), open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
        return 1024 * int(file.read().partition(key)[2].split(maxsplit=1)[0])
    return 0


# -- sockets ----------------------------------------------------------------------------------------------------------


def socket_identity(connection: socket.socket) -> int:
    """Return a number that tells a connection from any later one with the same file descriptor."""
    return os.fstat(connection.fileno()).st_ino


def tcp_counters(connection: socket.socket) -> tuple[int, int] | None:
    """Return how many bytes the remote side has acknowledged and sent, or None if that is unknown."""
    if connection.family == socket.AF_UNIX:
        return None
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_SIZE)
    if len(info) < _TCP_INFO_SIZE:
        return None  # The kernel is older than Linux 4.1.
    acked, received = struct.unpack_from("QQ", info, _COUNTERS_OFFSET)
    return acked, received


def count_queued_bytes(connection: socket.socket) -> int:
    """Return how many bytes wait in the kernel to be sent.

    On a Unix socket, even one byte occupies a page, so its queue counts as empty while it has space for more.
    """
    import fcntl
    import termios

    # The TIOCOUTQ request fills in a C int with the size of the send queue.
    queued: int = struct.unpack("i", fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)))[0]
    if connection.family != socket.AF_UNIX:
        return queued
    # Linux considers the socket writable until a quarter of the buffer is used.
    return queued if queued > connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // 4 else 0


def peer_pid(connection: socket.socket) -> int | None:
    """Return the pid at the other end of a Unix socket, or None if it is unknown."""
    pid: int = struct.unpack_from("i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
    return pid


class PeerUsers:
    """Asks the kernel which system user has the other end of a local connection. Only one thread may use it.

    Its socket stays open, so that a lookup also works while the process has no free file descriptor.
    """

    def __init__(self) -> None:
        self._netlink: socket.socket | None = None
        with suppress(OSError):  # A sandbox may forbid netlink. The users of TCP connections are then unknown.
            self._netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG)

    def find(self, connection: socket.socket) -> int | None:
        """Return the id of the user at the other end, or None if it is unknown. Raises OSError."""
        if connection.family == socket.AF_UNIX:
            credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
            user: int = struct.unpack("iII", credentials)[1]
            return user
        if self._netlink is None or connection.family not in (socket.AF_INET, socket.AF_INET6):
            return None

        # The kernel queues its reply before `send` returns. If it finds no socket, the reply is an error message.
        self._netlink.send(_build_peer_lookup(connection))
        reply = self._netlink.recv(4096, socket.MSG_DONTWAIT)
        if len(reply) < _DIAG_REPLY.size:
            return None
        kind, state, user, inode = _DIAG_REPLY.unpack_from(reply)

        # A socket that its process has closed has no inode, and is reported as root's. If the socket is gone
        # altogether, the kernel reports any socket that listens on its port.
        is_other_end = kind == _SOCK_DIAG_BY_FAMILY and inode != 0 and state != _TCP_LISTEN
        return user if is_other_end else None

    def close(self) -> None:
        if self._netlink is not None:
            self._netlink.close()


def _build_peer_lookup(connection: socket.socket) -> bytes:
    """Return the netlink request for the one TCP socket that has the addresses of `connection` in reverse."""
    family = connection.family
    source_host, source_port, *_ = connection.getpeername()
    target_host, target_port, *_ = connection.getsockname()
    return _DIAG_REQUEST.pack(
        _DIAG_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST,
        family, socket.IPPROTO_TCP, _ALL_BITS,
        source_port.to_bytes(2), target_port.to_bytes(2),
        socket.inet_pton(family, source_host), socket.inet_pton(family, target_host), _ALL_BITS, _ALL_BITS,
    )  # fmt: skip


@contextmanager
def holding_name(name: str) -> Iterator[bool]:
    """Hold a name within the block or until this process exits. Yields False if another process holds it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as marker:
        is_ours = False
        with suppress(OSError):
            marker.bind(f"\0{name}")
            is_ours = True
        yield is_ours


def is_name_held(name: str) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        return probe.connect_ex(f"\0{name}") == 0


class Traffic:
    """Reports the connections whose `tcp_counters` may have changed. `fileno` is readable if there are any.

    epoll reports an event only if the socket is still ready when the event is fetched. By then libzmq has read the
    incoming data, so EPOLLOUT is watched too: the socket is still writable. A connection whose remote side has stopped
    reading causes no event.
    """

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self.fileno = self._epoll.fileno
        self.close = self._epoll.close

    def watch(self, descriptor: int) -> None:
        """Watch a connection until it is closed. Raises OSError."""
        with suppress(FileExistsError):  # An earlier connection with the same descriptor has already registered it.
            self._epoll.register(descriptor, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)

    def poll_changed(self, limit: int) -> list[int]:
        return [descriptor for descriptor, _ in self._epoll.poll(0, limit)]


class Hangups:
    """Reports which of several sockets was closed first by its remote side, however late it is asked."""

    def __init__(self) -> None:
        self._epoll = select.epoll()

    def watch(self, descriptor: int) -> None:
        self._epoll.register(descriptor, select.EPOLLRDHUP)

    def forget(self, descriptor: int) -> None:
        self._epoll.unregister(descriptor)

    def first(self) -> int | None:
        events = self._epoll.poll(0, maxevents=1)
        return events[0][0] if events else None

    def close(self) -> None:
        self._epoll.close()

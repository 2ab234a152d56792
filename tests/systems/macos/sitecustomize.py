"""Makes Linux look like macOS to Penstock, in every Python process that has this directory in PYTHONPATH.

It hides /proc from Python code, removes the names that macOS lacks, and imitates F_FULLFSYNC and killpg. It can only
find the differences that are listed here.
"""

import ctypes
import errno
import fcntl
import os
import resource
import select
import selectors
import signal
import socket
import subprocess
import sys
import time
import traceback

LINUX_ONLY = {
    os: "eventfd eventfd_read eventfd_write EFD_NONBLOCK EFD_CLOEXEC fdatasync posix_fallocate posix_fadvise pipe2 "
    "sched_getaffinity sched_setaffinity pidfd_open memfd_create O_TMPFILE O_DIRECT getxattr",
    select: "epoll EPOLLIN EPOLLOUT EPOLLET EPOLLRDHUP POLLRDHUP",
    signal: "SIGRTMIN SIGRTMAX sigtimedwait sigwaitinfo pidfd_send_signal",
    resource: "prlimit RUSAGE_THREAD",
    socket: "TCP_INFO SO_PEERCRED SOCK_CLOEXEC SOCK_NONBLOCK",
    time: "CLOCK_BOOTTIME",
}
C_FUNCTIONS = {"prctl", "fallocate", "mallopt", "malloc_trim", "unshare"}
F_FULLFSYNC = 51
HOME = os.environ["MACOS_HOME"]  # It has `processes`, a link to /proc for this file, and gets the file `flushes`.


def hide(path):
    if isinstance(path, str | bytes | os.PathLike) and f"{os.fsdecode(path)}/".startswith(("/proc/", "/sys/fs/")):
        if any("/psutil/" in frame.f_code.co_filename for frame, _ in traceback.walk_stack(None)):
            return  # On a Mac, psutil asks the kernel.
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        hide(arguments[0])
    elif event == "ctypes.dlsym" and arguments[1] in C_FUNCTIONS:
        raise AttributeError(f"dlsym(RTLD_DEFAULT, {arguments[1]}): symbol not found")
    elif event == "socket.bind" and isinstance(arguments[1], str) and arguments[1].startswith("\0"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
    elif event == "subprocess.Popen" and "setpriv" in os.fsdecode(arguments[0]):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


def hiding(function):
    def call(path, *arguments, **options):
        hide(path)
        return function(path, *arguments, **options)

    for supports in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if function in supports:
            supports.add(call)
    return staticmethod(call)  # Like the built-in function, it does not become a method of a class.


def control(descriptor, command, *arguments, real=fcntl.fcntl):
    if command != F_FULLFSYNC:
        return real(descriptor, command, *arguments)
    with open(f"{HOME}/flushes", "a") as file:
        print(os.readlink(f"{HOME}/processes/self/fd/{descriptor}"), file=file)
    return os.fsync(descriptor)


def killpg(group, number, real=os.killpg):
    states = set()
    for pid in filter(str.isdecimal, os.listdir(f"{HOME}/processes")):
        try:
            with open(f"{HOME}/processes/{pid}/stat", "rb") as file:
                state, _, its_group = file.read().rpartition(b")")[2].split()[:3]
        except OSError, ValueError:
            continue
        if int(its_group) == group:
            states.add(state)
    if states == {b"Z"}:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
    real(group, number)


def start(self, words, *arguments, real=subprocess.Popen.__init__, **options):
    """Let the runner of commands import this file too."""
    if isinstance(words, list) and words[1:3] == ["-I", "-S"]:
        words = [words[0], "-P", *words[3:]]
    real(self, words, *arguments, **options)


is_runner = any(word.endswith("program_runner.py") for word in sys.orig_argv[:3])
if not is_runner:
    import psutil  # noqa: F401  It chooses its implementation at the import.
for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count  # `os` chooses this where it lacks `sched_getaffinity`.
selectors.DefaultSelector = selectors.PollSelector
os.stat, os.readlink, os.killpg, fcntl.fcntl = hiding(os.stat), hiding(os.readlink), killpg, control
subprocess.Popen.__init__ = start
sys.addaudithook(audit)
assert not hasattr(ctypes.CDLL(None), "prctl")
sys.platform = "darwin"
if not is_runner:
    import penstock.common.system

    assert penstock.common.system.system.__name__.endswith("darwin")
    sys.platform = "linux"  # Other packages would look for their macOS libraries.

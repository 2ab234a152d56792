"""Raises and checks this process's limit on open files. Each connection needs several file descriptors."""

import errno
import os

from ..errors import LimitReached
from ..system import system

try:
    import resource
except ImportError:  # Windows has no such limit.
    resource = None  # type: ignore[assignment]

RAISE_LIMIT_HINT = (
    "raise it where this program starts: LimitNOFILE= of a systemd unit, or nofile in /etc/security/limits.conf"
)


def raise_file_limit() -> None:
    """Raise the soft limit on open files to the hard limit, for this process and its children.

    Processes often start with a limit of 1024, because select() cannot handle more.
    """
    if resource is None:
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < (limit := system.file_limit()):
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))


def check_free_files(count: int) -> None:
    """Raise LimitReached unless this process can open `count` more files. libzmq would silently fail to connect."""
    if resource is None:
        return

    # Try to open that many files, and close them again.
    descriptors: list[int] = []
    try:
        for _ in range(count):
            descriptors.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))
    except OSError as error:
        # ENFILE is the limit of the whole machine, and EMFILE is the limit of this process.
        if error.errno == errno.ENFILE:
            raise LimitReached(
                "this machine has no file descriptor left", "stop some programs, or raise it: sysctl fs.file-max"
            ) from None
        if error.errno != errno.EMFILE:
            raise

        soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        hard = system.file_limit()
        remedy = f"start this program after `ulimit -n {hard}`" if soft < hard else RAISE_LIMIT_HINT
        raise LimitReached(
            f"this process has no file descriptor left for a connection: it may have {soft}",
            f"share one client within a process, or {remedy}",
        ) from None
    finally:
        for descriptor in descriptors:
            os.close(descriptor)

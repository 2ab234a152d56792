"""The operating system calls that clients and `penstock.testing` make on Windows. `linux.py` documents each name."""

import os
import sys
from collections.abc import Callable
from typing import Final

from ..errors import InvalidArgument

HAS_PRCTL: Final = False
HAS_TCP_COUNTERS: Final = False
SOCKET_PATH_MAX: Final = 107


def require_linux(subject: str) -> None:
    raise InvalidArgument(f"{subject} needs Linux", "run it in WSL 2 or on a Linux host, and connect with --endpoint")


def sync(descriptor: int) -> None:
    os.fsync(descriptor)


def cores() -> int:
    return os.cpu_count() or 1


def mounts() -> list[tuple[str, str, str]]:
    return []


def namespace(kind: str) -> tuple[str, int]:
    return "", 0


def initial_environment() -> dict[str, str]:
    return {}


def refresh_status(path: str) -> None:
    """Do nothing, because `stat` opens the file on Windows."""


class _FailingExit:
    def __del__(self, exit_directly: Callable[[int], object] = os._exit) -> None:  # The module `os` is gone by then.
        exit_directly(1)


def fail_at_exit() -> None:
    """Exit when Python clears `sys`, which it does after the other modules. C's exit handlers take no argument here."""
    if "_penstock_exit" not in vars(sys):
        vars(sys)["_penstock_exit"] = _FailingExit()


def has_children() -> bool:
    return False

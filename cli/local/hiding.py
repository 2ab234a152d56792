"""Runs a command that cannot see some files and directories: `python hiding.py PATH... -- COMMAND...`.

The paths are covered in a mount namespace. A second user namespace below the first one locks these mounts, so that not
even root can remove them there. The kernel also keeps the command from inspecting processes outside its namespace.

This file is started by its path, because only a process with a single thread can enter a user namespace.
"""

from __future__ import annotations

import ctypes
import errno
import os
import signal
import sys
from collections.abc import Sequence

_CLONE_NEWNS, _CLONE_NEWUSER = 0x20000, 0x10000000
_MS_RDONLY, _MS_BIND = 1, 4096
PASSED = b"PENSTOCK_PASSED_"  # See `compute/calls/member_commands.py`.
CANNOT_START = 126


def hide(paths: Sequence[str]) -> None:
    """Hide these absolute paths from this process and its descendants. Raises OSError."""
    library, directory = ctypes.CDLL(None, use_errno=True), os.getcwd()
    _enter_namespaces(library)
    for path in paths:
        if os.path.isdir(path):
            _check(library.mount(b"tmpfs", os.fsencode(path), b"tmpfs", _MS_RDONLY, b"mode=0500"), path)
        elif os.path.exists(path):
            _check(library.mount(os.fsencode(os.devnull), os.fsencode(path), None, _MS_BIND, None), path)
    _enter_namespaces(library)
    # Re-enter the working directory. Otherwise it would stay accessible even if it is under a hidden path.
    os.chdir(directory)


def _enter_namespaces(library: ctypes.CDLL) -> None:
    user, group = os.geteuid(), os.getegid()
    _check(library.unshare(_CLONE_NEWUSER | _CLONE_NEWNS), "a user namespace")
    for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)


def _check(result: int, what: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), what)


def _find_command(words: list[str]) -> tuple[list[str], dict[bytes, bytes]]:
    """Return the command's words and variables, and remove the prefix PASSED from the names of the variables."""
    passed = {name.removeprefix(PASSED): value for name, value in os.environb.items() if name.startswith(PASSED)}
    name = passed.pop(b"", None)
    return (words, {**os.environb}) if name is None else ([os.fsdecode(name), *words[1:]], passed)


if __name__ == "__main__":
    end = sys.argv.index("--")
    try:
        hide(sys.argv[1:end])
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}")
    for number in signal.SIGPIPE, signal.SIGXFSZ:  # Python ignores these signals, and the command would inherit that.
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execve(sys.argv[end + 1], *_find_command(sys.argv[end + 1 :]))
    except OSError as error:
        hint = ": does its first line name an interpreter, as #!/bin/sh?" * (error.errno == errno.ENOEXEC)
        sys.stderr.write(f"{sys.argv[end + 1]} cannot be started: {error.strerror}{hint}\n")
        sys.exit(CANNOT_START)

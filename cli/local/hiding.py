"""Runs a command that cannot see some files and directories: `python hiding.py PATH... -- COMMAND...`.

The paths are covered in a mount namespace. A second user namespace below the first one locks these mounts, so that not
even root can remove them there. The kernel also keeps the command from inspecting processes outside its namespace.

Root keeps its access to the files of other users only if their ids are mapped in these namespaces, so all ids are.
Linux lets other users map only their own ids. See user_namespaces(7).

This file is started by its path, because only a process with a single thread can enter a user namespace. For single
commands, `compute/process/program_runner.py` loads it by its path and calls `hide`, which saves the start of Python.
"""

import ctypes
import errno
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress

_CLONE_NEWNS = 0x20000
_CLONE_NEWUSER = 0x10000000
_MS_RDONLY = 1
_MS_BIND = 4096
CANNOT_START = 126


def hide(paths: Sequence[str]) -> None:
    """Hide these absolute paths from this process and its descendants. Raises OSError."""
    library = ctypes.CDLL(None, use_errno=True)
    directory = os.getcwd()
    _enter_namespaces(library)
    # Cover each directory with an empty read-only file system, and each file with /dev/null.
    for path in paths:
        if os.path.isdir(path):
            _check(library.mount(b"tmpfs", os.fsencode(path), b"tmpfs", _MS_RDONLY, b"mode=0500"), path)
        elif os.path.exists(path):
            _check(library.mount(os.fsencode(os.devnull), os.fsencode(path), None, _MS_BIND, None), path)
    # Entering a second pair of namespaces locks these mounts.
    _enter_namespaces(library)
    # Re-enter the working directory. Otherwise it would stay accessible even if it is under a hidden path.
    os.chdir(directory)


def _enter_namespaces(library: ctypes.CDLL) -> None:
    """Move this process into new user and mount namespaces, in which it keeps its user and group ids."""
    user = os.geteuid()
    group = os.getegid()
    if user == 0:
        _unshare_with_all_ids(library)
    else:
        _unshare(library)

    # Root may lack the capabilities to map other ids, as in some containers.
    if not _read("/proc/self/uid_map"):
        _write("/proc/self/uid_map", b"%d %d 1" % (user, user))
    if not _read("/proc/self/gid_map"):
        _write("/proc/self/setgroups", b"deny")
        _write("/proc/self/gid_map", b"%d %d 1" % (group, group))


def _unshare(library: ctypes.CDLL) -> None:
    _check(library.unshare(_CLONE_NEWUSER | _CLONE_NEWNS), "a user namespace")


def _unshare_with_all_ids(library: ctypes.CDLL) -> None:
    """Enter new namespaces, and try to map every id to itself. Only a process that stays outside may do that."""
    process = os.path.realpath("/proc/self")
    maps = {path: _build_identity_map(path) for path in (f"{process}/uid_map", f"{process}/gid_map")}
    reader, writer = os.pipe()
    # The child waits until this process has entered the namespaces and closed the pipe. Then it writes the maps.
    mapper = os.fork()
    if mapper == 0:
        try:
            os.close(writer)
            os.read(reader, 1)
            for path, text in maps.items():
                with suppress(PermissionError):  # The caller finds the map empty.
                    _write(path, text)
        finally:
            os._exit(0)

    os.close(reader)
    try:
        _unshare(library)
    finally:
        os.close(writer)
        os.waitpid(mapper, 0)


def _build_identity_map(path: str) -> bytes:
    """Return a map for a child namespace that keeps all ids of the map in this file."""
    ranges = map(bytes.split, _read(path).splitlines())
    return b"".join(b"%s %s %s\n" % (first, first, count) for first, _, count in ranges)


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.read()


def _write(path: str, text: bytes) -> None:
    with open(path, "wb", buffering=0) as file:
        file.write(text)


def _check(result: int, subject: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), subject)


if __name__ == "__main__":
    end = sys.argv.index("--")
    try:
        hide(sys.argv[1:end])
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}")
    for number in signal.SIGPIPE, signal.SIGXFSZ:  # Python ignores these signals, and the command would inherit that.
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(sys.argv[end + 1], sys.argv[end + 1 :])
    except OSError as error:
        hint = ": does its first line name an interpreter, as #!/bin/sh?" * (error.errno == errno.ENOEXEC)
        sys.stderr.write(f"{sys.argv[end + 1]} cannot be started: {error.strerror}{hint}\n")
        sys.exit(CANNOT_START)

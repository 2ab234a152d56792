"""Runs a command that cannot see some paths, and cannot change others.

Usage: `python hiding.py HIDDEN... [--read-only PROTECTED... --writable WRITABLE...] -- COMMAND...`

The paths are covered in a mount namespace. The directories and links that lead to them become mount points in a hidden
copy of the tree, so they cannot be renamed or removed. A second user namespace below the first one locks these
mounts, so that not even root can remove them there. The kernel also keeps the command from inspecting processes outside
its namespace.

Only the caller's own ids are mapped, so root loses its access to other users' files. See user_namespaces(7).

This file is started by its path, because only a process with a single thread can enter a user namespace. For single
commands, `compute/process/program_runner.py` loads it by its path and calls `hide`, which saves the start of Python.
"""

import ctypes
import errno
import os
import signal
import sys
from collections.abc import Sequence

_CLONE_NEWNS = 0x20000
_CLONE_NEWUSER = 0x10000000
_MS_RDONLY = 1
_MS_REMOUNT = 32
_MS_BIND = 4096
_MS_REC = 16384
# A remount must repeat these flags, which have the same values in `mount` and `statvfs`: nosuid, nodev and noexec.
_LOCKED_FLAGS = 2 | 4 | 8
_LINKS_MAX = 40  # Linux follows as many symbolic links.
_CANNOT_CREATE = (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR)
CANNOT_START = 126
READ_ONLY = "--read-only"
WRITABLE = "--writable"


def hide(hidden: Sequence[str], protected: Sequence[str] = (), writable: Sequence[str] = ()) -> None:
    """Hide some absolute paths from this process and its descendants, and make others read-only. Raises OSError.

    A protected path that does not exist is created as an empty directory, so that the command cannot create it. The
    directories in `writable` stay writable even if they are below a protected path.
    """
    library = ctypes.CDLL(None, use_errno=True)
    directory = os.getcwd()
    steps: set[str] = set()
    real_hidden = [_trace(path, steps) for path in hidden]
    real_protected = {_trace(path, steps) for path in protected}
    _enter_namespaces(library)

    for path in map(os.path.realpath, writable):
        if os.path.isdir(path) and any(path.startswith(os.path.join(parent, "")) for parent in real_protected):
            _pin(library, path)
    # Sorting puts each directory before its contents.
    for path in sorted(real_protected):
        _protect(library, path)
    for path in real_hidden:
        _cover(library, path)
    _pin_steps(library, steps, next(filter(os.path.isdir, real_hidden), ""))
    # Entering a second pair of namespaces locks these mounts.
    _enter_namespaces(library)
    # Re-enter the working directory. Otherwise it would stay accessible even if it is under a hidden path.
    os.chdir(directory)


def _cover(library: ctypes.CDLL, path: str) -> None:
    """Cover a directory with an empty read-only file system, or a file with /dev/null."""
    if os.path.isdir(path):
        _check(library.mount(b"tmpfs", os.fsencode(path), b"tmpfs", _MS_RDONLY, b"mode=0500"), path)
    elif os.path.exists(path):
        _check(library.mount(os.fsencode(os.devnull), os.fsencode(path), None, _MS_BIND, None), path)


def _pin_steps(library: ctypes.CDLL, steps: set[str], hidden_directory: str) -> None:
    """Keep directories and links from being renamed or removed.

    Linux refuses that for a mount point anywhere in the namespace. It also refuses to rename or link files from one
    mount to another, so the mounts go into a copy of the tree in `hidden_directory`. If that is "", they go in place.
    """
    changeable = [path for path in sorted(steps) if os.path.lexists(path) and _is_changeable(os.path.dirname(path))]
    if hidden_directory:
        _check(library.mount(b"/", os.fsencode(hidden_directory), None, _MS_BIND | _MS_REC, None), hidden_directory)
    for path in changeable:
        _pin(library, hidden_directory + path)
    if hidden_directory:
        _cover(library, hidden_directory)


def _trace(path: str, steps: set[str], links_left: int = _LINKS_MAX) -> str:
    """Return the real path of `path`, and add the directories and links on the way there to `steps`."""
    current = "/"
    for name in path.split("/"):
        step = os.path.normpath(os.path.join(current, name))
        if step != "/":
            steps.add(step)
        if not os.path.islink(step):
            current = step
        elif links_left:
            current = _trace(os.path.join(current, os.readlink(step)), steps, links_left - 1)
        else:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
    return current


def _is_changeable(directory: str) -> bool:
    """Return whether the command could rename the entries of a directory, if necessary after a `chmod`."""
    if os.statvfs(directory).f_flag & os.ST_RDONLY:
        return False
    return os.access(directory, os.W_OK) or os.stat(directory).st_uid == os.geteuid()


def _pin(library: ctypes.CDLL, path: str) -> None:
    """Mount a directory, file or link on itself, so that it cannot be renamed, replaced or removed."""
    descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW)  # `mount` would follow a link that is given by its name.
    try:
        name = b"/proc/self/fd/%d" % descriptor
        _check(library.mount(name, name, None, _MS_BIND | _MS_REC, None), path)
    finally:
        os.close(descriptor)


def _protect(library: ctypes.CDLL, path: str) -> None:
    """Make a real path read-only. Other file systems that are mounted below it stay as they are."""
    if not os.path.exists(path) and not _create_directory(path):
        return
    flags = os.statvfs(path).f_flag
    if flags & os.ST_RDONLY:
        return
    if path != "/":
        _pin(library, path)
    remount = _MS_REMOUNT | _MS_BIND | _MS_RDONLY | flags & _LOCKED_FLAGS
    _check(library.mount(None, os.fsencode(path), None, remount, None), path)


def _create_directory(path: str) -> bool:
    """Create a directory and its parents. Return False if the command could not create it either."""
    parent = os.path.dirname(path)
    if not os.path.exists(parent) and not _create_directory(parent):
        return False

    umask = os.umask(0o077)  # The submitter of a command chooses its umask.
    try:
        os.mkdir(path)
    except OSError as error:
        if error.errno != errno.EEXIST and error.errno not in _CANNOT_CREATE:
            raise
        return error.errno == errno.EEXIST  # Another command may have started at the same time.
    finally:
        os.umask(umask)
    return True


def _enter_namespaces(library: ctypes.CDLL) -> None:
    """Move this process into new user and mount namespaces, in which it keeps its user and group ids."""
    user = os.geteuid()
    group = os.getegid()
    _check(library.unshare(_CLONE_NEWUSER | _CLONE_NEWNS), "a user namespace")
    _write("/proc/self/uid_map", b"%d %d 1" % (user, user))
    _write("/proc/self/setgroups", b"deny")
    _write("/proc/self/gid_map", b"%d %d 1" % (group, group))


def _write(path: str, text: bytes) -> None:
    with open(path, "wb", buffering=0) as file:
        file.write(text)


def _check(result: int, subject: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), subject)


if __name__ == "__main__":
    end = sys.argv.index("--")
    # `penstock up` of 0.10.0, which may still run after an upgrade, passes only hidden paths.
    first, second = (sys.argv.index(word) if word in sys.argv[:end] else end for word in (READ_ONLY, WRITABLE))
    try:
        hide(sys.argv[1:first], sys.argv[first + 1 : second], sys.argv[second + 1 : end])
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

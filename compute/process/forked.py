"""Forks processes in advance, which then stand in for new interpreters and need not import Penstock again.

Fork before keys, configuration or the user's modules are loaded. Wherever a copy could differ from a new interpreter,
there is no copy, and the caller starts a new interpreter.
"""

import atexit
import gc
import marshal
import os
import resource
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import NoReturn

from ...common import own_main
from ...common.system import system

POLL_S = 0.005


class ForkedProcess:
    """A child with the methods of `subprocess.Popen` that Penstock uses. `stream` is a socket to it."""

    returncode: int

    def __init__(self, title: str, pid: int, stream: socket.socket) -> None:
        self.title = title
        self.pid = pid
        self.stream = stream
        self.inherited = _get_inheritable_state()
        self._has_exited = False

    def poll(self, flags: int = os.WNOHANG) -> int | None:
        """Return the exit code, or None if the process is still running. With `flags=0`, wait until it exits."""
        if not self._has_exited:
            try:
                pid, status = os.waitpid(self.pid, flags)
            except ChildProcessError:  # SIGCHLD is ignored. `Popen` also reports 0 then.
                pid = self.pid
                status = 0
            if not pid:
                return None
            self.returncode = os.waitstatus_to_exitcode(status)
            self._has_exited = True
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        started_s = time.monotonic()
        while (code := self.poll(0 if timeout is None else os.WNOHANG)) is None:
            if timeout is not None and time.monotonic() - started_s > timeout:
                raise subprocess.TimeoutExpired(self.title, timeout)
            time.sleep(POLL_S)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


type Child = subprocess.Popen[bytes] | ForkedProcess
type Main = Callable[[socket.socket, list[str]], object]

_waiting: list[ForkedProcess] = []


def can_fork() -> bool:
    """Return whether this process is clean. A `sitecustomize` module may have started threads, or imported NumPy."""
    # NumPy reads its number of threads and draws its seed when it is imported, and each worker needs its own.
    is_clean = own_main.may_fork and "numpy" not in sys.modules
    # A stream is None if this process has started with that descriptor closed. A new interpreter gets all three.
    return is_clean and None not in (sys.stdin, sys.stdout, sys.stderr) and system.can_fork()


def fork_ahead(title: str, load: Callable[[], Main], closes: Iterable[int] = ()) -> None:
    """Fork a process that waits for `start_forked`, and appears in `ps` as "penstock TITLE".

    The process calls `load` at once, and later calls the result with its socket and its arguments. It closes the
    descriptors that this process has inherited, and those in `closes`.
    """
    if not can_fork() or not _project_modules().isdisjoint(sys.modules):  # A copy would hide a project's secrets.py.
        return

    sys.stdout.flush()
    # Hide the existing objects from the garbage collector, so that the child can keep sharing their memory.
    gc.freeze()
    try:
        parent_socket, child_socket = socket.socketpair()
        parent = os.getpid()
        pid = os.fork()
    except OSError:  # A limit has been reached. The usual start reports it.
        return
    if pid:  # This is the parent.
        child_socket.close()
        _waiting.append(ForkedProcess(title, pid, parent_socket))
        return

    # The rest runs in the child, which detaches itself and closes what it has inherited.
    os.setsid()
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    system.die_with_parent(parent)
    system.set_command_line(["penstock", title])

    parent_socket.close()
    while _waiting:
        _waiting.pop().stream.close()
    for descriptor in system.descriptors():
        with suppress(OSError):  # The descriptor that was used to list them is already closed.
            if descriptor > 2 and (descriptor in closes or os.get_inheritable(descriptor)):
                os.close(descriptor)
    _move_descriptor(os.open(os.devnull, os.O_RDONLY), 0)
    # This exception unwinds the parent's call stack, and makes `run_main` call the function.
    raise own_main.StartOver(partial(_wait_and_run, child_socket, load()))


def start_forked(
    title: str, arguments: Sequence[str], env: Mapping[str, str], output: Sequence[int] = (1, 2)
) -> ForkedProcess | None:
    """Let a waiting process run, with `output` as its stdout and stderr. Return None if there is no suitable one.

    A process is unsuitable if the environment or the limits have changed since it was forked. All waiting processes
    with this title are then stopped.
    """
    process = next((candidate for candidate in _waiting if candidate.title == title), None)
    if process is not None and process.inherited == _get_inheritable_state():
        data = marshal.dumps(([*arguments], {**env}))
        with suppress(OSError):  # The process has died, and a new interpreter takes its place.
            # Send the length of the data together with the descriptors, and then the data.
            socket.send_fds(process.stream, [len(data).to_bytes(4)], output)
            process.stream.sendall(data)
            _waiting.remove(process)
            return process
    dismiss(title)
    return None


@atexit.register
def dismiss(title: str | None = None) -> None:
    """Stop the waiting processes with this title, or all of them."""
    for process in [candidate for candidate in _waiting if title in (None, candidate.title)]:
        _waiting.remove(process)
        process.kill()
        process.wait()
        process.stream.close()


@cache
def _project_modules() -> set[str]:
    """Return the names of the files and packages in the working directory that are named like a library's module."""
    try:
        names = {name.removesuffix(".py") for name in os.listdir()} & {*sys.stdlib_module_names, "click", "zmq"}
    except OSError:  # Python cannot import from this directory either.
        return set()
    return {name for name in names if os.path.isfile(f"{name}.py") or os.path.isfile(f"{name}/__init__.py")}


def _get_inheritable_state() -> object:
    """Return what a new process would inherit. A tasks module may change it, for example to set LD_LIBRARY_PATH."""
    os.umask(umask := os.umask(0o077))
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
    limits = [resource.getrlimit(number) for name, number in vars(resource).items() if name.startswith("RLIMIT_")]
    directory = None
    with suppress(FileNotFoundError):
        directory = os.getcwd()
    return variables, limits, umask, directory, os.geteuid(), os.nice(0), system.affinity()


def _move_descriptor(descriptor: int, target: int) -> None:
    os.dup2(descriptor, target)
    os.close(descriptor)


def _wait_and_run(stream: socket.socket, main: Main) -> NoReturn:
    """Wait in a forked process for `start_forked`, adopt the output and environment that it sends, and run `main`."""
    size, output, _, _ = socket.recv_fds(stream, 4, 2)  # The data's length in 4 bytes, and 2 descriptors.
    if size:  # Otherwise the parent has gone.
        arguments, own_main.environment = marshal.loads(stream.recv(int.from_bytes(size), socket.MSG_WAITALL))
        for target, descriptor in enumerate(output, 1):  # These become stdout (1) and stderr (2).
            _move_descriptor(descriptor, target)
        os.environ.clear()
        os.environ.update(own_main.environment)
        main(stream, arguments)
    os._exit(0)

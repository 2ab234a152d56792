"""Runs commands, and kills everything that a command has started when the command exits.

Usage: `python program_runner.py serve PARENT`, or `python program_runner.py [patient] PARENT PROGRAM WORD...`

If a worker process started commands itself, some processes would outlive a killed worker process, because commands such
as `timeout` leave their parent's process group. This script runs in its own session, so it briefly outlives the worker
process, and notices when that process exits. It also adopts all orphaned descendants of a command, so that it can
always find them.

With SERVE, the script runs one command after the other for a worker process, because starting Python takes much longer
than a short command. Its stdin is a socket, over which `runners.py` sends the commands and signals, and gets the exit
codes. Otherwise the script runs one command, and exits in the same way, with the same exit code or signal.

A command that must not see the node's secrets is forked, and hides them with `cli/local/hiding.py` before it starts.

SIGTERM is forwarded to the command, which is killed after TERM_S. The signal KILL kills the command immediately. The
signal ASK sends it SIGTERM without a deadline.

The supervisor uses this script to start the MPI launcher on several hosts. With PATIENT, the script ignores SIGTERM,
which Slurm sends to all processes, because the supervisor decides when MPI stops. The launcher's descendants also get
TERM_S to exit after the launcher, because the watchers among them have to report and to remove their files.

The script is started by its path and imports only a few standard modules, so that it starts quickly and stays small.
It therefore has its own branches for macOS. There it cannot adopt orphans, and kills only the command's process group.
"""

import ctypes
import errno
import marshal
import os
import resource
import select
import signal
import socket
import struct
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from time import monotonic, sleep

TERM_S = 2.0  # How long the command's processes get to exit after SIGTERM.
READERS_S = 30.0  # How long the readers of a command's pipes, as in `tee >(gzip)`, may outlast the command.
LEFT_BEHIND = b"penstock: the command's background processes were killed; end it with `wait` to let them finish\n"
CANNOT_START = 126  # The exit code for a command that cannot be executed, as in shells.
_KILL_S = 0.002  # The delay before checking again for processes that still have to be killed.
_HAS_PRCTL = sys.platform == "linux"
_PARENT_S = 0.1  # Without prctl, the interval between checks of whether the parent has exited.
_PR_SET_PDEATHSIG = 1
_PR_SET_DUMPABLE = 4
_PR_SET_CHILD_SUBREAPER = 36
KILL = signal.SIGHUP  # Kills the command immediately. The kernel also sends it when the parent exits.
ASK = signal.SIGUSR1
PATIENT = "patient"
SERVE = "serve"
# An order is a signal number and 0, or 0 and the size of the marshalled command that follows it.
ORDER = struct.Struct("=II")
# A report has the exit code, the error number if the command could not start, the CPU time of all commands so far in
# microseconds, and the largest `ru_maxrss` of the command's processes.
REPORT = struct.Struct("=iiqq")
_SIGNALS = (signal.SIGTERM, signal.SIGCHLD, KILL, ASK)
# Signals that a worker process or Python ignores. The command gets their defaults back.
_IGNORED = {signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ}

Hiding = tuple[str, list[list[str]]]  # The script that confines a command, and the arguments of its `hide`.
Ended = dict[int, tuple[int, int]]  # The wait status and `ru_maxrss` of each reaped process, by pid.


class _Events:
    """The signals that this process receives, and those that the worker process sends over `orders`."""

    def __init__(self, parent: int, orders: socket.socket | None = None) -> None:
        """Route signals into a pipe, adopt orphaned descendants, and ask for KILL when the parent process exits."""
        self._parent = parent
        self._orders = orders
        self._signals, writer = os.pipe()
        for end in (self._signals, writer):
            os.set_blocking(end, False)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)

        # The handlers do nothing. They only make Python write each signal's number to the pipe.
        for number in _SIGNALS:
            signal.signal(number, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)

        adopt_orphans()
        _prctl(_PR_SET_PDEATHSIG, KILL)
        self._watched = [self._signals] if orders is None else [self._signals, orders.fileno()]

    @property
    def is_orphan(self) -> bool:
        return os.getppid() != self._parent

    def wait(self, timeout_s: float | None) -> tuple[list[int], bool]:
        """Return the signals that have arrived, and whether there is an order to read."""
        # Without prctl, the kernel does not report the parent's exit, so poll for it.
        if not _HAS_PRCTL:
            if self.is_orphan:
                return [KILL], False
            timeout_s = _PARENT_S if timeout_s is None else min(timeout_s, _PARENT_S)

        readable = select.select(self._watched, [], [], timeout_s)[0]
        # Each byte in the pipe is the number of a signal.
        numbers = [*os.read(self._signals, 4096)] if self._signals in readable else []
        if self._orders is not None and not self.is_orphan:
            # The kernel also sends KILL when only the thread that started this process exits.
            numbers = [number for number in numbers if number != KILL]
        return numbers, self._orders is not None and self._orders.fileno() in readable

    def signals(self, timeout_s: float | None) -> list[int]:
        """Return the signals for a running command. A closed socket counts as KILL."""
        numbers, has_order = self.wait(timeout_s)
        if has_order and self._orders is not None:
            order = b""
            with suppress(ConnectionError):
                order = self._orders.recv(ORDER.size, socket.MSG_WAITALL)
            numbers.append(ORDER.unpack(order)[0] if len(order) == ORDER.size else KILL)
        return numbers


def run(parent: int, program: str, words: list[str], patient: bool = False) -> int:
    """Run one command and return its exit code, which is negative if a signal killed it."""
    events = _Events(parent)
    if events.is_orphan:  # The parent exited before the parent-death signal was set up.
        return CANNOT_START
    try:
        pid = _spawn(program, words, os.environ, ())
    except OSError as error:
        sys.stderr.write(cannot_start(program, error.errno or 0))
        return CANNOT_START
    # `_finish` returns the exit code and the peak memory.
    return _finish(pid, events, patient)[0]


def serve(parent: int) -> None:
    """Run the commands that arrive on stdin, until the worker process closes the socket or exits."""
    # Move the socket away from stdin, so that the commands read from /dev/null instead.
    orders = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    events = _Events(parent, orders)

    while not events.is_orphan:
        # Wait until there is an order, which is item 1 of the result. Signals are ignored while no command is running.
        if not events.wait(None)[1]:
            continue

        # An order for a command comes with two file descriptors, for its stdout and stderr.
        order, outputs, _, _ = socket.recv_fds(orders, ORDER.size, 2)
        if len(order) < ORDER.size:
            return
        # The second field of an order is the size of the command that follows.
        if size := ORDER.unpack(order)[1]:  # Otherwise it is a signal for a command that has already exited.
            data = bytearray()
            while len(data) < size:
                if not (chunk := orders.recv(size - len(data))):
                    return
                data += chunk
            orders.sendall(_run_order(data, outputs, events))


def _run_order(data: bytearray, outputs: Sequence[int], events: _Events) -> bytes:
    """Run the marshalled command in `data`, and return the packed `REPORT` on how it ended.

    `outputs` has the file descriptors for the command's stdout and stderr. They are closed afterwards.
    """
    program, argv, environment, cwd, umask, cores, hiding = marshal.loads(data)
    pid = 0
    exit_code = CANNOT_START
    peak_memory = 0
    error_number = 0

    # Apply the settings to this process, so that the command inherits them, and start the command.
    try:
        for descriptor in outputs:
            os.set_inheritable(descriptor, False)
        os.umask(umask)
        if sys.platform == "linux" and cores:
            os.sched_setaffinity(0, cores)
        os.chdir(cwd)
        if hiding is None:
            pid = _spawn(program, argv, environment, outputs)
        else:
            pid = _spawn_confined(program, argv, environment, outputs, hiding)
    except OSError as error:
        error_number = error.errno or errno.EIO

    os.chdir("/")  # Do not keep the command's file system busy.
    if pid:
        exit_code, peak_memory = _finish(pid, events, False, outputs[1])  # Not patient, and with the command's stderr.
    for descriptor in outputs:  # The worker process reads until now, even if the command has closed its output.
        os.close(descriptor)

    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return REPORT.pack(exit_code, error_number, round(1e6 * (usage.ru_utime + usage.ru_stime)), peak_memory)


def cannot_start(program: str, error_number: int) -> str:
    """Return the line for stderr that says why a command could not be executed."""
    hint = ": does its first line name an interpreter, as #!/bin/sh?" if error_number == errno.ENOEXEC else ""
    return f"{program} cannot be started: {os.strerror(error_number)}{hint}\n"


def _spawn(program: str, argv: list[str], environment: Mapping[str, str], outputs: Sequence[int]) -> int:
    actions = [(os.POSIX_SPAWN_DUP2, descriptor, number) for number, descriptor in enumerate(outputs, 1)]
    return os.posix_spawn(
        program, argv, environment, file_actions=actions, setpgroup=0, setsigmask=(), setsigdef=_IGNORED
    )


def _spawn_confined(
    program: str, argv: list[str], environment: Mapping[str, str], outputs: Sequence[int], hiding: Hiding
) -> int:
    """Start a command as `_spawn` does, but hide some paths from it. It never runs if they cannot be hidden."""
    script, paths = hiding
    hide = _load_hide(script)
    reader, writer = os.pipe()  # It carries the number of an error, and `execve` closes it.
    child = os.fork()
    if child == 0:
        try:
            _prepare_child(outputs)
            try:
                hide(*paths)
            except OSError as error:
                os.write(2, os.fsencode(f"{error.filename or program}: {error.strerror}\n"))
            else:
                os.execve(program, argv, environment)
        except OSError as error:
            os.write(writer, bytes([error.errno or errno.EIO]))
        finally:
            os._exit(CANNOT_START)

    # In the parent, EOF means that there is no error to raise.
    os.close(writer)
    failure = os.read(reader, 1)
    os.close(reader)
    if failure:
        os.waitpid(child, 0)
        raise OSError(failure[0], os.strerror(failure[0]))
    return child


@cache
def _load_hide(script: str) -> Callable[..., None]:
    """Return the function `hide` of a script."""
    from importlib.machinery import SourceFileLoader  # Most pools never confine a command.

    names: dict[str, Callable[..., None]] = {}
    exec(SourceFileLoader("hiding", script).get_code("hiding") or "", names)
    return names["hide"]


def _prepare_child(outputs: Sequence[int]) -> None:
    """Give a forked process the group, the signals and the outputs that `_spawn` gives to a command."""
    os.setpgid(0, 0)
    signal.set_wakeup_fd(-1)
    for number in (*_SIGNALS, *_IGNORED):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for target, descriptor in enumerate(outputs, 1):
        os.dup2(descriptor, target)


def _finish(pid: int, events: _Events, patient: bool, stderr: int | None = None) -> tuple[int, int]:
    """Wait for the command, kill what it leaves behind, and return its exit code and its peak memory (`ru_maxrss`).

    With `patient`, SIGTERM is ignored. If a successful command has left processes running, write a note to `stderr`.
    """
    # `exits` gets (wait status, peak memory) for each process that is reaped, by pid.
    exits: Ended = {}
    _wait(pid, events, exits, patient)
    if _HAS_PRCTL:
        # Note whether the command has exited with status 0 while other children are still running, and kill these.
        has_leftovers = pid in exits and exits[pid][0] == 0 and _reap_children(exits)
        kill_descendants(exits)
        if has_leftovers and stderr is not None:
            with suppress(BrokenPipeError):  # The worker process has exited.
                os.write(stderr, LEFT_BEHIND)
    else:
        # This system cannot adopt orphans, so only the command's process group can be killed.
        _kill_group(pid, signal.SIGKILL)
        if pid not in exits:
            os.kill(pid, signal.SIGKILL)  # It may have left its process group.
            _, status, usage = os.wait4(pid, 0)
            exits[pid] = status, usage.ru_maxrss

    # A command that was never reaped counts as killed.
    status = exits[pid][0] if pid in exits else signal.SIGKILL
    return os.waitstatus_to_exitcode(status), max((peak for _, peak in exits.values()), default=0)


def adopt_orphans() -> None:
    """Become the parent of every descendant whose own parent exits."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def _prctl(option: int, value: int) -> None:
    if _HAS_PRCTL:
        ctypes.CDLL(None).prctl(option, value, 0, 0, 0)


def kill_descendants(exits: Ended) -> None:
    """Kill all children and the orphans that they leave, and store their statuses in `exits`."""
    while _reap_children(exits) and _kill_children():
        sleep(_KILL_S)


def _wait(program: int, events: _Events, exits: Ended, patient: bool) -> None:
    """Forward signals to the command until it has ended, or it is time to kill its remaining processes.

    `program` is the command's pid. The statuses of exited processes are stored in `exits`.
    """
    if patient:
        _wait_patiently(program, events, exits)
        return

    # Wait without a limit until SIGTERM or the command's exit sets a deadline. ASK passes on SIGTERM, but sets none.
    deadline_s: float | None = None
    while deadline_s is None or monotonic() < deadline_s:
        numbers = events.signals(None if deadline_s is None else max(0.0, deadline_s - monotonic()))
        if KILL in numbers:
            return
        if signal.SIGTERM in numbers:
            deadline_s = min(deadline_s or float("inf"), monotonic() + TERM_S)
        if signal.SIGTERM in numbers or ASK in numbers:
            _kill_group(program, signal.SIGTERM)

        has_children = _reap_children(exits)
        if not has_children:
            return
        if program in exits and deadline_s is None:
            # The command has exited, but has left processes behind. Some of them get time to finish.
            grace_s = _choose_grace_s()
            if not grace_s:
                return
            deadline_s = monotonic() + grace_s


def _wait_patiently(program: int, events: _Events, exits: Ended) -> None:
    """Wait for the command, which only KILL ends early, and then give its remaining processes TERM_S to exit."""
    deadline_s: float | None = None
    while deadline_s is None or monotonic() < deadline_s:
        numbers = events.signals(None if deadline_s is None else max(0.0, deadline_s - monotonic()))
        if KILL in numbers:
            _kill_group(program, signal.SIGKILL)

        has_children = _reap_children(exits)
        if not has_children:
            return
        if program in exits or KILL in numbers:
            deadline_s = deadline_s or monotonic() + TERM_S


def _choose_grace_s() -> float:
    """Return how long the processes that the command has left behind may go on, or 0 to kill them at once."""
    if _has_mpi_daemon():
        return TERM_S
    if _HAS_PRCTL and all(map(_reads_pipe, _iter_children())):
        return READERS_S
    return 0.0


def _reads_pipe(pid: int) -> bool:
    """Return whether a process has a pipe as its stdin, or has just exited."""
    try:
        return os.readlink(f"/proc/{pid}/fd/0").startswith("pipe:")
    except OSError as error:
        return error.errno == errno.ENOENT


def _has_mpi_daemon() -> bool:
    """Return whether the command has left Open MPI's helper daemon, which is about to remove its files and exit."""
    if _HAS_PRCTL:
        for pid in _iter_children():
            with suppress(OSError), open(f"/proc/{pid}/comm", "rb") as file:
                if file.read() == b"orted\n":
                    return True
    return False


def _kill_group(program: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):  # On macOS, a group of zombies gives EPERM.
        os.killpg(program, number)


def _reap_children(exits: Ended) -> bool:
    """Reap exited children and store their statuses in `exits`. Return False if no children remain."""
    try:
        while True:
            pid, status, usage = os.wait4(-1, os.WNOHANG)
            if not pid:
                return True
            exits[pid] = status, usage.ru_maxrss
    except ChildProcessError:
        return False


def _kill_children() -> bool:
    """Kill all children, whose own children this process then adopts. Return False if no child could be killed."""
    has_killed = False
    for pid in _iter_children():
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)
            has_killed = True
    return has_killed


def _iter_children() -> Iterator[int]:
    parent_pid = os.getpid()
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError), open(f"/proc/{name}/stat", "rb") as file:  # The process may have just exited.
            if int(file.read().rpartition(b")")[2].split()[1]) == parent_pid:
                yield int(name)


def _exit_by_signal(number: int) -> None:
    """Kill this process with the given signal, without a core dump, because the command has written its own."""
    _prctl(_PR_SET_DUMPABLE, 0)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with suppress(OSError):  # The handler of SIGKILL cannot be set.
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    os.kill(os.getpid(), number)


def _main(arguments: list[str]) -> None:
    """Run the script with the command-line arguments that the module's docstring describes."""
    if arguments[0] == SERVE:
        with suppress(ConnectionError):  # The worker process has exited.
            serve(int(arguments[1]))
        return

    patient = arguments[0] == PATIENT
    # Skip the word "patient" if it is there. True counts as the index 1.
    parent, program, *argv = arguments[patient:]
    code = run(int(parent), program, argv, patient)
    if code < 0:
        # A signal has killed the command, so exit in the same way.
        _exit_by_signal(-code)
    sys.exit(code)


if __name__ == "__main__":
    _main(sys.argv[1:])

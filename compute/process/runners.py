"""Starts commands through `program_runner.py`, and keeps that process for the next command."""

import marshal
import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Final

from ...common.system import system
from .job_meter import meter

if os.name != "nt":  # `penstock.testing` imports this module on Windows too.
    from . import program_runner
    from .program_runner import ORDER, REPORT

_encode = lru_cache(maxsize=1024)(os.fsencode)  # Most variables are the same for all commands.


class Runner:
    """A process that runs one command at a time. Closing it kills the running command and its descendants."""

    def __init__(self) -> None:
        """Start the runner process. Its stdin is a socket, over which it gets orders and sends reports."""
        self._socket, child_socket = socket.socketpair()
        self._socket.setblocking(True)  # A task may have called `socket.setdefaulttimeout`.
        child_socket.setblocking(True)
        self._cpu_us = 0  # The CPU time of the commands so far.
        # -I and -S make Python ignore the user's settings and the site packages.
        argv = [sys.executable, "-I", "-S", program_runner.__file__, program_runner.SERVE, str(os.getpid())]
        with child_socket:
            self._process = subprocess.Popen(
                argv, stdin=child_socket.fileno(), stdout=subprocess.DEVNULL, cwd="/", start_new_session=True
            )

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    @property
    def has_finished(self) -> bool:
        """Whether the command has exited, so that `finish` would not wait."""
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return bool(poll.poll(0))

    def start(
        self, program: str, argv: list[str], cwd: str, environment: Mapping[str, str], umask: int | None,
        hiding: program_runner.Hiding | None = None,
    ) -> tuple[int, int]:  # fmt: skip
        """Start a command, and return the descriptors of its stdout and stderr, which the caller must close.

        If `umask` is None, the command gets the umask of this process. `hiding` has the script that hides paths from
        the command, and its lists of paths.
        """
        if umask is None:
            umask = os.umask(0o077)  # The umask can only be read by setting it, so the next line restores it.
            os.umask(umask)
        encoded = dict(zip(map(_encode, environment), map(_encode, environment.values()), strict=True))
        data = marshal.dumps((
            os.fsencode(program), [*map(os.fsencode, argv)], encoded, os.fsencode(cwd), umask, system.affinity(),
            hiding,
        ))  # fmt: skip

        stdout, child_stdout = os.pipe()
        stderr, child_stderr = os.pipe()
        meter.record_command_start(self._process.pid, self._cpu_us)
        try:
            with suppress(ConnectionError):  # `finish` reports how the runner died.
                # The signal number 0 means that a command follows. The write ends of the pipes are sent with it.
                message = ORDER.pack(0, len(data)) + data
                sent = socket.send_fds(self._socket, [message], [child_stdout, child_stderr])
                if sent < len(message):
                    self._socket.sendall(message[sent:])
        finally:
            os.close(child_stdout)
            os.close(child_stderr)
        return stdout, stderr

    def send_signal(self, number: int) -> None:
        """Send SIGTERM, KILL or ASK. It never reaches a later command, because it travels in order with them."""
        with suppress(ConnectionError):
            self._socket.sendall(ORDER.pack(number, 0))

    def finish(self) -> tuple[int, int]:
        """Wait for the command. Return its exit code, and the error number if it could not be started, or else 0.

        Also record the command's CPU time and peak memory in the job meter.
        """
        report = b""
        with suppress(ConnectionError):
            report = self._socket.recv(REPORT.size, socket.MSG_WAITALL)
        if len(report) < REPORT.size:
            # The runner itself has died, so report its exit code, but never a success.
            return self._process.wait() or program_runner.CANNOT_START, 0
        code, error_number, total_cpu_us, max_rss = REPORT.unpack(report)
        meter.record_command_end(total_cpu_us - self._cpu_us, system.MAXRSS_BYTES * max_rss)
        self._cpu_us = total_cpu_us
        return code, error_number

    def close(self) -> None:
        self._socket.close()
        self._process.wait()
        meter.forget(self._process.pid)


class Runners:
    """The source of runners. Only a worker process sets `keeps_one`, so other programs have no lasting child."""

    def __init__(self) -> None:
        self.keeps_one = False
        self._idle: list[Runner] = []

    @contextmanager
    def borrow(self) -> Iterator[Runner]:
        """Yield a runner for one command. If the block raises, the command is killed."""
        if self._idle and not self._idle[0].is_alive:
            self.close()
        runner = self._idle.pop() if self._idle else Runner()
        try:
            yield runner
        except BaseException:
            runner.close()
            raise
        if self.keeps_one:
            self._idle.append(runner)
        else:
            runner.close()

    def close(self) -> None:
        """Stop the idle runner, so that a task in Python finds no child process that it has not started."""
        while self._idle:
            self._idle.pop().close()


runners: Final = Runners()

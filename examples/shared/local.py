"""Runs an application on this machine: a broker with users, and the processes of the application.

`python -m APPLICATION up` uses it, and so do tests and drills, which kill the processes and the nodes of the broker.
"""

import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from types import TracebackType
from typing import Self
from urllib.parse import quote

import penstock
from penstock.cli.local.node_folder import node_token
from penstock.cli.local.private_cluster import PrivateCluster, wait_until
from penstock.cli.local.private_daemon import START_S
from penstock.cli.local.processes import Started, stop
from penstock.common.durable_file import write_durably

from .advice import without_pool_advice
from .environment import without_penstock_variables
from .program import UP_PID
from .shells import patience

EXAMPLES = Path(__file__).parents[1]  # The directory in which `python -m APPLICATION` finds the application.
Roles = Mapping[str, Sequence[str]]  # The grants of each role, such as "push:orders".


class User:
    """A user of the application. The roles may be built into the broker or defined by the application."""

    def __init__(self, name: str, *roles: str, password: str = "") -> None:
        self.name, self.roles = name, roles
        self.password = password or f"password of {name}"


class Program:
    """A child process that runs `python -m MODULE ARGUMENTS`.

    The child receives its token in an environment variable. It exits when this process exits, even after a crash.
    """

    def __init__(self, token: str, module: str, *arguments: str) -> None:
        self.command = [sys.executable, "-m", "shared.program", module, *arguments]
        self._environment = os.environ | {"PENSTOCK_TOKEN": token, UP_PID: str(os.getpid())}
        self.process: subprocess.Popen[bytes] | None = None
        self.start()

    def start(self) -> None:
        """Start or restart the process."""
        self.process = subprocess.Popen(self.command, cwd=EXAMPLES, env=self._environment, start_new_session=True)

    def kill(self) -> None:
        """Kill the process, as `kill -9` does."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        if self.process is not None:
            stop(self.process)


def seen_from_here(path: Path) -> str:
    """Return the path for a message: relative if it is below the current directory. For commands, use `for_shell`."""
    path, here = path.absolute(), Path.cwd()
    return str(path.relative_to(here) if path.is_relative_to(here) else path)


def for_shell(path: str | Path) -> str:
    """Quote a path for a command that people paste into a shell."""
    word = str(path)
    # A shell searches PATH for a bare name, and a leading dash would start an option.
    return shlex.quote(f"./{word}" if "/" not in word or word.startswith("-") else word)


def python_command(application: str) -> str:
    """Return the shell command that runs the application with this Python, from the current directory."""
    return f"{for_shell(os.path.relpath(sys.executable))} -m {application}"


def check_port(port: int) -> None:
    """Exit with an error message if the port is invalid or already in use."""
    if not 0 < port < 2**16:
        raise SystemExit(f"there is no port {port}: choose one from 1 to 65535")
    if _listens(port):
        raise SystemExit(f"port {port} is in use: stop the other program, or choose another port")


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _end(number: int, _frame: object) -> None:
    """Treat a signal like Ctrl-C, but only once, because closing a terminal may send the signal twice."""
    signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


class Unguarded(Started):
    """A context manager that runs a broker without authentication, and the application's processes.

    `folder` is the directory in which the data is kept between runs. If it is None, the data is deleted on exit.
    `nodes` is the number of broker nodes, and applies only to a new directory.

    Within the block, the PENSTOCK_* variables for another broker are hidden, and so is the advice to start a pool.
    """

    def __init__(self, nodes: int = 1, folder: Path | None = None, settings: str = "") -> None:
        try:
            self.cluster = PrivateCluster(nodes, settings, folder)
        except penstock.AlreadyExists as error:
            hint = "if `up` runs in another terminal, go on there, or stop it, or take another directory"
            raise penstock.AlreadyExists(f"another program uses {folder}, or its ports", hint) from error
        self._is_temporary = folder is None
        self.programs: list[Program] = []

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.enter_context(without_penstock_variables())
            stack.enter_context(without_pool_advice())
            with patience("Starting. On a busy machine that takes a while ..."):
                super().__enter__()
            stack.callback(self.close)
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.__exit__(kind, error, trace)

    def start(self) -> None:
        self.cluster.start()

    def run_service(self, port: int, module: str, *arguments: str) -> Program:
        """Start an HTTP service, which has no permissions of its own, and wait until it listens on `port`."""
        check_port(port)
        service = self._run("", module, *arguments)
        wait_until(lambda: _listens(port), f"{module} does not listen on port {port}", START_S)
        return service

    def _run(self, token: str, module: str, *arguments: str) -> Program:
        program = Program(token, module, *arguments)
        self.programs.append(program)
        return program

    def close(self) -> None:
        for program in reversed(self.programs):
            program.stop()
        self.cluster.close()

    @property
    def ending(self) -> str:
        """The message in which `up` explains how to stop it and what happens to the data."""
        if self._is_temporary:
            return "Ctrl-C ends everything, and nothing is kept."
        return f"Ctrl-C ends everything. The next `up` goes on with the data in {seen_from_here(self.cluster.folder)}."

    def wait(self) -> None:
        """Block until Ctrl-C, SIGTERM or SIGHUP. Meanwhile, restart any process or node that exits."""
        signal.signal(signal.SIGTERM, _end)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # Under `nohup`, SIGHUP must stay ignored.
            signal.signal(signal.SIGHUP, _end)
        try:
            while True:
                for program in self.programs:
                    if program.process is not None and program.process.poll() is not None:
                        program.start()
                for node in self.cluster.nodes.values():
                    if not node.running:
                        node.launch()
                time.sleep(0.5)
        except KeyboardInterrupt:
            with suppress(OSError):  # The terminal may have been closed.
                print("stopping", flush=True)


class Local(Unguarded):
    """A context manager that runs a broker with user accounts, and processes that act as those users."""

    def __init__(self, users: Sequence[User], roles: Roles, nodes: int = 1, folder: Path | None = None) -> None:
        super().__init__(nodes, folder, "auth = true\n")
        self.users = {user.name: user for user in users}
        self._roles = roles

    def start(self) -> None:
        """Start the broker. Add the users only on the first start, so that a deleted user does not come back."""
        super().start()
        self.admin = penstock.connect(token=self._admin_token())
        for name, grants in self._roles.items():
            self.admin.users.set_role(name, grants)
        if not self._tokens.exists():
            for user in self.users:
                self._ensure(user)
            self._tokens.mkdir(mode=0o700)

    @property
    def _tokens(self) -> Path:
        return self.cluster.folder / "tokens"

    def has(self, user: str) -> bool:
        """Return whether the user currently exists."""
        return any(each.name == user for each in self.admin.users.list())

    def _ensure(self, name: str) -> None:
        if not self.has(name):
            user = self.users[name]
            self.admin.users.add(name, user.password, user.roles)

    def _admin_token(self) -> str:
        """Return a token based on a node's key, which grants all permissions."""
        folder = self.cluster.folder / "node-1"
        wait_until(lambda: node_token(folder / "data", folder / "curve.key_secret"), "the broker has no users", START_S)
        return str(node_token(folder / "data", folder / "curve.key_secret"))

    @property
    def address(self) -> str:
        """The broker's address, which users need in order to log in."""
        return (self.cluster.folder / "node-1" / "data" / "address").read_text().strip()

    def token(self, user: str, *scope: str) -> str:
        """Return a token with which a program acts as `user`. The same token is reused for as long as it is valid."""
        return self.token_file(user, *scope).read_text()

    def token_file(self, user: str, *scope: str) -> Path:
        """Return the path of a file that contains the user's token, for use as PENSTOCK_TOKEN_FILE."""
        name = " ".join((user, *scope))
        file = self._tokens / quote(name, safe=" ")
        known = any(each.name == name for each in self.admin.users.tokens(user))
        if not known or not file.exists():
            if known:  # The token exists but its file is missing, so it has to be replaced.
                self.admin.users.revoke_token(name, user)
            write_durably(file, self.admin.users.add_token(name, scope=scope or None, user=user).encode())
        return file

    def run(self, user: str, module: str, *arguments: str) -> Program:
        """Start a process of the application that acts as `user`.

        If the user has been deleted, create the account again, because the application needs it.
        """
        self._ensure(user)
        return self._run(self.token(user), module, *arguments)

    def close(self) -> None:
        if hasattr(self, "admin"):
            self.admin.close()
        super().close()

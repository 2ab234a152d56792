"""Helpers for tests that run `up` the way a user does, and paste the commands that it prints into a shell."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_cluster import wait_until
from penstock.common.sockets.curve import new_keys
from penstock.protocol.users.addresses import Address, Token

from .local import EXAMPLES

# A directory name that a shell misreads unless it is quoted. mpi4py would expand `$project` too if it were set.
AWKWARD = """Ana's "new" $project"""
LIMIT_S = 90.0


@contextmanager
def free_port() -> Iterator[str]:
    """Reserve a loopback port for the duration of the block."""
    with closing(ReservedPorts()) as ports:
        yield ports.endpoint().rpartition(":")[2]


@contextmanager
def another_daemon(directory: Path) -> Iterator[dict[str, str]]:
    """Yield the variables of a user who has a broker of their own. That broker is not running."""
    with free_port() as port:
        endpoint, missing = f"tcp://127.0.0.1:{port}", str(directory / "missing")
        token = Token(Address("0" * 32, {endpoint: new_keys().public}), new_keys().secret, "stranger")
        yield {
            "PENSTOCK_ENDPOINT": endpoint,
            "PENSTOCK_LISTEN": endpoint,
            "PENSTOCK_SERVE_ADVERTISE": endpoint,
            "PENSTOCK_TOKEN": str(token),
            "PENSTOCK_USER": "stranger",
            "PENSTOCK_CONTEXT": "elsewhere",
            "PENSTOCK_TOKEN_FILE": missing,
            "PENSTOCK_ADMIN_PASSWORD_FILE": missing,
            "PENSTOCK_CONFIG": missing,
            "PENSTOCK_DATA": missing,
        }


@dataclass(frozen=True)
class Terminal:
    """The output of a running `up`, and the environment of its user."""

    log: Path
    environment: dict[str, str]

    @property
    def output(self) -> str:
        return self.log.read_text()

    def line(self, part: str) -> str:
        """Return the first line of the output that contains `part`."""
        return next(line.strip() for line in self.output.splitlines() if part in line)

    def paste(self, *lines: str, typed: str = "") -> str:
        """Run the lines in a second terminal, and return what they print."""
        return subprocess.run(
            ["sh", "-c", "\n".join(lines)],
            cwd=EXAMPLES,
            env=self.environment,
            input=typed,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=LIMIT_S,
        ).stdout


@contextmanager
def running_up(application: str, directory: Path, *options: str) -> Iterator[Terminal]:
    """Run `up` with the variables of another broker, and with Python and the data in an awkwardly named directory."""
    home, python, log = directory / AWKWARD, Path(sys.executable), directory / "up.log"
    home.mkdir()
    (home / "venv").symlink_to(python.parents[1])
    python = home / "venv" / python.relative_to(python.parents[1])
    command = [str(python), "-m", application, "up", "--nodes", "1", "--data", str(home / "data"), *options]
    with another_daemon(directory) as variables, log.open("wb") as file:
        terminal = Terminal(log, os.environ | variables)
        with subprocess.Popen(command, cwd=EXAMPLES, env=terminal.environment, stdout=file, stderr=file) as up:
            try:
                wait_until(lambda: "Ctrl-C ends" in terminal.output or up.poll() is not None, "no start", LIMIT_S)
                assert up.poll() is None, terminal.output
                yield terminal
            finally:
                up.send_signal(signal.SIGTERM)
                try:
                    up.wait(LIMIT_S)
                finally:
                    up.kill()

"""Somebody at a machine with a network, a home directory and an /etc/hosts of its own."""

import contextlib
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from kit.reader import Command
from kit.waiting import wait_until

from faults.namespaces import Hosts
from penstock.cli.local.processes import spawn, stop

RUN_S = 60.0
# What the installers of these systems write into /etc/hosts about the machine itself.
OWN_LINES = {
    "debian": "127.0.0.1\tlocalhost\n127.0.1.1\t{name}.lab\t{name}\n::1 localhost ip6-localhost ip6-loopback\n",
    "fedora": "127.0.0.1 localhost localhost.localdomain\n::1 localhost localhost.localdomain\n{address} {name}\n",
}


class Machine:
    """Somebody types commands on it, in the home directory."""

    def __init__(self, hosts: Hosts, number: int) -> None:
        self.number, self.address = number, hosts.host(number)
        self.home = hosts.folder / str(number)
        self.home.mkdir()
        self.data = self.home / "penstock-data"
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        variables = [f"HOME={self.home}", f"XDG_RUNTIME_DIR={self.home}", f"PATH={path}"]
        self._program = [*hosts.inside(number), "env", "-i", "-C", str(self.home), *variables]

    def run(self, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        words = [*self._program, "bash", "-c", line]
        return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=RUN_S, check=False)

    def ok(self, line: str, stdin: str = "") -> str:
        """The output of a command that succeeds."""
        done = self.run(line, stdin)
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout.strip()

    def on_terminal(self, line: str) -> str:
        """Run a command that must succeed, and return what it shows on a terminal."""
        command = Command(shlex.join([*self._program, "bash", "-c", line]), self.home, os.environ)
        try:
            wait_until(command.has_exited, line, RUN_S)
            printed = command.screen()
        finally:
            command.stop()
        assert command.process.returncode == 0, f"{line}: {printed}"
        return printed

    @contextlib.contextmanager
    def running(self, line: str) -> Iterator[Path]:
        """A command that runs until the end of the `with`; the file with its output."""
        file = self.home / f"{len([*self.home.glob('*.log')])}.log"
        with file.open("wb") as log:
            process = spawn(["-c", f'exec env {line} "$@"', "bash"], log, [*self._program, "bash"])
        try:
            yield file
        except BaseException:
            print(f"-- machine {self.number}: {line}\n{file.read_text(errors='replace')[-4000:]}")  # noqa: T201 (why)
            raise
        finally:
            stop(process)

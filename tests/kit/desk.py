"""A broker, pools and users' programs, each in a process of its own, in the directory of a test."""

import os
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

import penstock
from kit.waiting import wait_for_log
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK, stop

LIMIT_S = 120


class Desk:
    """Somebody's directory, from which they use a broker."""

    def __init__(self, directory: Path, daemon: PrivateDaemon) -> None:
        self.directory, self.daemon = directory, daemon
        self.queue = directory.name.replace("_", "-")
        self.client = penstock.connect(daemon.endpoint)
        self.environment = {**os.environ, "PENSTOCK_ENDPOINT": daemon.endpoint}
        self.environment["PENSTOCK_STATE_DIR"] = str(directory / "state")
        self.pools: list[subprocess.Popen[bytes]] = []

    def write(self, name: str, text: str) -> Path:
        """Write a file. In its text, QUEUE stands for the name of this test's queue, as a string."""
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(textwrap.dedent(text).replace("QUEUE", repr(self.queue)))
        return path

    def pool(self, *options: str, program: tuple[str, ...] = PENSTOCK, cwd: str = ".", queue: bool = True) -> Path:
        """Start a pool with one rank, wait until it is ready, and return its log."""
        log = self.directory / f"pool-{len(self.pools)}.log"
        command = [*program, "pool", "start", "--ranks=1", *[f"--queue={self.queue}"] * queue, *options]
        with log.open("wb") as file:
            self.pools.append(
                subprocess.Popen(command, cwd=self.directory / cwd, env=self.environment, stdout=file, stderr=file)
            )
        wait_for_log(log, "ready for")
        return log

    def run(self, *command: str | Path, cwd: str = ".", code: int = 0, **variables: str) -> subprocess.CompletedProcess:
        environment = {**self.environment, **variables}
        done = subprocess.run(
            command, cwd=self.directory / cwd, env=environment, capture_output=True, text=True, timeout=LIMIT_S
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def python(self, text: str, name: str = "study.py", **more: str) -> subprocess.CompletedProcess:
        """Run a script in its own directory. It fails the test if one of its assertions fails."""
        path = self.write(name, text)
        return self.run(sys.executable, path, cwd=str(path.parent), **more)

    def penstock(self, *words: str, **more: str) -> subprocess.CompletedProcess:
        return self.run(*PENSTOCK, *words, **more)

    def close(self) -> None:
        for pool in self.pools:
            stop(pool)
        self.client.close()


def restartable_daemon() -> PrivateDaemon:
    """Return a broker that has the same address after a restart."""
    daemon = PrivateDaemon()
    daemon.listen = f"ipc://{daemon.folder}/socket"
    return daemon


@pytest.fixture(scope="session")
def shared_daemon() -> Iterator[PrivateDaemon]:
    with PrivateDaemon() as daemon:
        yield daemon


@pytest.fixture
def desk(tmp_path: Path, shared_daemon: PrivateDaemon) -> Iterator[Desk]:
    made = Desk(tmp_path, shared_daemon)
    yield made
    made.close()

"""A tasks module in several releases, for tests that restart pools."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kit.desk import Desk, restartable_daemon
from kit.waiting import wait_for_log, wait_until
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK, stop

# A job notes its start, and runs until the file `gate` exists.
TASKS = """
import os, pathlib, sys, time
import penstock

HOME = pathlib.Path({home!r})

def run(name, gate):
    with (HOME / "starts").open("a") as file:
        print(name, file=file)
    deadline = time.monotonic() + 120
    while gate and not (HOME / gate).exists() and time.monotonic() < deadline:
        time.sleep(0.02)

@penstock.task(queue="prices", name="price", max_failures=1)
def price(name="", gate="", fails=False):
    run(name, gate)
    assert not fails
    return {release}

@penstock.task(queue="prices", name="where")
def where():
    return {{"directory": os.getcwd(), "prefix": sys.prefix, "version": penstock.__version__}}

@penstock.task(queue="prices", name="crash", max_failures=1)
def crash(gate):
    run("crash", gate)
    os._exit(1)
"""


class Shop(Desk):
    """A directory with a broker of its own, because `pool restart` reaches all pools of a broker."""

    def __init__(self, directory: Path, daemon: PrivateDaemon) -> None:
        super().__init__(directory, daemon)
        self.commands: list[subprocess.Popen[bytes]] = []

    def close(self) -> None:
        for command in self.commands:
            stop(command)
        super().close()

    def release(self, number: int, directory: str = ".", more: str = "") -> None:
        self.write(f"{directory}/prices.py", TASKS.format(home=str(self.directory), release=number) + more)

    def start(self, *options: str, **more) -> Path:
        """Start a pool, wait until the broker lists it as ready, and return its log."""
        log = self.pool("--tasks=prices", *options, queue=False, **more)
        self.wait_for_phase("ready")
        return log

    def wait_for_phase(self, phase: str) -> None:
        def has_phase() -> bool:
            return any((pool.pid, pool.phase) == (self.pools[-1].pid, phase) for pool in self.client.pools())

        wait_until(has_phase, f"the newest pool is {phase}")

    def submit(self, task: str = "price", **arguments):
        return self.client.submit("prices", arguments, task=task)

    def hold(self, name: str, **arguments):
        """Submit a job that runs until `open` is called with its name, and wait for its start."""
        job = self.submit(name=name, gate=name, **arguments)
        wait_until(lambda: name in self.starts(), f"the job {name} starts")
        return job

    def open(self, gate: str) -> None:
        (self.directory / gate).touch()

    def starts(self) -> list[str]:
        file = self.directory / "starts"
        return file.read_text().split() if file.exists() else []

    def begin_restart(self, awaited: str, *words: str) -> subprocess.Popen[bytes]:
        """Start `pool restart`, and return its process once it has printed `awaited` on stderr."""
        log = self.directory / f"restart-{len(self.commands)}.log"
        with log.open("wb") as stderr, log.with_suffix(".out").open("wb") as stdout:
            arguments = [*PENSTOCK, "pool", "restart", *words]
            command = subprocess.Popen(arguments, env=self.environment, stdout=stdout, stderr=stderr)
        self.commands.append(command)
        wait_for_log(log, awaited)
        return command

    def list_pools(self) -> list[dict]:
        return [json.loads(line) for line in self.penstock("pool", "list", "--json").stdout.splitlines()]

    def point_link(self, target: str) -> None:
        """Point the link `current` at a directory. Pools that start in it see the link, as after `cd current`."""
        (self.directory / "next").symlink_to(target)
        (self.directory / "next").replace(self.directory / "current")
        self.environment["PWD"] = str(self.directory / "current")


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with restartable_daemon() as daemon:
        shop = Shop(tmp_path, daemon)
        shop.release(1)
        yield shop
        shop.close()

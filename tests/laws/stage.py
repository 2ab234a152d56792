"""Starts the broker and the other processes of one seed, and leaves none of them behind."""

import os
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil

HERE = Path(__file__).resolve().parent
START_S = 120


@dataclass(frozen=True)
class Setup:
    """What all seeds of a run share."""

    broker_python: str = sys.executable
    pool_python: str = sys.executable
    patience_s: float = 4.0  # The least time for which nothing must happen before that counts as idling.
    bug: str = ""  # A `PlantedBug` for all processes, as MODULE:NAME.
    interrupted: threading.Event = field(default_factory=threading.Event)


class Stage:
    """A context manager for processes that work in `directory`, and write their logs there."""

    def __init__(self, directory: Path, setup: Setup) -> None:
        self.directory, self.setup = directory, setup
        self._processes: dict[str, subprocess.Popen] = {}
        self._brokers = 0
        self._home = tempfile.TemporaryDirectory(prefix="laws-")  # The path of a socket has to be short.
        self.endpoint = f"ipc://{self._home.name}/socket"
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")},
            **dict.fromkeys(("HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "TMPDIR", "LAWS_STAGE"), self._home.name),
            "PENSTOCK_ENDPOINT": self.endpoint,
            "PYTHONPATH": os.pathsep.join([str(HERE / "startup"), str(HERE.parent)]),
            "LAWS_BUG": setup.bug,
        }

    def __enter__(self) -> Stage:
        return self

    def __exit__(self, *_: object) -> None:
        deadline = time.monotonic() + START_S
        while left := self.living():
            assert time.monotonic() < deadline, f"these processes do not exit: {left}"
            for process in left:
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            time.sleep(0.05)
        for process in self._processes.values():
            process.wait()
        self._home.cleanup()

    def living(self) -> list[psutil.Process]:
        """Return the stage's processes. Orphans are recognized by a variable that they have inherited."""
        found = [psutil.Process(each.pid) for each in self._processes.values() if each.poll() is None]
        for pid in psutil.pids():
            with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
                if (process := psutil.Process(pid)).environ().get("LAWS_STAGE") == self._home.name:
                    found.append(process)
        return found

    def start(
        self, name: str, python: str, arguments: list[str], directory: Path | None = None, **variables: str
    ) -> None:
        """Start the command `penstock`, with its output in NAME.log. It enters `directory` as a shell would."""
        if directory is not None:
            variables["PWD"] = str(directory)
        self._start(name, [python, "-m", "penstock", *arguments], variables, directory)

    def add_library(self) -> Path:
        """Return a new directory whose modules count as installed."""
        (library := self.directory / "site-packages").mkdir()
        self._environment["PYTHONPATH"] += f"{os.pathsep}{library}"
        return library

    def run_script(self, name: str, script: str) -> None:
        """Run a script, which has to succeed. It finds `name` in JOB_ID, which does not count as an input of calls."""
        self._start(name, [sys.executable, script], {"JOB_ID": name, "PYTHONDONTWRITEBYTECODE": "1"})
        assert self._processes[name].wait(5 * START_S) == 0, self._output(name)

    def _start(self, name: str, command: list[str], variables: dict[str, str], directory: Path | None = None) -> None:
        with (self.directory / f"{name}.log").open("w") as log:
            self._processes[name] = subprocess.Popen(
                command,
                cwd=directory or self.directory,
                env=self._environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def run(self, name: str, arguments: list[str]) -> None:
        """Run the command `penstock`, which has to succeed."""
        self.start(name, self.setup.broker_python, arguments)
        assert self._processes[name].wait(START_S) == 0, self._output(name)

    def poll(self, name: str) -> int | None:
        """Return the exit code of a process, or None if it is running."""
        return self._processes[name].poll()

    def signal(self, name: str, number: int) -> None:
        self._processes[name].send_signal(number)

    def wait_for(self, name: str, text: str) -> None:
        """Wait until a process has printed `text`."""
        deadline = time.monotonic() + START_S
        while text not in self._output(name):
            if self._processes[name].poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{name} has not started:\n{self._output(name)}")
            self.sleep(0.05)

    def start_broker(self) -> None:
        """Start the broker. If it is running, kill it first."""
        if previous := self._processes.get(f"broker{self._brokers}"):
            previous.kill()
            previous.wait()
        self._brokers += 1
        name, data = f"broker{self._brokers}", f"{self._home.name}/data"
        self.start(name, self.setup.broker_python, ["serve", "--data", data, "--no-pools", "--listen", self.endpoint])
        self.wait_for(name, " started ")

    def sleep(self, seconds: float) -> None:
        """Sleep, and pass Ctrl-C on to the thread that plays this seed."""
        if self.setup.interrupted.wait(seconds):
            raise KeyboardInterrupt

    def _output(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()


def is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False

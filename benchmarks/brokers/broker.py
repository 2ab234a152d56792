"""The interface that each benchmarked broker implements: a local server with its own data directory, and a client."""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path

START_S = 90.0  # The startup timeout in seconds. RabbitMQ takes 10 seconds even on an idle machine.
STOP_S = 30.0
WINDOW = 1000  # The maximum number of unconfirmed messages per producer.


class Client(ABC):
    """A connection that publishes to and consumes from the benchmark's queue."""

    @abstractmethod
    def send(self, body: bytes) -> None:
        """Publish one message, and wait until the broker has confirmed it."""

    @abstractmethod
    def send_all(self, bodies: Iterator[bytes]) -> None:
        """Publish all messages, with at most WINDOW unconfirmed at a time. Return when all are confirmed."""

    @abstractmethod
    def receive(self, count: int) -> Sequence[bytes]:
        """Wait for at least one message, and return at most `count` messages."""

    @abstractmethod
    def ack(self) -> None:
        """Acknowledge everything that `receive` has returned."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection, after the broker has received all acknowledgements."""


class Broker(ABC):
    """A broker that can be started on a free loopback port."""

    name: str
    program: str  # The name of the executable, which `program_path` looks up.
    version_command: Sequence[str] = ()  # The command that prints the version. Defaults to `program --version`.
    durability: str  # Where a message is stored by the time the broker confirms it.

    def __init__(self) -> None:
        self.port = free_port()

    @property
    def version(self) -> str:
        """The version that the broker's executable reports."""
        program, *options = self.version_command or (self.program, "--version")
        words = [program_path(program) or program, *options]
        told = subprocess.run(words, capture_output=True, text=True, timeout=START_S, check=False)
        found = re.search(r"\d+(\.\d+)+", told.stdout + told.stderr)
        return found[0] if found else "unknown"

    @abstractmethod
    def commands(self, folder: Path) -> Sequence[Sequence[str]]:
        """Return the commands that start the broker, in order. The last command listens on `port`."""

    def environment(self, folder: Path, number: int) -> Mapping[str, str]:
        """Return additional environment variables for the command with this number, counted from 0."""
        return {}

    @abstractmethod
    def create_queue(self) -> None:
        """Create an empty queue."""

    @abstractmethod
    def connect(self) -> Client:
        """Return a new client."""

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the broker with an empty data directory for the duration of the block, and then delete the directory."""
        with tempfile.TemporaryDirectory(prefix="penstock-brokers-") as name, ExitStack() as closing:
            folder = Path(name)
            log = closing.enter_context((folder / "log").open("wb"))
            for number, command in enumerate(self.commands(folder)):
                process = subprocess.Popen(
                    [program_path(command[0]) or command[0], *command[1:]],
                    cwd=folder,
                    env={**os.environ, **self.environment(folder, number)},
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
                closing.callback(_stop, process)
            self._wait_ready(process, folder / "log")
            yield

    def _wait_ready(self, process: subprocess.Popen[bytes], log: Path) -> None:
        deadline_s = time.monotonic() + START_S
        while True:
            try:
                socket.create_connection(("127.0.0.1", self.port), 1).close()
                return self.create_queue()
            except Exception as fault:  # Each client library raises different exceptions while its broker is starting.
                if process.poll() is not None or time.monotonic() > deadline_s:
                    raise RuntimeError(f"{self.name} did not start: {log.read_text()[-2000:]}") from fault
            time.sleep(0.05)


def program_path(name: str) -> str | None:
    """Find an executable next to this Python, in Debian's directories for the brokers, or on the PATH.

    Debian's RabbitMQ directory comes before the PATH, because the `rabbitmq-server` on the PATH switches to another
    user, who cannot write to the data directory.
    """
    folders = (str(Path(sys.executable).parent), "/usr/lib/rabbitmq/bin", os.environ.get("PATH", ""), "/usr/sbin")
    return shutil.which(name, path=os.pathsep.join(folders))


def batches(bodies: Iterator[bytes]) -> Iterator[list[bytes]]:
    """Split the message bodies into lists of at most WINDOW items."""
    while batch := list(islice(bodies, WINDOW)):
        yield batch


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(STOP_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()

"""The command line as a user types it, against a private broker, or one whose clock the test turns."""

import io
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import pytest
from kit.command_line import run_command
from kit.desk import desk, shared_daemon  # noqa: F401

from penstock.cli.common.options import Options
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.main import run
from penstock.testing import Broker
from penstock.testing.fixtures import broker as broker

RUN_S = 60.0


@dataclass(frozen=True)
class Shell:
    """Runs `penstock` with the broker's endpoint in the environment, as a script would."""

    endpoint: str
    limit_s: float = field(default=RUN_S, kw_only=True)

    def __call__(self, *words: str, stdin: str | bytes = b"", **variables: str) -> subprocess.CompletedProcess[str]:
        environment = {key: value for key, value in os.environ.items() if not key.startswith("PENSTOCK_")}
        given = stdin.encode() if isinstance(stdin, str) else stdin
        done = run_command(words, given, environment | {"PENSTOCK_ENDPOINT": self.endpoint} | variables, self.limit_s)
        out, err = done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
        assert "Traceback" not in err, err
        return subprocess.CompletedProcess(done.args, done.returncode, out, err)

    def ok(self, *words: str, stdin: str | bytes = b"") -> str:
        """The output of a command that succeeds."""
        done = self(*words, stdin=stdin)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def json(self, *words: str, stdin: str | bytes = b"") -> list[Any]:
        """The objects that a command prints with --json."""
        return [json.loads(line) for line in self.ok(*words, "--json", stdin=stdin).splitlines()]


@dataclass(frozen=True)
class Here(Shell):
    """Runs `penstock` here, with its own stdin, and what it writes caught."""

    monkeypatch: pytest.MonkeyPatch
    capfd: pytest.CaptureFixture[str]

    def __call__(self, *words: str, stdin: str | bytes = b"", **variables: str) -> subprocess.CompletedProcess[str]:
        assert not variables
        data = stdin.encode() if isinstance(stdin, str) else stdin
        handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
        self.capfd.readouterr()
        with self.monkeypatch.context() as patch:
            patch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
            patch.setenv("PENSTOCK_ENDPOINT", self.endpoint)
            code = run(words)
        for number, handler in handlers.items():
            signal.signal(number, handler)
        return subprocess.CompletedProcess(words, code, *self.capfd.readouterr())


@pytest.fixture(scope="module")
def daemon() -> Iterator[PrivateDaemon]:
    with PrivateDaemon() as daemon:
        yield daemon


@pytest.fixture(scope="module")
def shell(daemon: PrivateDaemon) -> Shell:
    return Shell(daemon.endpoint)


@pytest.fixture
def here(daemon: PrivateDaemon, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Here:
    """The same in the process of the test, which is quicker."""
    return Here(daemon.endpoint, monkeypatch, capfd)


@pytest.fixture
def patient(here: Here, monkeypatch: pytest.MonkeyPatch) -> Here:
    """For a short --timeout or --wait that is meant to end. --timeout also limits the time to connect, and the last
    answer may be only a second late: a busy machine needs longer for both."""
    monkeypatch.setattr(Options, "connect_timeout_s", RUN_S)
    monkeypatch.setattr("penstock.client.connection.steps.LATE_MS", round(RUN_S * 1000))
    monkeypatch.setattr("penstock.client.jobs.idle.EXPLAIN_TIMEOUT_S", RUN_S)
    monkeypatch.setattr("penstock.client.messages.prefetch.LAST_REPLY_TIMEOUT_S", RUN_S)
    return here


@pytest.fixture
def timed(broker: Broker) -> Shell:
    """That of a broker whose clock the test turns, with `broker`."""
    shell = Shell(broker.endpoints[0])
    shell.ok("queue", "create", "q")
    return shell


_numbers = count()


@pytest.fixture
def name() -> str:
    """A name that no other test of this broker uses."""
    return f"q{next(_numbers)}"


@pytest.fixture
def queue(shell: Shell, name: str) -> str:
    shell.ok("queue", "create", name)
    return name

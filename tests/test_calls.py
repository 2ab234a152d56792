"""How many function calls one synchronous publish takes: a bound on the layers between the client and the disk.

The bounds hold for Python and C functions together, as `sys.setprofile` counts them. Times would depend on the machine;
these numbers grow only if somebody adds a step to the way of every message.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import pytest

import penstock
from penstock.client.client import Client

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parent
CLIENT_MAX, DAEMON_MAX = 89, 180
PUBLISHES = 200


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    config = tmp_path / "daemon.toml"
    config.write_text(f'[node]\ndata = "{tmp_path}/data"\nlisten = "ipc://{tmp_path}/socket"\n')
    command = [sys.executable, "-m", "kit.counted_daemon", str(config)]
    environment = os.environ | {"PYTHONPATH": str(TESTS)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        yield process
        process.terminate()


def calls_of(daemon: subprocess.Popen[str]) -> int:
    daemon.send_signal(signal.SIGUSR1)
    assert daemon.stdout is not None
    return int(daemon.stdout.readline())


def publish(client: Client, count: int) -> float:
    """Publish so many messages, one after the other. Returns how many calls most of them took in this thread."""
    calls = 0

    def counted(frame: object, event: str, argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    taken = []
    with client.producer("jobs") as producer:
        for _ in range(count):
            calls = -1  # the end of the counting is a call, too
            sys.setprofile(counted)
            producer.send(b"x" * 100).wait()
            sys.setprofile(None)
            taken.append(calls)
    return median(taken)


def test_a_synchronous_publish_takes_a_bounded_number_of_calls(daemon: subprocess.Popen[str], tmp_path: Path) -> None:
    with penstock.connect(f"ipc://{tmp_path}/socket") as client:
        client.create_queue("jobs")
        publish(client, 20)
        calls_of(daemon)
        assert 0 < publish(client, PUBLISHES) <= CLIENT_MAX
        assert 0 < calls_of(daemon) <= DAEMON_MAX

"""Goal: clients and the command line work on Windows and macOS. Method: a process without what these systems lack
(kit/windows.py). It shows that nothing asks for it, not that all works there."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.cli.local.private_daemon import PrivateDaemon

from .test_ssh import address as address
from .test_ssh import home as home

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[1]
PROGRAM = """
import asyncio, sys
import penstock
from penstock.cli.main import run
from penstock.client.login import contexts
from penstock.client.jobs.outcomes import JobOutcome

endpoint, queue, by_ssh = sys.argv[1:]

@penstock.task(queue=queue)
def double(x: int) -> int:
    return 2 * x

with penstock.connect(endpoint) as client:
    client.create_queue(queue)
    job = double.submit(client, x=4)
    with client.consumer(queue) as consumer:
        message = consumer.receive(20)
        message.complete(double(**message.arguments))
    print(job.result())

async def queues() -> int:
    async with penstock.connect_async(endpoint) as client:
        return len(await client.list_queues())

print(asyncio.run(queues()) > 0)
with penstock.connect(by_ssh) as client:
    print(client.describe(queue).done)
with contexts.changing() as known:
    print(known.current == "")
print(run(["serve", "--data", "nowhere"]))
sys.exit(run(["--endpoint", endpoint, "queue", "show", queue]) or run(["--help"]))
"""


def test_a_client_needs_nothing_that_only_linux_has(daemon: PrivateDaemon, address: str, tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    command = [sys.executable, "-m", "kit.windows", str(program), daemon.endpoint, "of-windows", address]
    environment = os.environ | {"PYTHONPATH": str(TESTS), "XDG_CONFIG_HOME": str(tmp_path)}
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.startswith("8\nTrue\n1\nTrue\n1\n")
    assert "error: Windows lacks what this command needs\n" in ended.stderr
    assert "Run a broker" in ended.stdout

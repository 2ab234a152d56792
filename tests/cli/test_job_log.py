"""penstock job log, show and wait: what a running job tells."""

import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from penstock.client import Client, Consumer, connect
from penstock.client.connection import operations
from penstock.protocol.values import pack

pytestmark = pytest.mark.slow


@pytest.fixture
def client(shell: Any) -> Iterator[Client]:
    with connect(shell.endpoint) as connected:
        yield connected


@pytest.fixture
def consumer(client: Client, queue: str) -> Iterator[Consumer]:
    with client.consumer(queue) as consumer:
        yield consumer


def test_show_prints_progress_and_the_end_of_the_log(
    shell: Any, client: Client, consumer: Consumer, queue: str
) -> None:
    client.submit(queue, {})
    message = consumer.receive(10)
    assert message is not None
    message.progress(0.4, "half way")
    message.log(*(f"line {n}" for n in range(30))).wait()
    for name in ("charge", ""):  # as a task does with `step` and `save`
        client._run(operations.save_value(queue, 0, message.lease, name, pack(1)))
    done = shell("job", "show", f"{queue}/0")
    rows = [line.split("\t") for line in done.stdout.splitlines()]
    assert ["progress", "40%"] in rows
    assert ["text", "half way"] in rows
    assert ["saved", "step charge, its state"] in rows
    assert [row[1] for row in rows if row[0] == "log"] == [f"line {n}" for n in range(10, 30)]
    assert "10 earlier lines" in done.stderr


@pytest.mark.long
def test_log_prints_all_or_the_latest_lines(
    shell: Any, patient: Any, client: Client, consumer: Consumer, queue: str
) -> None:
    client.submit(queue, {})
    message = consumer.receive(10)
    assert message is not None
    assert shell.ok("job", "log", f"{queue}/0") == ""
    message.log("one", "two").wait()
    assert shell.ok("job", "log", f"{queue}/0") == "one\ntwo\n"
    assert shell.ok("job", "log", f"{queue}/0", "--lines", "1") == "two\n"
    assert shell.json("job", "log", f"{queue}/0") == [{"line": "one"}, {"line": "two"}]
    assert patient("job", "log", f"{queue}/0", "--follow", "--timeout", "300ms").returncode == 6
    assert shell("job", "log", f"{queue}/7").returncode == 3


def test_log_reports_how_many_lines_are_no_longer_stored(
    shell: Any, client: Client, consumer: Consumer, queue: str
) -> None:
    client.submit(queue, {})
    message = consumer.receive(10)
    assert message is not None
    for _ in range(2):
        message.log(*(f"line {n}" for n in range(600))).wait()
    done = shell("job", "log", f"{queue}/0")
    assert len(done.stdout.splitlines()) == 1000
    assert "the first 200 lines are no longer stored" in done.stderr


def test_a_log_is_followed_until_the_job_has_ended(shell: Any, client: Client, consumer: Consumer, queue: str) -> None:
    client.submit(queue, {})
    message = consumer.receive(10)
    assert message is not None
    message.log("one").wait()
    command = [
        sys.executable,
        "-m",
        "penstock.cli",
        "job",
        "log",
        f"{queue}/0",
        "--follow",
        "--endpoint",
        shell.endpoint,
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as follower:
        assert follower.stdout is not None
        assert follower.stdout.readline() == "one\n"
        message.log("two")
        message.complete(1).wait()
        assert follower.stdout.read() == "two\n"
    assert follower.returncode == 0


def test_the_log_of_a_range_names_the_command_that_reads_the_range(here: Any, queue: str) -> None:
    done = here("job", "log", f"{queue}/0-1")
    assert done.returncode == 2
    assert f"`penstock job result {queue}/0-1`" in done.stderr

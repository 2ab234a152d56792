"""A timeout holds although no broker answers: it is not the patience of the client that counts then."""

import asyncio
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.connection import base_connection

pytestmark = pytest.mark.slow  # quick tests cover its modules, too

WAITS: dict[str, Callable[[penstock.Client, penstock.Job], Any]] = {
    "job.result": lambda client, job: job.result(timeout=0.1),
    "job.wait": lambda client, job: job.wait(timeout=0.1),
    "call": lambda client, job: client.call("q", 1, timeout=0.1),
    "drain": lambda client, job: client.drain("q", timeout=0.1),
    "as_completed": lambda client, job: list(client.as_completed([job], timeout=0.1)),
}


@contextmanager
def standing_still(daemon: PrivateDaemon) -> Iterator[None]:
    assert daemon.pid is not None
    os.kill(daemon.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(daemon.pid, signal.SIGCONT)


@pytest.fixture(autouse=True)
def late_answers() -> None:
    """Here no answer comes, and the client waits as long as it does for users."""


@pytest.fixture(scope="module")
def frozen() -> Iterator[tuple[penstock.Client, penstock.Job]]:
    """A client with a job, whose broker stands still."""
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint, retry_for="120s") as client:
        client.create_queue("q")
        job = client.submit("q", 1)
        with standing_still(daemon):
            yield client, job


@pytest.mark.long_except("job.result")
@pytest.mark.parametrize("name", WAITS)
def test_a_timeout_holds_although_the_daemon_is_frozen(frozen: tuple[penstock.Client, penstock.Job], name: str) -> None:
    with pytest.raises(penstock.Timeout, match=r"no answer to '\w+' within \d(\.\d+)? s"):
        WAITS[name](*frozen)


@pytest.mark.parametrize("factory", [penstock.connect, penstock.connect_async])
def test_a_program_without_a_daemon_is_told_once_that_it_waits(
    factory: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def open_it() -> None:
        await factory(endpoint, retry_for=0.5)

    endpoint = f"ipc://{tmp_path}/none"
    monkeypatch.setattr(base_connection, "SILENT_S", 0.01)
    for patient_ms, warnings in (501, []), (500, [f"no broker at {endpoint} yet: waiting up to 0.5 s"]):
        monkeypatch.setattr(base_connection, "WAIT_WARNING_MIN_MS", patient_ms)
        with pytest.raises(penstock.Timeout, match="found no broker"):
            asyncio.run(open_it()) if factory is penstock.connect_async else factory(endpoint, retry_for=0.5)
        assert [record.getMessage() for record in caplog.records] == warnings


def test_a_job_can_be_used_after_the_daemon_was_frozen() -> None:
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint, retry_for="120s") as client:
        client.create_queue("q")
        job = client.submit("q", 1)
        with standing_still(daemon), pytest.raises(penstock.Timeout):
            job.result(timeout=0.1)
        assert job.status() == "queued"
        assert job.cancel() == "cancelled"
        with pytest.raises(penstock.JobCancelled):
            job.result(timeout=60)

"""A broker with a bug answers, lives and starts again."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import penstock
from penstock.common.errors import InternalError

pytestmark = pytest.mark.slow
TESTS = Path(__file__).parents[1]
RIGHT, BUGGY = "counted_daemon", "buggy_daemon"


@contextmanager
def running(folder: Path, module: str) -> Iterator[penstock.Client]:
    """A client of a broker that is killed at the end."""
    config = folder / "daemon.toml"
    config.write_text(f'[node]\ndata = "{folder}/data"\nlisten = "ipc://{folder}/socket"\n')
    command = [sys.executable, "-m", f"kit.{module}", str(config)]
    with (
        (folder / "log").open("a") as log,
        subprocess.Popen(command, stderr=log, env=os.environ | {"PYTHONPATH": str(TESTS)}) as process,
    ):
        try:
            with penstock.connect(f"ipc://{folder}/socket", retry_for=20) as client:
                yield client
                assert process.poll() is None
                process.kill()
        finally:
            process.kill()


def test_a_bug_costs_one_request_and_the_log_has_its_traceback(tmp_path: Path) -> None:
    with running(tmp_path, BUGGY) as client:
        client.create_queue("jobs")
        with client.producer("jobs") as producer:
            producer.send(b"one").wait()
            with pytest.raises(InternalError) as raised:
                producer.send(b"poison").wait()
            producer.send(b"two").wait()
        with pytest.raises(InternalError, match="TypeError while it handled describe"):
            client.describe("jobs")
        assert client.status()["counters"]["internal_errors"] == 2
    found = re.search("error id ([0-9a-f]{8})", str(raised.value))
    assert found is not None
    log = (tmp_path / "log").read_text()
    assert f"error id {found[1]}: AppendMessages of jobs failed" in log
    assert "KeyError: 'a bug'" in log
    with running(tmp_path, RIGHT) as client:
        assert [message.body for message in client.peek("jobs")] == [b"one", b"two"]


@pytest.mark.long
def test_a_log_entry_that_cannot_be_applied_does_not_keep_the_daemon_from_starting(tmp_path: Path) -> None:
    """The first broker stands for a version that could apply the entry."""
    with running(tmp_path, RIGHT) as client:
        client.create_queue("jobs")
        with client.producer("jobs") as producer:
            producer.send_many([b"one"]).wait()
            producer.send(b"poison").wait()
            producer.send(b"two").wait()
    for module in (BUGGY, BUGGY, RIGHT):
        with running(tmp_path, module) as client:
            assert [message.body for message in client.peek("jobs")] == [b"one", b"two"]
            ((index, command),) = client.status()["skipped_entries"]
            assert command == "AppendMessages of jobs"
    assert f"log entry {index} (AppendMessages of jobs) was given up" in (tmp_path / "log").read_text()

"""`penstock up` as a new user runs it, in a directory with files of his own."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
from click.testing import CliRunner
from kit.waiting import LIMIT_S, wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.main import cli
from penstock.common.errors import InvalidArgument

TASKS = """
import time

from penstock import task


@task(queue="slow")
def sleep(path: str) -> None:
    open(path, "w").close()
    time.sleep(1000)
"""
ONE_FILE = """
import penstock


@penstock.task(queue="squares")
def square(n: int) -> int:
    return n * n


with penstock.connect("tcp://127.0.0.1:7999") as client:
    print(square.submit(client, 3).result())
"""
Start = Callable[[str], subprocess.Popen[bytes]]


@pytest.fixture
def up(tmp_path: Path) -> Iterator[Start]:
    """up(log): starts it, with its output in this file."""
    (tmp_path / "slow_tasks.py").write_text(TASKS)
    started: list[subprocess.Popen[bytes]] = []
    program = [str(Path(sys.executable).with_name("penstock")), "up", "--no-web", "--data", "data"]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("PENSTOCK_")}

    def start(name: str) -> subprocess.Popen[bytes]:
        with (tmp_path / name).open("wb") as log:
            words = [*program, "--listen", "tcp://127.0.0.1:*", "--tasks", "slow_tasks"]
            started.append(subprocess.Popen(words, cwd=tmp_path, env=environment, stdout=log, stderr=log))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()


@pytest.mark.long
@pytest.mark.slow
def test_up_from_its_first_start_to_the_second_ctrl_c(up: Start, tmp_path: Path) -> None:
    (tmp_path / "random.py").write_text("raise RuntimeError('this is not the random of Python')\n")
    log, data = tmp_path / "log", tmp_path / "data"
    first = up("log")
    wait_until(lambda: "Ctrl-C stops both" in log.read_text() or first.poll() is not None, "up is ready")
    assert f"new data directory {data}\n" in log.read_text()

    endpoint = (data / "endpoint").read_text().split()[0]
    assert up("second").wait(LIMIT_S) == 1
    assert (tmp_path / "second").read_text().splitlines() == [
        f"error: Penstock already runs here, at {endpoint}",
        f"hint: to run more tasks: `penstock pool start --tasks slow_tasks --endpoint {endpoint}`",
    ]
    assert (data / "endpoint").read_text().split()[0] == endpoint

    with penstock.connect(endpoint) as client:
        job = client.submit("slow", {"path": str(tmp_path / "begun")})
        wait_until((tmp_path / "begun").exists, "the job runs")
    family = psutil.Process(first.pid).children(recursive=True)
    first.send_signal(signal.SIGINT)
    wait_until(lambda: "running jobs may end within 10 s; Ctrl-C again" in log.read_text(), "it says what to do")
    first.send_signal(signal.SIGINT)
    assert first.wait(LIMIT_S) == 0
    assert "stopping at once" in log.read_text()
    wait_until(lambda: not any(each.is_running() for each in family), "nothing is left")
    with PrivateDaemon(folder=tmp_path) as daemon, penstock.connect(daemon.endpoint) as client:
        (found,) = client.jobs("slow")
        assert (found.id, found.info.status) == (job.id, "queued")


def test_a_task_and_its_submission_in_one_file_are_refused_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "task_and_submission.py").write_text(ONE_FILE)
    monkeypatch.syspath_prepend(tmp_path)
    words = ["up", "--data", str(tmp_path / "data"), "--listen", "tcp://127.0.0.1:7999"]
    done = CliRunner().invoke(cli, [*words, "--tasks", "task_and_submission"])
    assert isinstance(done.exception, InvalidArgument)
    assert f"starts only after this import ({tmp_path}/task_and_submission.py, line 10)" in done.exception.message
    assert 'under `if __name__ == "__main__":`' in done.exception.hint
    assert not (tmp_path / "data").exists()

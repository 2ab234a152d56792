"""The state files of pools: how pools are found and stopped, and how files of dead pools are removed."""

import json
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from penstock.common.errors import InvalidArgument, NotFound, PermissionDenied, Timeout
from penstock.compute.pool.registry import (
    FOLDER_PREFIX,
    PoolState,
    StateFile,
    ensure_state_directory,
    pool_status,
    scale_pool,
    stop_and_count,
)
from penstock.compute.process.process_table import started_ticks


def state_of(pid: int, name: str = "work") -> PoolState:
    return PoolState(
        pid=pid,
        pid_started=started_ticks(pid) or 0,
        name=name,
        queues=["work"],
        ranks=2,
        ranks_min=1,
        tasks="tasks",
        endpoint="tcp://127.0.0.1:1",
        phase="ready",
        started_ms=1,
    )


@pytest.fixture
def sleeper() -> object:
    with subprocess.Popen([sys.executable, "-c", "import time; time.sleep(60)"]) as process:
        yield process
        process.kill()


def test_a_living_pool_is_found_and_forgotten_when_its_file_is_removed(tmp_path: Path) -> None:
    file = StateFile(tmp_path, os.getpid())
    file.write(state_of(os.getpid()))
    assert pool_status(tmp_path) == [state_of(os.getpid())]
    file.remove()
    assert pool_status(tmp_path) == []


def test_a_file_of_a_pid_that_belongs_to_another_process_by_now_is_cleared_away(tmp_path: Path) -> None:
    file = StateFile(tmp_path, os.getpid())
    file.write(replace(state_of(os.getpid()), pid_started=1))
    assert pool_status(tmp_path) == []
    assert not file.path.exists()


def test_a_request_for_ranks_counts_for_only_one_signal(tmp_path: Path) -> None:
    """A later SIGUSR1 is Slurm's warning before the time limit."""
    file = StateFile(tmp_path, os.getpid())
    file.write(state_of(os.getpid()))
    requests = []
    previous_handler = signal.signal(signal.SIGUSR1, lambda *_: requests.append(file.take_requested_ranks()))
    try:
        scale_pool("work", 2, tmp_path)
        signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, previous_handler)
    assert requests == [2, None]
    assert [*tmp_path.iterdir()] == [file.path]


def test_a_pool_goes_on_when_somebody_cleans_the_temporary_folder(tmp_path: Path) -> None:
    folder = tmp_path / "pools"
    file = StateFile(folder, os.getpid())
    file.write(state_of(os.getpid()))
    shutil.rmtree(folder)
    file.write(state_of(os.getpid(), "again"))
    assert [state.name for state in pool_status(folder)] == ["again"]
    shutil.rmtree(folder)
    folder.write_text("no directory")
    file.write(state_of(os.getpid()))


def test_the_files_of_a_pool_on_another_host_are_left_alone(
    tmp_path: Path,
) -> None:
    folder = tmp_path / f"{FOLDER_PREFIX}x"
    folder.mkdir()
    file = StateFile(tmp_path, os.getpid())
    file.write(replace(state_of(os.getpid()), pid_started=1, folder=str(folder)))
    elsewhere = file.path.rename(tmp_path / f"{os.getpid()}-0123456789ab.json")
    assert pool_status(tmp_path) == []
    assert elsewhere.exists()
    assert folder.exists()


def test_a_state_file_of_the_last_release_may_lack_the_handlers(tmp_path: Path) -> None:
    file = StateFile(tmp_path, os.getpid())
    file.write(state_of(os.getpid()))
    stored = json.loads(file.path.read_text())
    del stored["handlers"]
    file.path.write_text(json.dumps(stored))
    assert pool_status(tmp_path) == [state_of(os.getpid())]


def test_stopping_ends_the_process_of_that_name(tmp_path: Path, sleeper: subprocess.Popen[bytes]) -> None:
    StateFile(tmp_path, sleeper.pid).write(state_of(sleeper.pid, "mine"))
    ended, _ = stop_and_count("mine", tmp_path, timeout_s=20)
    assert (ended.pid, ended.phase) == (sleeper.pid, "ended")
    assert sleeper.wait() == -signal.SIGTERM


def test_stopping_a_pool_that_is_not_there_names_those_that_are(tmp_path: Path) -> None:
    StateFile(tmp_path, os.getpid()).write(state_of(os.getpid(), "other"))
    with pytest.raises(NotFound, match=f"other .pid {os.getpid()}"):
        stop_and_count("mine", tmp_path, timeout_s=20)


def test_a_name_that_two_pools_have_is_refused(tmp_path: Path, sleeper: subprocess.Popen[bytes]) -> None:
    for pid in (os.getpid(), sleeper.pid):
        StateFile(tmp_path, pid).write(state_of(pid))
    with pytest.raises(InvalidArgument, match=str(sleeper.pid)):
        stop_and_count("work", tmp_path, timeout_s=20)
    stop_and_count(sleeper.pid, tmp_path, timeout_s=20)


@pytest.mark.slow
def test_a_pool_that_does_not_end_is_a_timeout(tmp_path: Path) -> None:
    code = "import signal, time; signal.signal(15, signal.SIG_IGN); print(flush=True); time.sleep(60)"
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) as deaf:
        assert deaf.stdout is not None
        deaf.stdout.readline()
        StateFile(tmp_path, deaf.pid).write(state_of(deaf.pid))
        with pytest.raises(Timeout):
            stop_and_count("work", tmp_path, timeout_s=0.1)
        deaf.kill()


def test_a_folder_that_is_no_folder_of_ours_is_refused(tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to(tmp_path)
    with pytest.raises(PermissionDenied):
        ensure_state_directory(link)


def test_a_file_of_another_version_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "1.json").write_text('{"pid": 1}')
    (tmp_path / "2.json").write_text("{")
    assert pool_status(tmp_path) == []
    assert len(list(tmp_path.iterdir())) == 2

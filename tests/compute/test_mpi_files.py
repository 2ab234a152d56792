"""A pool leaves no files of MPI, however it ends."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until
from sample_tasks import nap

from penstock.client import Client
from penstock.compute.pool.config import PoolConfig, plan_of
from penstock.compute.pool.pool import PoolProcess, make_initial_state
from penstock.compute.pool.registry import StateFile, pool_status
from penstock.compute.process import mpi_files
from penstock.compute.process.process_table import find_family, freeze

pytestmark = pytest.mark.slow

Spawn = Callable[..., PoolProcess]
Eventually = Callable[..., Any]
SEGMENTS = Path("/dev/shm")
NAMES = re.compile(r"(/dev/shm/mpich_shm_\w+|/tmp/hydra_hwloc_xmlfile_\w+)( \(deleted\))?")
HOLD = """
import mmap, sys
with open(sys.argv[1], "r+b") as file:
    mapped = mmap.mmap(file.fileno(), 0)
print("mapped", flush=True)
sys.stdin.read()
"""
TREE = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {HOLD!r}, sys.argv[1]])"


@pytest.fixture
def segment() -> Iterator[Path]:
    """A file like those of Open MPI, of one page."""
    path = SEGMENTS / f"sm_segment.test.{os.getpid()}"
    path.write_bytes(bytes(4096))
    yield path
    path.unlink(missing_ok=True)


@contextmanager
def holder(code: str, path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A process that runs `code` and has `path` mapped, or whose child has."""
    with subprocess.Popen(
        [sys.executable, "-c", code, str(path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"mapped\n"
        yield process
        for pid in find_family(process.pid):
            os.kill(pid, signal.SIGKILL)


def test_the_files_of_a_family_are_found_where_it_has_mapped_them(segment: Path) -> None:
    with holder(TREE, segment) as process:
        assert len(find_family(process.pid)) == 2
        assert mpi_files.files_of([process.pid]) == set()
        assert mpi_files.files_of(find_family(process.pid)) == {str(segment)}


def test_a_frozen_family_stands_still(segment: Path) -> None:
    with holder(TREE, segment) as process:
        frozen = freeze(process.pid)

        def states() -> list[str]:
            return [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] for pid in frozen]

        wait_until(lambda: states() == ["T", "T"], "both to stop")  # a process takes a signal when it gets a core


def test_a_file_that_nobody_needs_by_name_is_not_found_any_more(segment: Path) -> None:
    with holder(HOLD, segment) as process:
        segment.unlink()
        assert mpi_files.files_of([process.pid]) == set()


def test_what_tasks_keep_in_shared_memory_is_theirs(tmp_path: Path) -> None:
    mine = tmp_path / "psm_mine"
    mine.write_bytes(bytes(4096))
    with holder(HOLD, mine) as process:
        assert mpi_files.files_of([process.pid]) == set()


@pytest.mark.parametrize("directory", ["ompi.123", "ompi.n1.1000/pid.123", "ompi.n2.1000/jf.6486"])
def test_the_folder_of_a_launcher_of_open_mpi_goes_as_a_whole(tmp_path: Path, directory: str) -> None:
    mapped = tmp_path / directory / "hwloc.sm"
    mapped.parent.mkdir(parents=True)
    mapped.write_bytes(bytes(4096))
    with holder(HOLD, mapped) as process:
        found = mpi_files.files_of([process.pid])
    assert found == {str(mapped.parent)}
    mpi_files.remove(found)
    assert not mapped.parent.exists()


def test_files_listed_by_a_dead_pool_are_removed_when_no_process_has_them_open(segment: Path, tmp_path: Path) -> None:
    others = tmp_path / "mine"
    others.touch()
    state = make_initial_state(plan_of(PoolConfig("ipc:///nobody", "work", "sample_tasks"))).to_dict()
    state |= {"pid_started": 1, "processes": {"files": [str(segment), str(others)]}}
    noted = StateFile(tmp_path, 1).path
    noted.write_text(json.dumps(state))
    with holder(HOLD, segment):
        assert pool_status(tmp_path) == []
        assert segment.exists()
    assert pool_status(tmp_path) == []
    assert not segment.exists()
    assert not noted.exists()
    assert others.exists()


def opened(pids: list[int]) -> dict[str, bool]:
    """The files of MPICH that these processes have open or mapped: do they have a name still?"""
    lines = [line for pid in pids for line in Path(f"/proc/{pid}/maps").read_text().splitlines()]
    lines += [os.readlink(entry) for pid in pids for entry in Path(f"/proc/{pid}/fd").iterdir()]
    found = [match for line in lines if (match := NAMES.search(line))]
    return {match[1]: match[2] is None for match in found}


@pytest.mark.long
@pytest.mark.mpi
def test_a_pool_that_is_ready_has_nothing_that_could_be_left(spawn: Spawn) -> None:
    """So it does not matter how it ends: by SIGKILL of all its processes at once, too."""
    processes = spawn().wait_ready().processes
    files = opened([*processes["ranks"], *find_family(processes["launcher"])])
    if not files:
        pytest.skip("this MPI has no such files")
    assert len(files) == 2
    assert [name for name, named in files.items() if named or Path(name).exists()] == []


@pytest.mark.long
@pytest.mark.mpi
@pytest.mark.parametrize("victim", ["rank", "launcher", "supervisor"])
def test_a_killed_world_leaves_no_segment(
    client: Client, spawn: Spawn, tmp_path: Path, victim: str, eventually: Eventually
) -> None:
    client.create_queue("work", exist_ok=True)
    client.purge("work")
    pool = spawn(lease="1s")
    state = pool.wait_ready()
    files = opened([*state.processes["ranks"], *find_family(state.processes["launcher"])])
    files |= dict.fromkeys(state.processes["files"], True)
    job = nap.submit(client, seconds=0.01)
    pids = {"launcher": state.processes["launcher"], "rank": state.processes["ranks"][0], "supervisor": state.pid}
    os.kill(pids[victim], signal.SIGKILL)
    if victim == "supervisor":
        eventually(lambda: not mpi_files.files_of(state.processes["ranks"]), "its ranks to end")
        spawn()
    assert job.result(timeout=30.0) == 0.01
    assert [name for name in files if Path(name).exists()] == []


@pytest.mark.long
@pytest.mark.mpi
def test_a_pool_that_is_stopped_as_it_starts_ends_in_order(spawn: Spawn, eventually: Eventually) -> None:
    pool = spawn()
    files: dict[str, bool] = {}

    def seen() -> bool:
        for pid in find_family(pool.pid):
            with suppress(FileNotFoundError, ProcessLookupError):
                files.update(opened([pid]))
        return any("/dev/shm" in name for name in files) or pool.poll() is not None

    eventually(seen, "a segment")
    pool.stop()
    assert pool.poll() == 0
    assert [name for name in files if Path(name).exists()] == []

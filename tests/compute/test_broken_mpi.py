"""MPI is installed, but does not work: its launcher refuses, or belongs to another MPI library than mpi4py."""

import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from selectors import DefaultSelector
from typing import Any

import pytest
from sample_tasks import square, together

from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.client import connect
from penstock.compute.pool.mpi_world import Cause, MpiWorld
from penstock.compute.process.places import Place
from penstock.compute.protocol.frames import Frame, Kind, pack

pytestmark = [pytest.mark.mpi, pytest.mark.slow]
HERE = str(Path(__file__).parent)
WAIT_S = 30.0
# Each gets the number of ranks and their program.
LAUNCHERS = {
    "alone": 'count=$1; shift; while [ "$count" -gt 0 ]; do "$@" & count=$((count - 1)); done; wait',
    "refuses": "echo ------; echo 'mpiexec does not like you.'; echo 'Ask somebody else.'; exit 1",
    "cannot load MPI": 'shift; exec env MPI4PY_LIBMPI=/no/such/library MPI4PY_MPIABI=mpich "$@"',
}
SAID = {
    "alone": "did not join the 2 ranks into one MPI world, because mpi4py uses ",
    "refuses": "cannot start MPI: mpiexec does not like you",
    "cannot load MPI": "cannot start MPI: ImportError: libmpi",
}


@pytest.fixture(params=LAUNCHERS)
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def launcher(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("PYTHONPATH", HERE)
    script = tmp_path / "launcher"
    script.write_text(f'#!/bin/sh\nPATH="{Path(PENSTOCK[0]).parent}:$PATH"\n{LAUNCHERS[kind]}\n')
    script.chmod(0o700)
    return f"{script} {{ranks}}"


@pytest.mark.long
def test_a_pool_of_the_daemon_runs_all_other_tasks_and_says_once_what_is_missing(
    kind: str, launcher: str, eventually: Callable[..., None]
) -> None:
    settings = f'[compute]\ntasks = ["sample_tasks"]\nlauncher = "{launcher}"\n'
    with PrivateDaemon(settings) as daemon, connect(daemon.endpoint) as client:
        client.create_queue("work", exist_ok=True)
        waiting = together.submit(client, n=1)
        assert square.submit(client, n=3).result(timeout=WAIT_S) == 9
        eventually(lambda: "so no pool runs the task" in daemon.log.read_text(), "the pool to say why")
        assert square.submit(client, n=4).result(timeout=WAIT_S) == 16
        assert waiting.status() == "queued"
        assert "together" in str(waiting.explain())
        log = daemon.log.read_text()
    (line,) = [line for line in log.splitlines() if "so no pool runs the task" in line]
    assert SAID[kind] in line
    assert "together" in line
    assert launcher.split()[0] in line
    assert log.count("does not like you") == (kind == "refuses")
    assert "KeyError" not in log
    assert "restart in" not in log


@pytest.mark.parametrize(("ranks", "size"), [((0, 0), 2), ((0,), 1), ((0,), 3)])
def test_ranks_that_are_not_one_world_never_become_ready(ranks: tuple[int, ...], size: int) -> None:
    class NoRanks:
        variables: Mapping[str, str] = {}
        processes: Mapping[int, int] = {}

        def end(self, status: int | None) -> Cause:
            return Cause()

        def close(self) -> None:
            pass

    handlers: list[Callable[[Frame], None]] = []

    def connect_ranks(handle: Callable[[Frame], None]) -> Any:
        handlers.append(handle)
        return NoRanks()

    def start(_variables: Mapping[str, str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(["sleep", "60"], start_new_session=True)

    handled: list[Frame] = []
    with DefaultSelector() as selector:
        world = MpiWorld(start, 2, connect_ranks, selector, handled.append)
        for rank in ranks:
            handlers[0](
                Frame(Kind.READY, rank=rank, payload=pack((size, "Some MPI 5.0,\nbuilt yesterday", Place.detect())))
            )
        assert (world.foreign_library, world.ready_s) == ("Some MPI 5.0", None)
        assert len(handled) == len(ranks) - 1
        world.end()


@pytest.mark.long_except("alone")
def test_pool_start_refuses(kind: str, launcher: str, daemon: PrivateDaemon, tmp_path: Path) -> None:
    words = ["pool", "start", "--tasks", "sample_tasks", "--launcher", launcher, "--state-dir", str(tmp_path)]
    done = subprocess.run(
        [*PENSTOCK, *words, "--endpoint", daemon.endpoint], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 3
    (line,) = [line for line in done.stderr.splitlines() if line.startswith("error: ")]
    assert SAID[kind] in line
    assert "--launcher" in done.stderr.splitlines()[-1]

"""Which hosts a launcher gets, and at which address they reach the pool."""

import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from penstock.common.errors import InvalidArgument
from penstock.compute.pool import hosts
from penstock.compute.pool.config import PoolConfig, plan_of
from penstock.compute.protocol.pool_settings import PoolSettings


def test_the_launcher_gets_the_hosts_in_a_file_or_finds_those_of_the_allocation(tmp_path: Path) -> None:
    variables = hosts.write_host_files("n1:2, n2", tmp_path)
    assert Path(variables["HYDRA_HOST_FILE"]).read_text() == "n1:2\nn2\n"
    assert hosts.write_host_files("auto", tmp_path) == {}


def test_the_files_for_the_launcher_replace_no_file_that_the_pool_has_mapped(tmp_path: Path) -> None:
    settings = PoolSettings(str(tmp_path), (), "", [], (), 1)
    hosts.write_host_files("n1,n2", tmp_path)
    assert not {settings.slots_file, settings.cancel_file, Path(settings.ranks_socket)} & {*tmp_path.iterdir()}


def test_the_pool_is_reached_at_the_address_from_which_it_reaches_others(monkeypatch: pytest.MonkeyPatch) -> None:
    ways = {"n1": "10.0.0.9", "broker": "192.168.0.9", "localhost": "127.0.0.1", socket.gethostname(): "127.0.1.1"}
    monkeypatch.setattr(hosts, "_address_towards", lambda host: ways.get(host, ""))
    assert hosts.own_address("n1:4,n2", ["tcp://broker:7470"]) == "10.0.0.9"
    assert hosts.own_address("auto", ["ipc://socket", "tcp://broker:7470"]) == "192.168.0.9"
    assert hosts.own_address("localhost", ["tcp://localhost:7470"]) == "127.0.0.1"
    with pytest.raises(InvalidArgument, match="--address"):
        hosts.own_address("n2", ["tcp://localhost:7470"])


def test_a_launcher_that_reaches_no_other_hosts_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="srun has started this pool"):
        hosts.check_hosts("auto", "mpiexec", {"SLURM_STEP_ID": "0"})
    launcher = tmp_path / "mpiexec"
    launcher.write_text("#!/bin/sh\necho 'mpiexec (Open MPI) 5.0.8'\n")
    launcher.chmod(0o700)
    with pytest.raises(InvalidArgument, match=r"install MPICH: .* -m pip install .*mpich"):
        hosts.check_hosts("n1,n2", str(launcher), {})


@pytest.mark.mpi
def test_a_pool_with_hosts_leaves_plain_tasks_to_others() -> None:
    plan = plan_of(PoolConfig("", "work", "sample_tasks", hosts="localhost"))
    assert all(task.collective for task in plan.all_tasks.values())
    assert "only MPI tasks" in plan.explain_left_out()["square"]
    with pytest.raises(InvalidArgument, match="only MPI tasks"):
        plan_of(PoolConfig("", "commands", "", hosts="localhost", allow_commands=True))


@pytest.mark.mpi
@pytest.mark.slow
def test_ranks_with_watchers_run_jobs_and_tell_how_they_ended(start: Callable[..., Any]) -> None:
    jobs = [("together", {"n": 2}), ("one_dies", {"rank": 1, "how": "segfault"}), ("together", {"n": 3})]
    run = start(jobs, hosts="localhost").finish()
    assert (run.outcomes[0], run.outcomes[2]) == (("done", [0, 2]), ("done", [0, 3]))
    assert f"MPI rank 1 on {socket.gethostname()} was killed by SIGSEGV" in run.outcomes[1][1]["message"]
    assert "in one_dies" in run.outcomes[1][1]["traceback"]
    assert (run.state.restarts, run.errors) == (1, [""])

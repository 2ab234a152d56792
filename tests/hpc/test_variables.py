"""What Slurm and the launchers of MPI say by variables, and what a pool makes of it."""

from contextlib import nullcontext
from pathlib import Path

import pytest

from penstock.common.errors import InvalidArgument
from penstock.compute.calls.commands import NOT_INHERITED
from penstock.compute.pool.hosts import check_hosts, launcher_names, write_host_files
from penstock.compute.process.lone_mpi import ON_THIS_HOST
from penstock.compute.process.places import Place
from penstock.compute.process.resources import gpus_of_mpi_process, memory_of
from penstock.compute.protocol import watcher_link

STEP = {"CUDA_VISIBLE_DEVICES": "0,1,2,3", "SLURM_STEP_TASKS_PER_NODE": "4(x2),2"}


@pytest.mark.parametrize(
    ("variables", "gpus"),
    [
        ({"SLURM_LOCALID": "3", "SLURM_NODEID": "1"}, "3"),
        ({"SLURM_LOCALID": "1", "SLURM_NODEID": "2"}, "2,3"),
        (
            {"SLURM_LOCALID": "0", "SLURM_NODEID": "2", "MPI_LOCALRANKID": "1", "MPI_LOCALNRANKS": "4"},
            "1",
        ),  # of mpiexec
    ],
)
def test_ranks_that_srun_has_started_divide_the_gpus_of_their_node(variables: dict[str, str], gpus: str) -> None:
    assert gpus_of_mpi_process(STEP | variables) == {"CUDA_VISIBLE_DEVICES": gpus}


def test_gpus_that_srun_has_divided_already_stay_as_they_are() -> None:
    assert gpus_of_mpi_process(STEP | {"SLURM_LOCALID": "1", "SLURM_GPUS_PER_TASK": "4"}) == {}
    assert gpus_of_mpi_process({"CUDA_VISIBLE_DEVICES": "0,1"}) == {}


def test_the_memory_of_a_pool_is_what_slurm_gives_to_its_cpus_or_gpus(tmp_path: Path) -> None:
    for each, count in (("SLURM_MEM_PER_CPU", "SLURM_CPUS_ON_NODE"), ("SLURM_MEM_PER_GPU", "SLURM_GPUS_ON_NODE")):
        assert memory_of({each: "50", count: "4"}, tmp_path) == 200 << 20
        assert (
            memory_of({each: "0", count: "4"}, tmp_path) == memory_of({each: "50"}, tmp_path) == memory_of({}, tmp_path)
        )


OF_LAUNCHERS = """
    HYDI_CONTROL_FD MPI_LOCALNRANKS MPI_LOCALRANKID PENSTOCK_POOL PMI_FD PMI_JOBID PMI_PORT PMI_RANK PMI_SIZE
    OMPI_APP_CTX_NUM_PROCS OMPI_COMMAND OMPI_COMM_WORLD_RANK OMPI_FILE_LOCATION OMPI_FIRST_RANKS OMPI_MCA_ess
    OMPI_MCA_ess_base_jobid OMPI_MCA_initial_wdir OMPI_MCA_orte_hnp_uri OMPI_MCA_orte_launch OMPI_MCA_pmix
    OMPI_MCA_orte_top_session_dir OMPI_MCA_shmem_RUNTIME_QUERY_hint OMPI_NUM_APP_CTX OMPI_UNIVERSE_SIZE
    PMIX_NAMESPACE PMIX_RANK PMIX_SERVER_URI41 PRTE_LAUNCHED
"""  # as programs see them that hydra, Open MPI 4 and 5 and srun have started
OF_USERS = """
    HYDRA_LAUNCHER HYDRA_HOST_FILE OMPI_MCA_btl OMPI_MCA_pml OMPI_MCA_btl_tcp_if_include OMPI_MCA_orte_rsh_agent
    OMPI_ALLOW_RUN_AS_ROOT OMPI_CC OPAL_PREFIX PMIX_MCA_gds PRTE_MCA_rmaps_default_mapping_policy
    PMI_MMAP_SYNC_WAIT_TIME UCX_TLS FI_PROVIDER MPICH_OFI_NIC_POLICY I_MPI_FABRICS
"""


def test_programs_keep_what_their_user_has_set_for_mpi() -> None:
    assert [name for name in OF_LAUNCHERS.split() if not NOT_INHERITED.match(name)] == []
    assert [name for name in OF_USERS.split() if NOT_INHERITED.match(name)] == []
    assert ON_THIS_HOST["OMPI_MCA_ras"] == "^slurm", "Open MPI 4 counts the tasks of the step otherwise"


@pytest.mark.parametrize(
    ("version", "is_refused"),
    [
        ("mpiexec (OpenRTE) 4.1.4", False),
        ("mpirun (Open MPI) 4.0.3", False),
        ("mpirun (Open MPI) 5.0.8", True),
        ("HYDRA build details:", False),
    ],
)
def test_the_version_of_open_mpi_decides_whether_it_reaches_other_hosts(
    tmp_path: Path, version: str, is_refused: bool
) -> None:
    launcher = tmp_path / "mpiexec"
    launcher.write_text(f"#!/bin/sh\necho '{version}'\n")
    launcher.chmod(0o700)
    with pytest.raises(InvalidArgument, match="that of Open MPI 5") if is_refused else nullcontext():
        check_hosts("n1,n2", str(launcher), {})


def test_open_mpi_gets_the_same_hosts_as_mpich(tmp_path: Path) -> None:
    assert write_host_files("auto", tmp_path) == {}
    variables = write_host_files("n1:4, n2", tmp_path)
    assert Path(variables["OMPI_MCA_orte_default_hostfile"]).read_text() == "n1 slots=4\nn2 slots=1\n"


@pytest.mark.parametrize(
    ("hosts", "names"),
    [
        ("b:2,a", ["a", "b"]),
        ("10.0.0.1,10.0.0.2", ["10.0.0.1", "10.0.0.2"]),
        ("fast-link,a", ["a", "fast-link"]),
        ("auto", ["node1", "node2"]),
    ],
)
def test_smaller_worlds_name_their_hosts_as_the_launcher_does(hosts, names):
    places = [Place("a.example", "node1", (), ()), Place("b.example", "node2", (), ())] * 2
    assert launcher_names(hosts, places, {}) == {"a.example": names[0], "b.example": names[1]}


def test_a_key_with_an_equals_sign_is_written_so_that_open_mpi_forwards_it(monkeypatch):
    settings = watcher_link.LinkSettings("tcp://head:1", "a=b", "secret", 6.0)
    monkeypatch.setenv(watcher_link.VARIABLE, settings.to_text())
    assert ("=" in settings.to_text(), watcher_link.LinkSettings.from_environment()) == (False, settings)

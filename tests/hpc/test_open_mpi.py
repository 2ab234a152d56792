"""Pools with the Open MPI of a site, here that of Debian. The wheel of mpi4py has a module for it."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from hpc.alloc_desk import Desk
from hpc.site import Site
from hpc.wide import fails, hosts
from kit.waiting import wait_until

from penstock.common.errors import JobFailed

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
OPEN_MPI = "MPI4PY_LIBMPI=libmpi.so.40"  # Otherwise mpi4py would choose the MPICH of this environment.
AS_ROOT = "OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1"


@pytest.fixture
def desk(site: Site) -> Iterator[Desk]:
    if shutil.which("mpiexec.openmpi") is None:
        pytest.skip("needs the Debian package openmpi-bin")
    with ExitStack() as stack:
        desk = Desk(site, stack, "openmpi")
        (desk.home / "wide.py").write_text((HERE / "wide.py").read_text())
        yield desk


@pytest.mark.long_except("--ranks 4")
@pytest.mark.parametrize("where", ["--ranks 4", "--hosts n1,n2"])
def test_collective_jobs_run_with_open_mpi_on_one_host_and_on_several(desk: Desk, where: str) -> None:
    ssh = f"dbclient -y -y -i {desk.site.home}/.ssh/id_dropbear"
    variables = f"{AS_ROOT} OMPI_MCA_plm_rsh_agent='{ssh}' {OPEN_MPI}"
    launcher = "--launcher 'mpiexec.openmpi -n {ranks}'"
    with desk.running(f"{variables} penstock pool start --tasks wide {launcher} {where}") as log:
        try:
            wait_until(lambda: " ranks are ready " in log.read_text(), "the ranks")
            expected = ["n1", "n2"] if "--hosts" in where else ["head"] * 4
            assert hosts.submit(desk.client).result(60) == expected
            if "--hosts" in where:
                with pytest.raises(JobFailed, match="MPI rank 1 on n2 was killed by SIGSEGV"):
                    fails.submit(desk.client, how="crash").result(60)
                assert hosts.submit(desk.client).result(60) == expected, "new ranks are started"
            assert log.read_text().count("the MPI ranks have ended") == ("--hosts" in where), "no start has failed"
            # The state file follows a new world with a delay.
            directory = desk.type("echo /tmp/ompi.head.*/pid.*")
            wait_until(lambda: directory in desk.type("penstock --json pool status"), f"the pool to note {directory}")
        except BaseException:
            print(log.read_text())  # noqa: T201 (why)
            raise
    desk.site.wait_until_clean("n1", "n2")
    # The next command removes the files that a killed pool has on its own host.
    status = "penstock pool status >&2; find /tmp -maxdepth 1 -name 'penstock-pool-*'"
    wait_until(lambda: not desk.type(status), "the removal of the pool's directory")
    desk.site.wait_until_clean("head")

"""MPI itself reaches both nodes of the site: if a pool does not, that is not because of the site."""

import pytest
from hpc.site import Site

pytestmark = pytest.mark.slow

PROGRAM = """
import socket
from mpi4py import MPI

names = MPI.COMM_WORLD.gather(socket.gethostname())
if names:
    print(*names)
"""
SSH = "HYDRA_LAUNCHER_EXTRA_ARGS='-y -y' mpiexec -launcher rsh -launcher-exec dbclient -hosts n1,n2"


@pytest.mark.long_except("ssh")
@pytest.mark.parametrize("mpiexec", [SSH, "salloc -Q --nodes=2 --ntasks-per-node=1 mpiexec"], ids=["ssh", "slurm"])
def test_mpi_processes_on_two_nodes_find_each_other(site: Site, mpiexec: str) -> None:
    (site.home / "names.py").write_text(PROGRAM)
    assert site.ok("head", f"{mpiexec} -n 2 python names.py") == "n1 n2"

"""Existing MPI programs in pools on a real Slurm, with MPICH and with Debian's Open MPI."""

import json
import shutil
import sys
from contextlib import ExitStack, contextmanager

import pytest
from hpc.alloc_desk import Desk
from kit import mpi
from kit.waiting import wait_for_log, wait_until

import penstock

pytestmark = pytest.mark.slow

# The nodes claim more cores than the machine has, so waiting ranks must give way.
OPEN_MPI = (
    "MPI4PY_MPIABI=openmpi OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 "
    "OMPI_MCA_rmaps_base_oversubscribe=1 OMPI_MCA_mpi_yield_when_idle=1 OMPI_MCA_pml=ob1 OMPI_MCA_btl=self,vader,tcp"
)


class User(Desk):
    """A user who has compiled the programs with one MPI library."""

    def __init__(self, site, stack, library):
        super().__init__(site, stack, f"programs-{library}")
        self.is_open_mpi = library == "openmpi"
        self.mpiexec, self.variables = ("mpiexec.openmpi", OPEN_MPI) if self.is_open_mpi else ("mpiexec", "")
        self.srun = "srun --mpi=pmix" if self.is_open_mpi else "srun"
        mpi.install(self.home, "mpicc.openmpi" if self.is_open_mpi else mpi.BIN / "mpicc")
        self.type("penstock token add pools > pools.token")

    @contextmanager
    def pool(self, script, options, launcher=None):
        """Submit one of the manual's batch scripts. Then cancel it, and check that the pool leaves nothing behind."""
        options += f" --tasks program_tasks --launcher '{launcher or self.mpiexec} -n {{ranks}}'"
        self.type(f"{self.variables} sbatch --output=pool.log {script} {options}")
        try:
            wait_until(lambda: "ready" in [pool.phase for pool in self.client.pools()], "the pool", 120)
            yield
        finally:
            self.type("scancel --user=root")
            wait_until(lambda: not self.type("squeue -h"), "the end of the allocation", 60)
            sys.stdout.write((self.home / "pool.log").read_text())
        self.site.wait_until_clean("n1", "n2", launchers=False)

    def hosts_of_two_jobs(self):
        arguments = {"directory": self.type("mktemp -d -p ."), "processes": 4}
        results = self.client.submit_many("programs", [arguments] * 2, task="meet").results(120)
        return sorted(host for result in results for host, _ in result)


@pytest.fixture(params=["mpich", "openmpi"])
def user(site, request):
    if request.param == "openmpi" and not shutil.which("mpicc.openmpi"):
        pytest.skip("needs the Debian packages openmpi-bin and libopenmpi-dev")
    with ExitStack() as stack:
        yield User(site, stack, request.param)


@pytest.mark.long
def test_jobs_on_two_nodes_give_the_answers_of_mpiexec(user):
    runs = mpi.RUNS + mpi.SAMPLER_RUNS
    expected = mpi.under_mpiexec(user.type, f"{user.variables} {user.mpiexec}", runs)
    with user.pool("--nodes=2 wide.sh", "--hosts auto --ranks 4"):
        assert user.hosts_of_two_jobs() == ["n1", "n1", "n2", "n2"]
        assert mpi.in_pool(user.client, runs) == expected


@pytest.mark.long
def test_srun_as_the_launcher_starts_worlds_side_by_side(user):
    with user.pool("--nodes=2 wide.sh", "--hosts auto --ranks 4", user.srun):
        assert user.hosts_of_two_jobs() == ["n1", "n1", "n2", "n2"]


@pytest.mark.long
def test_mpi_works_in_every_kind_of_job_of_a_pool_that_srun_has_started(user):
    def command(line):
        return user.client.submit_command(line.split(), queue="programs", cwd=str(user.home), max_failures=1).result(60)

    with user.pool("--nodes=2 --cpus-per-task=2 pools.sh", "--queue programs --allow-commands"):
        for task, size in (("plain", 1), ("run", 2)):
            answer = user.client.call("programs", {"name": "constants", "x": 7}, task=task, timeout=60)
            assert (answer if task == "plain" else answer[0]) == [[7, rank, size, True, True] for rank in range(size)]
        for launcher, printed in (("", "1\n"), (f"{user.mpiexec} -n 2", "2\n"), (f"{user.srun} -n 2", "2\n")):
            line = f"{launcher} ./solver"
            assert command(line)["stdout"] == printed
            assert user.client.call("programs", {"line": line}, task="launch", timeout=60) == printed
        if user.is_open_mpi:
            with pytest.raises(penstock.PenstockError, match="write `mpiexec -n 2 program`"):
                command("srun -n 2 ./solver")


@pytest.mark.long
@pytest.mark.parametrize("user", ["openmpi"], indirect=True)
def test_a_plain_job_whose_module_imports_mpi_gets_its_grace_period_after_scancel(user):
    with user.pool("--nodes=1 --cpus-per-task=1 pools.sh", "--grace 25s"):
        job = user.client.submit("programs", {}, task="finish_late")
        wait_until((user.home / "began").exists, "the job to start")
    assert job.status() == "done"


@pytest.mark.long
@pytest.mark.parametrize("victim", ["launcher", "supervisor"])
def test_watchers_on_the_host_of_the_pool_clean_up_after_a_kill(user, victim):
    options = f"--tasks program_tasks --hosts head:2 --launcher '{user.mpiexec} -n {{ranks}}'"
    with user.running(f"{user.variables} penstock pool start {options}") as log:
        wait_for_log(log, " ranks are ready ")
        directories = user.type("echo /tmp/penstock-rank-*")
        assert len(directories.split()) == 2
        if victim == "launcher":
            runner = json.loads(user.type("penstock --json pool status"))["processes"]["launcher"]
            user.type(f"kill -9 $(pgrep -P {runner})")
            assert "nothing was heard" not in wait_for_log(log, "the MPI ranks have ended")
            user.type("penstock pool stop programs")  # The next world is usually just starting.
            user.site.wait_until_clean("head", launchers=False)
    wait_until(lambda: not user.site.run("head", f"ls -d {directories} /dev/shm/*").stdout, "nothing to be left")


@pytest.mark.long
@pytest.mark.parametrize("user", ["openmpi"], indirect=True)
def test_the_helper_daemon_of_a_command_may_remove_its_files(user):
    with user.running(f"{user.variables} penstock pool start --queue programs --allow-commands --ranks 1") as log:
        wait_for_log(log, " ready for ")
        user.client.submit_commands([["./solver"]] * 3, queue="programs", cwd=str(user.home)).results(60)
        assert user.type("find /tmp -maxdepth 2 -path '/tmp/ompi.*/*'") == ""

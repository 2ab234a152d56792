"""Pools in a real Slurm: those of docs/operating/team-broker.md, and what becomes of their jobs if an allocation, the
broker or the network of a node ends."""

import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from hpc.alloc_desk import PAGE, as_shown, examples
from hpc.gated import collective, plain, saving
from hpc.site import Site
from hpc.wide import fails, hosts, listens, slow, spread
from kit.examples import write_files
from kit.waiting import wait_until

from penstock.client import Job, connect
from penstock.common.errors import JobFailed

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
SUBMIT = "sbatch --nodes=2 pools.sh --tasks waves"
LIMIT_S = 60.0


class Desk:
    """Somebody has followed the guide on the login node until the first `sbatch`. `rest`: the commands that come next.
    `client`: uses the broker by a socket file, since the tests are not on the network of the site."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self._daemon = ExitStack()
        write_files(PAGE, site.home)
        (site.home / "gated.py").write_text((HERE / "gated.py").read_text())
        (self._serve, _), *steps = examples("test_pools.py")
        self.serve()
        first = [line for line, _ in steps].index(SUBMIT)
        for step in steps[:first]:
            self.follow(step)
        self.rest = steps[first:]
        self.client = connect(self._socket, token=site.ok("head", "penstock token add tests"))
        self.gate = site.home / "gate"

    def follow(self, example):
        return as_shown(example, lambda line: self.site.ok("head", line))

    @property
    def _socket(self) -> str:
        return f"ipc://{self.site.home}/socket"

    def serve(self) -> None:
        log = self._daemon.enter_context(self.site.running("head", f"{self._serve} --listen {self._socket}"))
        wait_until(lambda: " started " in log.read_text(), "the broker")

    def kill_daemon(self) -> None:
        self._daemon.close()

    @contextmanager
    def pools(self, options: str, more: str = "") -> Iterator[None]:
        """Pools for the tasks of `gated`. `options` are for sbatch, `more` is for the pools."""
        self.gate.unlink(missing_ok=True)
        self.site.ok("head", f"sbatch {options} pools.sh --tasks gated {more}")
        try:
            yield
        except BaseException:
            for log in self.site.home.glob("slurm-*.out"):
                print(f"-- {log.name}\n{log.read_text()}")  # noqa: T201 (why)
            raise
        finally:
            self.cancel()

    def cancel(self) -> None:
        self.site.ok("head", "scancel --user=root")
        wait_until(lambda: not self.site.ok("head", "squeue -h"), "the end of the allocation")


@pytest.fixture
def desk(site: Site) -> Iterator[Desk]:
    desk = Desk(site)
    yield desk
    desk.client.close()
    desk.kill_daemon()


def wait_for(jobs: Sequence[Job], status: str) -> None:
    wait_until(lambda: {job.status() for job in jobs} == {status}, f"all jobs are {status}")


def failures(jobs: Sequence[Job]) -> int:
    return sum(job.describe().failures for job in jobs)


def test_the_guide_leads_to_pools_on_two_nodes_and_to_jobs_that_use_both(desk: Desk) -> None:
    first, *others = desk.rest
    desk.follow(first)
    wait_until(lambda: [pool.phase for pool in desk.client.pools()] == ["ready"] * 2, "two pools")
    simulated, solved, pools, _, _, wide, _, _, hosts, _ = map(desk.follow, others)
    assert set(re.findall(r" m on (\w+)", simulated)) == {"n1", "n2"}
    assert solved in ('"6.5 m on n1"', '"6.5 m on n2"')
    assert len(pools.splitlines()) == 2
    assert wide == '"6.5 m on n1 and n2"'
    assert sorted(hosts.split()) == ["n1", "n1", "n2", "n2"]
    wait_until(lambda: not desk.site.ok("head", "squeue -h"), "the end of the allocations")


@pytest.mark.long
def test_a_program_may_start_mpi_processes_in_a_pool_that_srun_has_started(desk: Desk) -> None:
    with desk.pools("--nodes=1 --cpus-per-task=1", "--queue waves --allow-commands"):
        job = desk.client.submit_command(["mpiexec", "-n", "2", "hostname"], queue="waves", cwd="/")
        assert job.result(LIMIT_S)["stdout"] == "n1\nn1\n"


@pytest.mark.long
def test_what_runs_in_an_allocation_that_is_cancelled_goes_back_without_a_failure(desk: Desk) -> None:
    client = desk.client
    jobs = [
        plain.submit(client, gate="gate"),
        collective.submit(client, gate="gate"),
        client.submit_command(["sleep", "600"], queue="waves", cwd="/"),
    ]
    with desk.pools("--nodes=1", "--queue waves --allow-commands --grace 1s"):
        wait_for(jobs, "running")
        desk.cancel()
        wait_for(jobs, "queued")
        assert failures(jobs) == 0


@pytest.mark.long
def test_a_running_job_may_end_although_its_allocation_is_cancelled(desk: Desk) -> None:
    with desk.pools("--nodes=1 --cpus-per-task=1", "--grace 25s"):
        job = plain.submit(desk.client, gate="gate")
        wait_for([job], "running")
        desk.site.ok("head", "scancel --name=pools")
        wait_until(lambda: [pool.phase for pool in desk.client.pools()] == ["stopping"], "the pool stops")
        desk.gate.touch()
        assert job.result(LIMIT_S) == "n1"


@pytest.mark.long
def test_a_job_goes_on_in_the_next_allocation_with_what_it_has_saved(desk: Desk) -> None:
    job = saving.submit(desk.client, gate="gate")
    with desk.pools("--nodes=1 --time=1", "--save 40s --no-mpi"):  # the least that Slurm can give
        wait_until(lambda: job.describe().saved, "the job to save its state", LIMIT_S)
        wait_until(lambda: not desk.site.ok("head", "squeue -h"), "the pool to end")
        assert desk.site.ok("head", "squeue -h -t completed -n pools"), "Slurm takes it for a success"
        assert [step.what for step in job.describe().history][-1] == "interrupted"
        assert failures([job]) == 0
        with desk.pools("--nodes=1"):
            desk.gate.touch()
            assert job.result(LIMIT_S) == "half of it"


@pytest.mark.long
def test_jobs_go_on_while_the_daemon_is_dead(desk: Desk) -> None:
    with desk.pools("--nodes=1 --cpus-per-task=2"):
        job = plain.submit(desk.client, gate="gate")
        wait_for([job], "running")
        attempt = job.describe().attempt
        desk.kill_daemon()
        desk.gate.touch()
        desk.serve()
        assert job.result(LIMIT_S) == "n1"
        assert job.describe().attempt == attempt


@pytest.mark.long
def test_the_jobs_of_a_node_without_network_run_elsewhere(desk: Desk) -> None:
    with desk.pools("--nodes=2 --cpus-per-task=2", "--lease 3s"):
        jobs = [plain.submit(desk.client, gate="gate") for _ in range(4)]
        wait_for(jobs, "running")
        assert {job.describe().owner.split(":")[0].split()[-1] for job in jobs} == {"n1", "n2"}
        desk.site.plug("n2", "down")
        try:
            desk.gate.touch()
            assert [job.result(LIMIT_S) for job in jobs] == ["n1"] * 4
            assert failures(jobs) == 0
        finally:
            desk.site.plug("n2", "up")


SSH = "HYDRA_LAUNCHER=rsh HYDRA_LAUNCHER_EXEC=dbclient HYDRA_LAUNCHER_EXTRA_ARGS='-y -y'"


@contextmanager
def world(desk: Desk, host_timeout: str = "6s") -> Iterator[Path]:
    """Start a pool on the login node, with an MPI rank on each other node, and yield its log.

    A busy test machine can stall for some seconds, and the hosts then count as lost if `host_timeout` is too short.
    """
    (desk.site.home / "wide.py").write_text((HERE / "wide.py").read_text())
    options = f"--tasks wide --hosts n1,n2 --host-timeout {host_timeout} --cancel-grace 500ms --name wide"
    line = f"env {SSH} PENSTOCK_TOKEN_FILE=pools.token penstock pool start {options}"
    with desk.site.running("head", line) as log:
        try:
            wait_until(lambda: " ranks are ready " in log.read_text(), "the ranks")
            yield log
        except BaseException:
            print(log.read_text())  # noqa: T201 (why)
            raise
    desk.site.wait_until_clean("n1", "n2")


def error_of(job: Job) -> JobFailed:
    with pytest.raises(JobFailed) as caught:
        job.result(LIMIT_S)
    assert (job.describe().failures, len(job.describe().runs)) == (1, 1)
    return caught.value


@pytest.mark.long
def test_what_goes_wrong_on_another_host_of_a_pool_has_the_outcome_that_it_has_on_one(desk: Desk) -> None:
    with world(desk, "30s") as log:
        assert hosts.submit(desk.client).result(LIMIT_S) == ["n1", "n2"]
        state = json.loads(desk.site.ok("head", "penstock --json pool status"))
        assert state["processes"]["hosts"] == ["n1", "n2"]
        wait_until(lambda: [pool.hosts for pool in desk.client.pools()] == [("n1", "n2")], "the broker to know it")

        told = listens.submit(desk.client)
        wait_until(lambda: "2 ranks wait" in str(told.describe().lines), "its log")
        told.cancel()
        wait_until(lambda: log.read_text().count("it was told") == 2, "both ranks to see that")
        assert "have ended" not in log.read_text()

        killed = fails.submit(desk.client, how="hang")
        wait_until(lambda: killed.describe().progress == 0.5, "its progress")
        killed.cancel()

        late = error_of(fails.options(time_limit="500ms").submit(desk.client, how="hang"))
        assert "failed: Timeout: the job ran longer than its time limit of 0.5 s" in str(late)
        assert re.search(r"Rank 1 was here.*\n  File \".*wide.py\", line \d+ in fails", late.traceback)

        raised = error_of(fails.submit(desk.client, how="raise"))
        assert str(raised).endswith("failed on rank 1 of n2: ValueError: not on n2")
        assert 'raise ValueError("not on n2")' in raised.traceback
        assert re.search(r"Rank 0 was here.*\n  File \".*wide.py\", line \d+ in fails", raised.traceback)

        crashed = error_of(fails.submit(desk.client, how="crash"))
        assert "failed on rank 1 of n2: WorkerDied" in str(crashed)
        assert "MPI rank 1 on n2 was killed by SIGSEGV" in str(crashed)
        assert re.search(r"Rank 1 was here.*\n(  File .*\n)*  File \".*wide.py\", line \d+ in fails", crashed.traceback)

        assert "failed on rank 1 of n2: WorkerDied" in str(error_of(fails.submit(desk.client, how="abort")))
        command = error_of(fails.submit(desk.client, how="command"))
        assert "failed on rank 1 of n2: CommandFailed" in str(command)
        assert (command.exit_code, command.stderr) == (3, "no mesh")


@pytest.mark.long
def test_a_job_runs_again_without_a_failure_if_a_host_of_its_pool_loses_its_network(desk: Desk) -> None:
    with world(desk) as log:
        job = slow.submit(desk.client, seconds=4.0)
        wait_for([job], "running")
        desk.site.plug("n2", "down")
        try:
            wait_until(lambda: "nothing was heard of n2" in log.read_text(), "the loss of n2", LIMIT_S)
        finally:
            desk.site.plug("n2", "up")
        assert job.result(LIMIT_S) == 1
        assert failures([job]) == 0


@pytest.mark.long
def test_one_pool_spreads_batches_over_two_hosts_and_loses_no_job_with_a_host(desk: Desk) -> None:
    with world(desk) as log:
        many = spread.submit_many(desk.client, [{"n": n, "size": 3_000_000 * (n % 999 == 0)} for n in range(3000)])
        results = many.results(LIMIT_S)
        assert [(n, len(data)) for n, _, data in results] == [(2 * n, 3_000_000 * (n % 999 == 0)) for n in range(3000)]
        assert min(Counter(host for _, host, _ in results)[host] for host in ("n1", "n2")) > 1000

        desk.gate.unlink(missing_ok=True)
        jobs = spread.submit_many(desk.client, [{"n": n, "gate": str(desk.gate)} for n in range(2)])
        wait_for(jobs, "running")
        desk.site.plug("n2", "down")
        try:
            wait_until(lambda: "nothing was heard of n2" in log.read_text(), "the loss of n2", LIMIT_S)
        finally:
            desk.site.plug("n2", "up")
            desk.gate.touch()
        assert [result[:2] for result in jobs.results(LIMIT_S)] == [[0, "n1"], [2, "n2"]]
        assert failures(jobs) == 0


PROJECT = {
    "scaling.py": "import offsets\ndef scale(x): return 2 * x + offsets.of_file()\n",
    "offsets.py": "def of_file(): return int(open(__file__.replace('offsets.py', 'in/a.txt')).read())\n",
    "in/a.txt": "10",
    "study.py": """
import concurrent.futures, multiprocessing, socket, penstock, scaling

def work(x):
    assert open(__file__.replace("study.py", "in/a.txt")).read() == open("in/a.txt").read()
    return scaling.scale(x), open("in/a.txt").read()

with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as usual:
    expected = list(usual.map(work, range(3)))
with penstock.Executor(queue="waves", files=["in/*"]) as executor:
    results = list(executor.map(work, range(3), timeout=60))
    assert results == expected, results
    print(executor.submit(socket.gethostname).result(60), results[1])
""",
}


@pytest.mark.long
def test_a_script_with_modules_and_data_runs_on_a_host_that_does_not_share_its_directory(desk: Desk) -> None:
    """Each host has a /tmp of its own."""
    for name, text in PROJECT.items():
        desk.site.ok("head", f"mkdir -p /tmp/project/in && cat > /tmp/project/{name}", text)
    with desk.pools("--nodelist=n2 --cpus-per-task=1", "--queue waves --allow '*' --no-mpi"):
        assert desk.site.ok("head", "cd /tmp/project && python study.py") == "n2 (12, '10')"
        edit = "sed -i 's/2 \\* x/300 * x/' scaling.py && printf 20 > in/a.txt"
        assert desk.site.ok("head", f"cd /tmp/project && {edit} && python study.py") == "n2 (320, '20')"
        assert desk.site.run("n2", "test -e /tmp/project").returncode == 1

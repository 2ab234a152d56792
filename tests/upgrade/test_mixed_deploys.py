"""Deploys lose no job in a cluster that mixes nodes and pools of the last release with the working tree."""

import os
import subprocess
from collections import Counter
from contextlib import ExitStack
from importlib.util import module_from_spec, spec_from_file_location

import pytest
from faults.conftest import a_folder
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.local.processes import PENSTOCK, stop

from .old_release import LAST, unpack_release
from .test_rolling import MixedCluster

pytestmark = [pytest.mark.slow, pytest.mark.long]

LIMIT_S = 120
QUEUE = "mixed_deploys"
OLD, NEW = "factor", "scale"  # The deploy renames the task's second parameter.
RUN_LENGTH = 10  # This many jobs in a row have the same parameter.
# If the file `hold` is in the pool's directory, the next job waits until `held` is removed.
TASKS = """
import contextlib, os, time
from penstock import task

@task(queue={queue!r}, name="price", max_failures=1)
def price(n, {parameter}=1):
    with open({starts!r}, "a") as file:
        print(n, file=file)
    with contextlib.suppress(FileNotFoundError):
        os.rename("hold", "held")
        while os.path.exists("held"):
            time.sleep(0.05)
    time.sleep(0.1)
    return n, {parameter!r}
"""


class Site:
    """The pools and the jobs of a cluster whose first node has the new release."""

    def __init__(self, cluster, client, directory, stack):
        self.cluster, self.directory = cluster, directory
        self._client, self._stack = client, stack
        self._starts = directory / "starts"
        self._starts.touch()
        self._tasks = {parameter: self._import_task(parameter) for parameter in (OLD, NEW)}
        self._jobs = []  # Each job comes with the parameter that it needs.
        cluster.replace(1, PENSTOCK)
        cluster.lead(1)

    def copy_code(self, name, parameter):
        """Write the tasks module into the directory `name`, and return its path."""
        path = self.directory / name / "prices.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(TASKS.format(queue=QUEUE, parameter=parameter, starts=str(self._starts)))
        return path

    def start(self, name, program, line):
        """Start a command of `penstock` in the directory `name`, and return its process and its log."""
        directory = self.directory / name
        directory.mkdir(exist_ok=True)
        endpoints = [f"--endpoint={endpoint}" for endpoint in self.cluster.endpoint]
        environment = os.environ | {"PWD": str(directory), "PENSTOCK_STATE_DIR": str(directory / "state")}
        with (directory / "log").open("wb") as log:
            command = [*program, *line.split(), *endpoints]
            process = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)
        self._stack.callback(stop, process)
        return process, directory / "log"

    def start_pool(self, name, program, parameter):
        self.copy_code(name, parameter)
        _, log = self.start(name, program, f"pool start --tasks prices --ranks 1 --grace 1s --name {name}")
        wait_for_log(log, "ready for")
        wait_until(lambda: name in self.list_ready_pools(), f"the broker lists the pool {name}")

    def list_ready_pools(self):
        """Return the version of the code of each pool that is ready."""
        return {pool.name: pool.code for pool in self._client.pools() if pool.phase == "ready"}

    def submit(self, *parameters, is_by_name=False):
        """Submit a run of jobs for each parameter, and wait until a job has started."""
        started_before = len(self._read_starts())
        for parameter in parameters:
            arguments = [{"n": len(self._jobs) + index, parameter: 2} for index in range(RUN_LENGTH)]
            if is_by_name:
                jobs = self._client.submit_many(QUEUE, arguments)
            else:
                jobs = self._tasks[parameter].submit_many(self._client, arguments)
            self._jobs += [(job, parameter) for job in jobs]
        wait_until(lambda: len(self._read_starts()) > started_before, "a job starts")

    def start_long_job(self, name):
        """Submit jobs until the pool `name` is held up by one. Return the file whose removal lets that job finish."""
        held = self.directory / name / "held"
        (self.directory / name / "hold").touch()

        def is_held():
            self.submit(OLD)
            return held.exists()

        wait_until(is_held, f"the pool {name} has a long job")
        return held

    def fail_over_to_old_release(self):
        """Kill the only new node, which is the primary. It comes back as a replica."""
        successor = self._kill_primary(1)
        self.cluster.start(1)
        self.cluster.lead(successor)

    def fail_over_to_new_release(self):
        """Upgrade the second node, and kill the last old node while it is the primary. That node stays down."""
        self.cluster.replace(2, PENSTOCK)
        self.cluster.lead(3)
        self.submit(OLD)
        self._kill_primary(3)

    def check_jobs(self):
        """Wait for all jobs, and check that each has run once, in a pool that has its parameter."""
        results = [job.result(timeout=LIMIT_S) for job, _ in self._jobs]
        assert [*map(tuple, results)] == [(number, parameter) for number, (_, parameter) in enumerate(self._jobs)]
        assert Counter(self._read_starts()) == Counter(range(len(self._jobs)))

    def _kill_primary(self, node):
        """Kill a node while it is the primary, and return its successor."""
        self.cluster.lead(node)
        self.cluster.kill(node)
        return self.cluster.primary(other_than=node)

    def _import_task(self, parameter):
        spec = spec_from_file_location("prices", self.copy_code(f"submitter-{parameter}", parameter))
        module = module_from_spec(spec)
        spec.loader.exec_module(module)
        return module.price

    def _read_starts(self):
        return [int(line) for line in self._starts.read_text().splitlines()]


@pytest.fixture
def site(tmp_path):
    old = unpack_release(tmp_path, LAST)
    with (
        a_folder() as folder,
        MixedCluster(folder, old) as cluster,
        penstock.connect(cluster.endpoint, retry_for=LIMIT_S) as client,
        ExitStack() as stack,
    ):
        site = Site(cluster, client, tmp_path, stack)
        site.start_pool("last", old.program, OLD)
        yield site


def test_pools_of_two_releases_refuse_each_others_jobs_through_failovers_in_both_directions(site):
    site.start_pool("latest", PENSTOCK, NEW)
    site.submit(OLD, NEW, OLD, NEW)
    site.fail_over_to_old_release()
    site.submit(NEW, OLD)
    site.check_jobs()

    site.submit(NEW, OLD, NEW, OLD, NEW, NEW)
    site.fail_over_to_new_release()
    site.submit(NEW, OLD)
    site.submit(OLD, is_by_name=True)  # Only the new pool refuses these jobs, and the new primary hands them on.
    site.check_jobs()


@pytest.mark.parametrize("leader", ["old", "new"])
def test_a_restart_survives_failovers_in_both_directions(site, leader):
    """The first pool waits for a long job, and restarts while a node of the `leader` release is the primary."""
    for name in "first", "second":
        site.start_pool(name, PENSTOCK, OLD)
    old_code = site.list_ready_pools()["first"]
    held = site.start_long_job("first")

    for name in "first", "second":
        site.copy_code(name, NEW)
    command, log = site.start("operator", PENSTOCK, "pool restart first second")
    wait_for_log(log, "is finishing")
    site.submit(OLD, OLD)
    site.fail_over_to_old_release()
    if leader == "new":
        site.fail_over_to_new_release()
    held.unlink()
    wait_until(lambda: site.list_ready_pools().get("first", old_code) != old_code, "the first pool has the new code")
    site.submit(NEW, OLD, NEW)
    if leader == "old":
        site.fail_over_to_new_release()
    assert command.wait(LIMIT_S) == 0, log.read_text()
    assert "Traceback" not in log.read_text()

    wait_until(lambda: len(site.list_ready_pools()) == 3, "all pools have reported to the new primary")
    site.submit(OLD, NEW)
    command, log = site.start("operator", PENSTOCK, "pool restart")
    assert command.wait(LIMIT_S) == 1, log.read_text()
    assert log.read_text().count("is ready, with the same code") == 3
    assert "the pools of prices run different code" in log.read_text()
    codes = site.list_ready_pools()
    assert codes["last"] == old_code != codes["first"] == codes["second"]
    site.submit(NEW, OLD)
    site.check_jobs()

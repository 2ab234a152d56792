"""Three hosts in network namespaces, each with a node and a pool, get new code under load with one command."""

import contextlib
import json
from collections import Counter

import pytest
from kit.waiting import wait_for_log, wait_until

from faults.namespaces import Hosts
from faults.test_joining import Host

pytestmark = pytest.mark.slow

COMMAND_S = 180
# If the file hold-job or hold-import is in the pool's directory, the next job or import waits until `held` is removed.
TASKS = """
import os, socket, time
from penstock import task

def hold(step):
    try:
        os.rename(f"hold-{{step}}", "held")
    except FileNotFoundError:
        return
    while os.path.exists("held"):
        time.sleep(0.05)

@task(queue="prices", max_failures=1)
def price({parameters}):
    with open("starts", "a") as file:
        print(n, file=file)
    hold("job")
    time.sleep(0.1)
    return n, {release}, socket.gethostname()

if {release} == 2:
    hold("import")
"""
# Submits jobs by name until the file `stop` exists. It adds the new argument as soon as one pool is known to accept it.
LOAD = """
import json, os, time
import penstock

BACKLOG = 12
jobs, unfinished, arguments = [], [], {}
with penstock.connect(retry_for=120) as client:
    while not os.path.exists("stop"):
        finished = [job for job in unfinished if job.status() in ("done", "dead")]
        if any(job.result()[1] == 2 for job in finished):
            arguments = {"currency": "USD"}
        unfinished = [job for job in unfinished if job not in finished]
        while len(unfinished) < BACKLOG:
            jobs.append(client.submit("prices", {"n": len(jobs), **arguments}))
            unfinished.append(jobs[-1])
        time.sleep(0.05)
    results = [job.result(timeout=60) for job in jobs]
with open("results.json", "w") as file:
    json.dump(results, file)
print("all jobs are done")
"""


class Site:
    """A cluster of three hosts whose pools always have jobs. The pool on the first host is the oldest."""

    def __init__(self, network, stack):
        self._stack = stack
        self.hosts = [Host(network, number, stack) for number in (1, 2, 3)]
        self.first, self.second, self.third = self.hosts
        self._form_cluster()
        self.copy_code(1, "n")
        for host in self.hosts:
            pool_log = self._start(host, "penstock pool start --tasks prices --ranks 1 --grace 1s")
            wait_for_log(pool_log, "ready for")
        self.old_pools = wait_until(self._find_all_ready_pools, "the broker lists three pools")

        (self.third.home / "load.py").write_text(LOAD)
        self._load_log = self._start(self.third, "python load.py")
        wait_until(lambda: all(map(read_starts, self.hosts)), "all pools run jobs")

    def copy_code(self, release, parameters):
        for host in self.hosts:
            (host.home / "prices.py").write_text(TASKS.format(release=release, parameters=parameters))

    def start_restart(self):
        """Start the command on the third host, and return its log. Its last line will have the exit code."""
        line = """bash -c 'penstock pool restart; echo "exit code $?"'"""
        return self._start(self.third, line)

    def list_pools(self):
        pools = map(json.loads, self.third.ok("penstock --json --timeout 50s pool list").splitlines())
        return {pool["host"]: pool for pool in pools}

    def find_primary(self):
        status = json.loads(self.third.ok("penstock --json --timeout 50s cluster status"))
        return self.hosts[status["primary"] - 1]

    def check_deploy(self, restart_log):
        """Check that the command has succeeded, that all pools have the new code, and that each job has run once."""
        wait_until(lambda: "exit code" in restart_log.read_text(), "the command ends", COMMAND_S)
        assert restart_log.read_text().splitlines()[-1] == "exit code 0"
        counts_before = [len(read_starts(host)) for host in self.hosts]
        for host, count in zip(self.hosts, counts_before, strict=True):
            wait_for_start(host, count)

        new_pools = wait_until(self._find_all_ready_pools, "the broker lists three pools")
        (new_code,) = {pool["code"] for pool in new_pools.values()}
        for name, old_pool in self.old_pools.items():
            assert new_pools[name]["pid"] == old_pool["pid"]
            assert new_code != old_pool["code"]

        results = self._stop_load()
        assert [number for number, _, _ in results] == [*range(len(results))]
        assert Counter(number for host in self.hosts for number in read_starts(host)) == Counter(range(len(results)))
        for host, count in zip(self.hosts, counts_before, strict=True):
            assert {results[number][1] for number in read_starts(host)[count:]} == {2}

    def _start(self, host, line):
        """Run a command until the end of the test, and return its log. Pytest shows the log if the test fails."""
        log = self._stack.enter_context(host.running(line))
        self._stack.callback(lambda: print(f"-- n{host.number}: {line}\n{log.read_text()[-4000:]}"))  # noqa: T201
        return log

    def _form_cluster(self):
        self.first.start("penstock serve --host n1")
        invitation = self.first.invitation()
        self.second.start("penstock serve --join -", invitation)
        wait_until(lambda: len(self.first.votes()) == 2, "the second host has joined")
        self.third.start("penstock serve --join -", invitation)
        for host in self.hosts:
            host.wait_for("three voting nodes")

    def _find_all_ready_pools(self):
        pools = {name: pool for name, pool in self.list_pools().items() if pool["phase"] == "ready"}
        return pools if len(pools) == len(self.hosts) else None

    def _stop_load(self):
        """Return the number, the release and the host of each job."""
        (self.third.home / "stop").touch()
        wait_until(self._has_load_ended, "the jobs finish")
        assert "all jobs are done" in self._load_log.read_text()
        return json.loads((self.third.home / "results.json").read_text())

    def _has_load_ended(self):
        output = self._load_log.read_text()
        return "all jobs are done" in output or "Traceback" in output


def read_starts(host):
    """Return the numbers of the jobs that have started on a host."""
    path = host.home / "starts"
    return [int(line) for line in path.read_text().splitlines()] if path.exists() else []


def wait_for_start(host, earlier_starts):
    wait_until(lambda: len(read_starts(host)) > earlier_starts, f"n{host.number} starts another job")


@pytest.fixture
def site(short):
    with Hosts(short) as network, contextlib.ExitStack() as stack:
        yield Site(network, stack)


@pytest.mark.long
def test_one_command_gives_three_hosts_new_code_under_load(site):
    site.copy_code(2, "n, currency='EUR'")
    site.check_deploy(site.start_restart())


@pytest.mark.long
@pytest.mark.parametrize("step", ["job", "import"])
def test_the_deploy_goes_on_if_the_primary_dies_while_the_second_pool_is_held_up(site, step):
    held = site.second.home / "held"
    (site.second.home / f"hold-{step}").touch()
    if step == "job":
        wait_until(held.exists, "the second pool has a long job")

    site.copy_code(2, "n, currency='EUR'")
    restart_log = site.start_restart()
    if step == "job":
        wait_until(lambda: site.list_pools()["n2"]["phase"] != "ready", "the second pool waits for its long job")
    else:
        wait_until(held.exists, "the second pool tries the new code")

    old_primary = site.find_primary()
    old_primary.kill()
    assert site.find_primary() is not old_primary
    assert "exit code" not in restart_log.read_text()
    held.unlink()
    site.check_deploy(restart_log)

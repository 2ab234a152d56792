"""Real pools and nodes that are too old get a clear refusal, and no job is lost or run by them."""

import os
import signal
import subprocess
from contextlib import contextmanager

import pytest
from faults.cluster import NODES
from faults.conftest import a_folder
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK, stop

from .old_release import FIRST, FOURTH, LAST, NINTH, SIXTH, unpack_release
from .test_due_times import restart_as
from .test_rolling import MixedCluster

pytestmark = pytest.mark.slow

LIMIT_S = 60
QUEUE = "work"
TASKS = f"""
import os, time, penstock

@penstock.task(queue={QUEUE!r})
def work(gate="."):
    while not os.path.exists(gate):
        time.sleep(0.05)
    return penstock.__version__
"""


@contextmanager
def run_pool(program, endpoints, directory):
    (directory / "tasks.py").write_text(TASKS)
    command = [*program, *(f"--endpoint={endpoint}" for endpoint in endpoints), "pool", "start", "--tasks=tasks"]
    environment = os.environ | {"PWD": str(directory), "PENSTOCK_STATE_DIR": str(directory / "state")}
    with (directory / "log").open("wb") as log:
        pool = subprocess.Popen([*command, "--ranks=1"], cwd=directory, env=environment, stdout=log, stderr=log)
    try:
        yield pool
    finally:
        stop(pool)


@contextmanager
def run_broker(release, directory):
    with a_folder() as folder:
        daemon = PrivateDaemon(folder=folder, listen=f"ipc://{folder}/socket")
        daemon.program = unpack_release(directory / "broker", release).program
        with daemon:
            yield daemon


def check_refusal(pool, job, endpoints, directory):
    """Check that the old pool exits and says why, and that its job is left for an upgraded pool."""
    assert pool.wait(LIMIT_S) != 0
    assert "upgrade this pool" in (directory / "log").read_text()
    assert (job.status(), job.describe().attempt) == ("queued", 0)
    with run_pool(PENSTOCK, endpoints, directory):
        assert job.result(LIMIT_S) == penstock.__version__


def run_command(program, endpoint, line):
    command = [*program, f"--endpoint={endpoint}", *line.split()]
    return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)


@pytest.fixture
def ninth(tmp_path):
    return unpack_release(tmp_path / "ninth", NINTH)


@pytest.mark.long
@pytest.mark.parametrize("release", [NINTH, SIXTH, FOURTH])
def test_an_old_pool_gets_no_job_and_says_why(release, tmp_path):
    old = unpack_release(tmp_path / "old", release)
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:
        job = client.submit(QUEUE, {}, create=True)
        with run_pool(old.program, [daemon.endpoint], tmp_path) as pool:
            check_refusal(pool, job, [daemon.endpoint], tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("has_expired", [False, True], ids=["same session", "new session"])
def test_an_old_pool_that_outlives_the_upgrade_of_its_broker_gets_no_further_job(ninth, tmp_path, has_expired):
    with run_broker(LAST, tmp_path) as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_queue(QUEUE)
        with run_pool(ninth.program, [daemon.endpoint], tmp_path) as pool:
            wait_for_log(tmp_path / "log", "ready for")
            assert client.submit(QUEUE, {}).result(LIMIT_S) == NINTH
            (listed,) = wait_until(client.pools, "the pool has reported")
            pool.send_signal(signal.SIGSTOP)  # It wakes up with a pull that is older than its next report.
            if has_expired:
                client.users.kick_client(listed.client)
            restart_as(daemon, PENSTOCK)
            job = client.submit(QUEUE, {})
            pool.send_signal(signal.SIGCONT)
            check_refusal(pool, job, [daemon.endpoint], tmp_path)


@pytest.mark.long
def test_an_old_pool_finishes_its_job_after_a_failover_and_gets_no_other(ninth, tmp_path):
    with (
        a_folder() as folder,
        MixedCluster(folder, unpack_release(tmp_path / "last", LAST)) as cluster,
        penstock.connect(cluster.endpoint) as client,
        run_pool(ninth.program, cluster.endpoint, tmp_path) as pool,
    ):
        old_primary = cluster.primary()
        for node in cluster.replicas():
            cluster.replace(node, PENSTOCK)
        cluster.lead(old_primary)
        running = client.submit(QUEUE, {"gate": "open"}, create=True)
        wait_until(lambda: running.status() == "running", "the old pool runs a job")
        cluster.kill(old_primary)
        job = client.submit(QUEUE, {})
        (tmp_path / "open").touch()
        assert (running.result(LIMIT_S), running.describe().attempt) == (NINTH, 1)
        check_refusal(pool, job, cluster.endpoint, tmp_path)


@pytest.mark.long_except(NINTH)
@pytest.mark.parametrize("release", [NINTH, SIXTH, FIRST])
def test_an_old_broker_shows_its_status_and_is_refused_for_anything_else(release, tmp_path):
    with run_broker(release, tmp_path) as daemon, penstock.connect(daemon.endpoint) as client:
        with pytest.raises(penstock.InvalidArgument, match=r"needs 0\.10\.0 or later.*upgrade"):
            client.create_queue(QUEUE)
        assert (client.status()["version"], client.status()["queues"]) == (release, 0)


@pytest.mark.long
@pytest.mark.parametrize("release", [SIXTH, FIRST])
@pytest.mark.parametrize("ending", ["upgrade", "remove"])
def test_an_old_cluster_pauses_until_its_last_node_is_upgraded_or_removed(release, ending, tmp_path):
    old = unpack_release(tmp_path / "old", release)
    with a_folder() as folder, MixedCluster(folder, old) as cluster:
        *upgraded, last = NODES
        cluster.lead(last)
        assert run_command(old.program, cluster.client(last), f"queue create {QUEUE}").returncode == 0
        for node in upgraded:
            cluster.replace(node, PENSTOCK)
        cluster.lead(last)
        for line in "status", "cluster status", "node list", f"cluster transfer {upgraded[0]}":
            done = run_command(PENSTOCK, cluster.client(last), line)
            assert done.returncode == 0, done.stderr

        with penstock.connect(cluster.endpoint, retry_for=2) as client:
            assert [queue.name for queue in client.list_queues()] == [QUEUE]
            with pytest.raises(penstock.NoQuorum, match=f"until it has heard from node {last} with Penstock 0.7.0"):
                client.submit(QUEUE, {})
            if ending == "upgrade":
                cluster.replace(last, PENSTOCK)
            else:
                cluster.kill(last)
                done = run_command(PENSTOCK, cluster.client(upgraded[0]), f"cluster remove {last} --yes")
                assert done.returncode == 0, done.stderr
        with penstock.connect(cluster.endpoint) as client:
            assert client.submit(QUEUE, {}).id == f"{QUEUE}/0"

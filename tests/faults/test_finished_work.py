"""With one pool that stays alive, each job's function returns exactly once, whatever happens to the broker.

`make drill-results` plays more rounds with longer outages.
"""

import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.client.jobs.idle import describe_problem

from .cluster import NODES, Cluster
from .conftest import a_folder
from .disk import small_disk

pytestmark = pytest.mark.slow

SEED, ROUNDS = int(os.environ.get("PENSTOCK_SEED", "0")), int(os.environ.get("PENSTOCK_ROUNDS", "1"))
OUTAGE_MAX_S = float(os.environ.get("PENSTOCK_OUTAGE_S", "4"))
SHORT_SESSIONS = '[limits]\nsession_timeout = "5s"\n'
# The pool's ordinary requests give up after 2 s instead of 25 s, so that a short outage is like a long one.
IMPATIENT = "from penstock.compute.pool import pool; pool.RETRY_FOR_S = 2; from penstock.cli.main import main; main()"
TASKS = """
import os, time
import penstock

@penstock.task(queue="work")
def work(name, gate=".", size=0, seconds=0.0, saves=False):
    open(f"began-{name}", "w").close()
    time.sleep(seconds)
    while not os.path.exists(gate):
        time.sleep(0.01)
    if saves:
        penstock.current_job().save(name)
    print("the last line of", name)
    with open("returns", "a") as file:
        file.write(f"{name}\\n")
    return [name, os.urandom(size)]
"""


class Pool:
    def __init__(self, home, process, client):
        self.home, self.process, self.client = home, process, client

    @property
    def returns(self):
        return Counter((self.home / "returns").read_text().split())

    @property
    def log(self):
        return (self.home / "log").read_text()

    def begin(self, name, **more):
        """Start a job that runs until `finish` is called."""
        job = self.client.submit("work", {"name": name, "gate": f"gate-{name}", **more})
        wait_until((self.home / f"began-{name}").exists, "the job to start", 90)
        return job

    def finish(self, name):
        (self.home / f"gate-{name}").touch()
        wait_until(lambda: self.returns[name], "the function to return")

    @contextmanager
    def suspended(self):
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@contextmanager
def a_broker(settings=""):
    with a_folder() as folder, PrivateDaemon(settings, folder, f"ipc://{folder}/socket") as broker:
        yield broker


@contextmanager
def a_pool(home, endpoints, *options):
    (home / "night.py").write_text(TASKS)
    (home / "returns").touch()
    command = [sys.executable, "-c", IMPATIENT, "pool", "start", "--tasks=night", "--ranks=3", "--lease=2s", *options]
    variables = {"PENSTOCK_ENDPOINT": " ".join(endpoints), "PENSTOCK_STATE_DIR": str(home), "PENSTOCK_TIMEOUT": "60"}
    with penstock.connect(endpoints, retry_for=90) as client, (home / "log").open("w") as log:
        client.create_queue("work", exist_ok=True)
        with subprocess.Popen(command, cwd=home, env=os.environ | variables, stderr=log) as process:
            try:
                yield Pool(home, process, client)
            finally:
                process.kill()
                sys.stdout.write((home / "log").read_text())


@pytest.mark.long
def test_a_pool_with_an_undelivered_result_is_not_idle(tmp_path):
    with a_broker() as broker, a_pool(tmp_path, [broker.endpoint], "--idle=3s", "--lease=30s") as pool:
        job = pool.begin("a")
        broker.kill()
        pool.finish("a")
        with pytest.raises(subprocess.TimeoutExpired):
            pool.process.wait(5)
        assert "stopping" not in pool.log
        broker.start()
        assert (job.result(60)[0], [*job.describe().lines]) == ("a", ["the last line of a"])
        assert (pool.process.wait(60), pool.returns) == (0, {"a": 1})


@pytest.mark.long
def test_a_pool_that_has_to_stop_counts_its_undelivered_results(tmp_path):
    with a_broker() as broker, a_pool(tmp_path, [broker.endpoint], "--grace=3s") as pool:
        for name in "ab":
            pool.begin(name)
        broker.kill()
        for name in "ab":
            pool.finish(name)
        pool.process.terminate()
        assert pool.process.wait(60) == 1
        assert "2 results could not be delivered" in pool.log
        assert not re.search("client is closed|could not be renewed|cannot watch", pool.log)


@pytest.mark.long
def test_jobs_continue_and_save_after_the_session_of_their_pool_has_ended(tmp_path):
    with a_broker(SHORT_SESSIONS) as broker, a_pool(tmp_path, [broker.endpoint]) as pool:
        taken, finished, running = pool.begin("a"), pool.begin("b"), pool.begin("c", saves=True)
        with pool.suspended():
            pool.finish("a")
            pool.finish("b")
            wait_until(lambda: pool.client.status()["sessions"] == 1, "the end of the session")
            with pool.client.consumer("work", prefetch=0) as other:
                other.receive(30).complete("from another consumer").wait()
        assert (taken.result(60), finished.result(60)[0]) == ("from another consumer", "b")
        wait_until(lambda: running.status() in ("leased", "running"), "the pool to reclaim its job")
        pool.finish("c")
        assert (running.result(60)[0], pool.returns) == ("c", {"a": 1, "b": 1, "c": 1})


@pytest.mark.long
def test_a_held_result_is_not_given_to_the_job_of_a_broker_with_other_data(tmp_path):
    with a_broker() as broker, a_pool(tmp_path, [broker.endpoint]) as pool:
        pool.begin("old")
        broker.kill()
        pool.finish("old")
        with pool.suspended():
            broker.data.rename(tmp_path / "old data")
            broker.start()
            pool.client.create_queue("work")
            job = pool.client.submit("work", {"name": "new"})
        assert (job.id, job.result(60)[0]) == ("work/0", "new")


@pytest.mark.long
def test_results_wait_for_room_in_their_result_queue(tmp_path):
    with a_broker() as broker, a_pool(tmp_path, [broker.endpoint]) as pool:
        pool.client.create_queue("results", max_messages=1)
        pool.client.configure("work", result_queue="results")
        jobs = pool.client.submit_many("work", [{"name": name} for name in "abcd"])
        wait_until(lambda: "the pool holds its results" in pool.log, "a refusal")
        assert re.search(r"the result of job work/\d \(\d+ ?\w+\)", pool.log)
        warnings = lambda: [pool.client._run(describe_problem("work", offset)) for offset in range(4)]  # noqa: E731
        wait_until(lambda: any(re.match("is held up: .*result_queue.*it has run", each) for each in warnings()), "why")
        with pool.client.consumer("results", prefetch=0) as consumer:
            for _ in jobs:
                consumer.receive(60).ack().wait()
        assert pool.returns == dict.fromkeys("abcd", 1)


@pytest.mark.long
def test_results_that_fill_the_storage_can_be_read_and_deleted_and_the_work_resumes(tmp_path):
    with a_broker('[storage]\nmap_size = "64MiB"\n') as broker, a_pool(tmp_path, [broker.endpoint]) as pool:
        arguments = [{"name": str(n), "size": 3_000_000, "seconds": 0.2} for n in range(36)]
        jobs = pool.client.submit_many("work", arguments)
        wait_until(lambda: "storage is full" in str(jobs[-1].explain()), "a refusal", 90)
        broker.kill()
        broker.start()
        health = [*PENSTOCK, "health", "--endpoint", broker.endpoint]
        wait_until(lambda: "pools hold theirs" in str(subprocess.run(health, capture_output=True)), "health", 60)
        assert jobs[-1].status() == "queued"
        assert [job.result(90, remove=True)[0] for job in jobs] == [each["name"] for each in arguments]
        assert {*pool.returns.values()} == {1}


def kill_all(cluster, pool, chance, disk):
    cluster.kill(*NODES)
    yield
    time.sleep(chance.uniform(3, OUTAGE_MAX_S))  # The outage itself.
    cluster.start(*NODES)


def kill_primary(cluster, pool, chance, disk):
    cluster.kill(primary := cluster.primary())
    yield
    cluster.primary(other_than=primary)
    cluster.start(primary)


def hand_over(cluster, pool, chance, disk):
    yield
    cluster.lead(chance.choice(cluster.replicas()))


def suspend_pool(cluster, pool, chance, disk):
    with pool.suspended():
        yield
        wait_until(lambda: not pool.client.describe("work").leased, "the leases to end", 60)


def fill_disk(cluster, pool, chance, disk):
    with (disk / "filler").open("wb") as file:

        def is_full():
            room = pool.client.status()["storage"]["room_bytes"]
            os.posix_fallocate(file.fileno(), 0, file.seek(0, os.SEEK_END) + room + 1)
            return not room

        wait_until(is_full, "a full disk")
    yield
    wait_until(lambda: pool.client.status()["storage"]["refuses_results"], "a refusal", 60)
    (disk / "filler").unlink()
    wait_until(lambda: all(each.room_bytes for each in pool.client.cluster().members), "room", 60)


@pytest.mark.long
def test_each_function_returns_once_through_outages_full_disks_and_failovers(tmp_path):
    chance = random.Random(SEED)
    faults = [kill_all, kill_primary, hand_over, suspend_pool, fill_disk] * ROUNDS
    chance.shuffle(faults)
    with (
        a_folder() as short,
        small_disk(short / "d", 1 << 30) as disk,
        Cluster(disk) as cluster,
        a_pool(tmp_path, cluster.endpoint) as pool,
    ):
        for number, fault in enumerate(faults):
            long = pool.begin(name := f"{number}-{fault.__name__}", size=20_000_000 if fault is fill_disk else 1_000)
            others = [
                {"name": f"{name}-{n}", "seconds": chance.random() / 10, "size": chance.choice((0, 50_000))}
                for n in range(30)
            ]
            jobs = pool.client.submit_many("work", others)
            time.sleep(chance.random() / 2)  # The moment of the fault.
            with contextmanager(fault)(cluster, pool, chance, disk):
                pool.finish(name)
            assert long.result(120, remove=True)[0] == name
            assert [result[0] for result in jobs.results(120)] == [each["name"] for each in others]
            assert {name: count for name, count in pool.returns.items() if count > 1} == {}, f"seed {SEED}"
            cluster.whole()
        assert len(pool.returns) == 31 * len(faults)

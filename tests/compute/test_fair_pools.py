"""Real pools share their ranks among the tenants of a fair queue."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.bench.job_tasks import QUEUE
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

pytestmark = pytest.mark.slow
RANKS = 2


@contextmanager
def fair_pool(endpoints: Sequence[str], directory: Path) -> Iterator[penstock.Client]:
    with penstock.connect(endpoints) as client:
        client.create_queue(QUEUE, fair_by="tenant")
        tasks = "penstock.cli.bench.job_tasks"
        config = PoolConfig(tuple(endpoints), QUEUE, tasks, RANKS, mpi=False, state_dir=directory)
        pool = spawn_pool(config, log=directory / "pool.log")
        try:
            pool.wait_ready()
            yield client
        finally:
            pool.stop()


def start_backlog(client: penstock.Client) -> penstock.JobArray:
    backlog = client.submit_many(QUEUE, [{"seconds": 0.3}] * 100_000, task="sleep", tenant="big", priority=9)
    backlog[RANKS].result(60)
    return backlog


def overtaking(client: penstock.Client, backlog: penstock.JobArray) -> int:
    """Submit a job of another tenant, and return how many jobs of the backlog start while it waits."""
    job = client.submit(QUEUE, {"seconds": 0}, task="sleep", tenant="small")
    job.result(60)
    small = job.describe()
    done = client.search_jobs(QUEUE, status="done", limit=1000).jobs
    starts = [run.started_at for each in done for run in client.job(each.id).describe().runs]
    return sum(small.submitted_ms / 1000 < start < small.runs[0].started_at for start in starts)


@pytest.mark.long
def test_a_job_behind_a_large_backlog_starts_on_the_next_free_rank(tmp_path: Path) -> None:
    with PrivateDaemon() as daemon, fair_pool([daemon.endpoint], tmp_path) as client:
        assert overtaking(client, start_backlog(client)) <= RANKS


@pytest.mark.long
def test_a_job_behind_a_large_backlog_is_next_after_a_failover(tmp_path: Path) -> None:
    with PrivateCluster() as cluster, fair_pool(cluster.endpoints, tmp_path) as client:
        backlog = start_backlog(client)
        cluster.nodes[cluster.settle()].kill()
        cluster.settle()
        done = client.describe(QUEUE).done
        wait_until(lambda: client.describe(QUEUE).done > done + RANKS, "the pool to find the new primary")
        assert overtaking(client, backlog) <= RANKS


@pytest.mark.long
def test_tenants_with_long_and_short_jobs_get_the_same_worker_time(tmp_path: Path) -> None:
    with PrivateDaemon() as daemon, fair_pool([daemon.endpoint], tmp_path) as client:
        client.pause(QUEUE)
        long = client.submit_many(QUEUE, [{"seconds": 1.0}] * 100, task="sleep", tenant="long")
        short = client.submit_many(QUEUE, [{"seconds": 0.1}] * 1000, task="sleep", tenant="short")
        client.resume(QUEUE)
        long[22].result(120)
        end = long[20].describe().runs[0].started_at
        used = []
        for jobs in (long[:25], short[:300]):
            runs = [run for job in jobs for run in job.describe().runs if run.started_at < end]
            used.append(sum(min(run.seconds, end - run.started_at) for run in runs))
        assert used[0] == pytest.approx(used[1], rel=0.1)

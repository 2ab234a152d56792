"""A pool tells each new primary that it runs."""

import os

import pytest
from kit.waiting import wait_until

from penstock.client.connection.operations import report_pool
from penstock.client.types.info import PoolInfo
from penstock.compute.pool.config import PoolConfig, plan_of
from penstock.compute.pool.pool import make_initial_state
from penstock.compute.pool.reporter import PoolReporter, info_of
from penstock.compute.process.usage import UsageMeter
from penstock.protocol.version import VERSION
from penstock.testing import Broker


@pytest.mark.slow
def test_a_pool_is_listed_again_after_a_fail_over() -> None:
    with Broker(3) as broker:
        client = broker.connect()
        state = make_initial_state(plan_of(PoolConfig(endpoint="", queue="work", tasks="sample_tasks", mpi=False)))
        # This pool reports only once, so it shows that the new primary has not inherited the list.
        silent = info_of(state, UsageMeter())._replace(pid=os.getpid() + 1)
        broker.connect()._run(report_pool(silent))
        reporter = PoolReporter(broker.connect(), state)
        wait_until(lambda: len(client.pools()) == 2, "the first report")
        broker.crash()
        wait_until(client.pools, "the report to the new primary")
        (pool,) = client.pools()
        assert (pool.pid, pool.queues, pool.phase) == (os.getpid(), ("work",), "starting")
        reporter.stop()


@pytest.mark.slow
def test_a_pool_reports_to_a_new_primary_at_once(monkeypatch):
    monkeypatch.setattr("penstock.compute.pool.reporter.REPORT_INTERVAL_S", 3_600)
    with Broker(3) as broker:
        client = broker.connect()
        state = make_initial_state(plan_of(PoolConfig(endpoint="", queue="work", tasks="sample_tasks", mpi=False)))
        pool_client = broker.connect()
        reporter = PoolReporter(pool_client, state)
        wait_until(client.pools, "the first report")
        broker.crash()
        pool_client.list_queues()
        assert wait_until(client.pools, "the report to the new primary")[0].pid == os.getpid()
        reporter.stop()


def test_every_report_has_the_release() -> None:
    info = PoolInfo("n1", 7, "pool", "ready", ("work",), 1, 0, 0, 0, 0, "tasks", 0)
    assert next(report_pool(info)).args["release"] == VERSION

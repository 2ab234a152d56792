"""A pool tells each new primary that it runs."""

import os

import pytest
from kit.waiting import wait_until

from penstock.client.connection.operations import report_pool
from penstock.client.types.info import PoolInfo
from penstock.common.errors import InvalidArgument
from penstock.compute.pool.config import PoolConfig, plan_of
from penstock.compute.pool.pool import make_initial_state
from penstock.compute.pool.reporter import PoolReporter, info_of
from penstock.compute.process.usage import UsageMeter
from penstock.protocol import wire
from penstock.testing import Broker


@pytest.mark.slow
def test_a_pool_is_listed_again_after_a_fail_over() -> None:
    with Broker(3) as broker:
        client = broker.connect()
        state = make_initial_state(plan_of(PoolConfig(endpoint="", queue="work", tasks="sample_tasks", mpi=False)))
        # This pool reports only once, so it shows that the new primary has not inherited the list.
        silent = info_of(state, UsageMeter())._replace(pid=os.getpid() + 1)
        broker.connect()._run(report_pool(silent, client._connection.session.revision))
        reporter = PoolReporter(broker.connect(), state)
        wait_until(lambda: len(client.pools()) == 2, "the first report")
        broker.crash()
        wait_until(client.pools, "the report to the new primary")
        (pool,) = client.pools()
        assert (pool.pid, pool.queues, pool.phase) == (os.getpid(), ("work",), "starting")
        reporter.stop()


def count_requests(unknown: set[str], refused: set[str]) -> tuple[int, set[str]]:
    """Send a report to a broker that lacks some arguments. Return the number of requests and the accepted arguments."""
    info = PoolInfo("n1", 7, "pool", "ready", ("work",), 1, 0, 0, 0, 0, "tasks", 0)
    offer = dict.fromkeys(("runs", "confines", "release", "restart", "parameters"), ())
    steps = report_pool(info, wire.REVISION, offer, refused)
    request, count = next(steps), 1
    while unknown & request.args.keys():
        request, count = steps.throw(InvalidArgument("unknown argument")), count + 1
    return count, request.args.keys() & offer.keys()


def test_only_the_first_report_to_an_older_broker_is_repeated() -> None:
    unknown, refused = {"release", "restart", "parameters"}, set()
    assert count_requests(unknown, refused) == (2, {"runs", "confines"})
    assert count_requests(unknown, refused) == (1, {"runs", "confines"})
    assert count_requests(unknown | {"confines"}, set()) == (3, {"runs"})

"""Disks that are slow for a while: a replica with one is not waited for, a primary with one makes way or goes on."""

from collections.abc import Iterator

import pytest
from kit.waiting import wait_for_log, wait_until

import penstock
from faults.cluster import NODES, STEP, begin, end_alike, no_violations
from faults.conftest import a_folder
from faults.slow import SlowCluster
from faults.steady import steady
from faults.workers import LIMIT_S, Workers, progress

pytestmark = pytest.mark.slow


ELECTION_MS = 1000  # the default


@pytest.fixture(scope="module")
def workers() -> Iterator[Workers[SlowCluster]]:
    with a_folder() as folder, SlowCluster(folder) as cluster, Workers(cluster) as workers:
        begin(workers)
        yield workers
        end_alike(workers, "slow disks")


@pytest.fixture
def cluster(workers: Workers[SlowCluster]) -> Iterator[SlowCluster]:
    workers.daemon.whole()
    yield workers.daemon
    for node in NODES:
        workers.daemon.slow(node, 0)
    workers.daemon.whole()


@pytest.mark.long
@pytest.mark.parametrize("ms", [ELECTION_MS // 3, 2 * ELECTION_MS])
def test_a_replica_with_a_slow_disk_is_not_waited_for_and_catches_up(
    cluster: SlowCluster, workers: Workers[SlowCluster], ms: int
) -> None:
    slow = cluster.replicas()[0]
    with steady(cluster.endpoints_without(slow)):
        cluster.slow(slow, ms)
        progress(workers, 3 * STEP)
        cluster.slow(slow, 0)
        cluster.whole()
    no_violations(workers, f"a replica slow by {ms} ms")


def test_a_primary_with_a_slow_disk_goes_on_as_long_as_its_heartbeats_come_in_time(
    cluster: SlowCluster, workers: Workers[SlowCluster]
) -> None:
    primary = cluster.primary()
    with steady(cluster.endpoints_without()):
        cluster.slow(primary, ELECTION_MS // 10)
        progress(workers, STEP)
        cluster.slow(primary, 0)
    no_violations(workers, "a primary slow by 100 ms")


@pytest.mark.long
def test_a_primary_whose_commits_take_longer_than_an_election_is_replaced(
    cluster: SlowCluster, workers: Workers[SlowCluster]
) -> None:
    old = cluster.primary()
    cluster.slow(old, 4 * ELECTION_MS)
    cluster.primary(other_than=old)
    progress(workers, STEP)
    cluster.slow(old, 0)
    wait_until(lambda: cluster.sees(old, lambda info: info.primary not in (None, old)), "the old primary follows")
    with penstock.connect(cluster.client(old), read_only=True, retry_for=LIMIT_S) as client:
        assert client.status()["counters"]["commit_max_ms"] >= 4 * ELECTION_MS
    wait_for_log(cluster.nodes[old].log, "slow disk: a commit took")
    no_violations(workers, "a primary slow by 4 s")


@pytest.mark.long
def test_three_slow_disks_slow_everybody_down_and_nothing_is_lost(
    cluster: SlowCluster, workers: Workers[SlowCluster]
) -> None:
    for node in NODES:
        cluster.slow(node, ELECTION_MS // 10)
    progress(workers, STEP)
    no_violations(workers, "three slow disks")

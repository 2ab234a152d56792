"""Three brokers of which some are killed or frozen while everybody works: nothing is lost, nothing is done twice."""

import time

import pytest
from kit.raw_client import RawClient
from kit.waiting import wait_until

from faults.cluster import NODES, STEP, Cluster, no_violations
from faults.steady import steady
from faults.workers import ROUNDS, Workers, progress

pytestmark = pytest.mark.slow


FEW = max(1, ROUNDS // 3)  # of what takes longer
FROZEN_S = (2.0, 3.5)  # longer than an election takes
PULSE_S = (0.05, 0.5)


@pytest.mark.quick
def test_a_killed_primary_is_replaced(near_workers: Workers[Cluster]) -> None:
    cluster = near_workers.daemon
    for _ in range(FEW):
        progress(near_workers, STEP)
        victim = cluster.whole()
        cluster.kill(victim)
        assert cluster.primary() != victim
        progress(near_workers, STEP)  # two of three go on without it
        cluster.start(victim)
    cluster.whole()
    no_violations(near_workers, "primary killed")


@pytest.mark.long
def test_a_killed_replica_is_not_missed_and_catches_up(near_workers: Workers[Cluster]) -> None:
    cluster = near_workers.daemon
    for _ in range(FEW):
        primary = cluster.whole()
        victim = near_workers.random.choice(cluster.replicas(primary))
        with steady(cluster.endpoints_without(victim)):
            cluster.kill(victim)
            progress(near_workers, STEP)
        cluster.start(victim)
    cluster.whole()
    no_violations(near_workers, "replica killed")


def test_all_three_killed_at_once_come_back_with_everything(near_workers: Workers[Cluster]) -> None:
    cluster = near_workers.daemon
    cluster.whole()
    for _ in range(FEW):
        cluster.kill(*NODES)
        cluster.start(*NODES)
        progress(near_workers, STEP)
        cluster.whole()
    no_violations(near_workers, "all killed")


@pytest.mark.long
def test_a_frozen_primary_is_replaced_and_says_nothing_as_primary_when_it_wakes_up(
    near_workers: Workers[Cluster],
) -> None:
    cluster = near_workers.daemon
    for number in range(FEW):
        old = cluster.whole()
        with RawClient(cluster.client(old)) as raw, RawClient(cluster.client(old)) as reader:
            raw.hello()
            reader.say("hello", 0, {"version": 1, "client": "raw", "read_only": True})
            assert raw.do("create", name=f"before{number}", kind="queue").status == "ok"
            cluster.freeze(old)
            until_s = time.monotonic() + near_workers.random.uniform(*FROZEN_S)
            # What waits in its sockets when it wakes up: a write, reads, a look at the node itself.
            raw.say_later("create", raw.sequence + 1, {"name": f"after{number}", "kind": "queue"})
            raw.say_later("describe", -101, {"name": f"before{number}"})
            raw.say_later("status", -102, {})
            reader.say_later("cluster", -103, {})
            new = cluster.primary(other_than=old)
            assert new != old
            progress(near_workers, STEP)
            time.sleep(max(0.0, until_s - time.monotonic()))
            cluster.thaw(old)
            refused = {raw.receive().status for _ in range(3)}
            assert refused <= {"NotPrimary", "NoQuorum"}, refused
            answer = reader.receive()
            assert answer.status in ("NotPrimary", "NoQuorum") or answer.body["role"] != "primary", answer
        wait_until(  # not only `new`: there may have been another election since
            lambda old=old: cluster.sees(old, lambda info: info.primary not in (None, old)), "the old primary follows"
        )
    no_violations(near_workers, "primary frozen")


@pytest.mark.long
def test_a_replica_that_freezes_again_and_again_is_not_missed_and_disturbs_nobody(
    near_workers: Workers[Cluster],
) -> None:
    cluster = near_workers.daemon
    primary = cluster.whole()
    victim = near_workers.random.choice(cluster.replicas(primary))
    with steady(cluster.endpoints_without(victim)):
        for _ in range(ROUNDS):
            cluster.freeze(victim)
            time.sleep(near_workers.random.uniform(*PULSE_S))
            progress(near_workers, STEP)
            cluster.thaw(victim)
            time.sleep(near_workers.random.uniform(*PULSE_S))
        cluster.freeze(victim)
        time.sleep(min(FROZEN_S))
        cluster.thaw(victim)
        cluster.whole()
    no_violations(near_workers, "replica frozen")

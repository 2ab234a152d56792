"""Nodes that are replaced and removed while everybody works."""

import contextlib
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from kit.waiting import wait_until

import penstock
from faults.cluster import MIXED, STEP
from faults.steady import steady
from faults.workers import Workers, end, make_queues, progress
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.client.types.cluster_info import MemberInfo

pytestmark = pytest.mark.slow


CALM_S = 2.5  # a few election time-outs


class Members(PrivateCluster):
    """Three nodes, as the workers finds them."""

    @property
    def endpoint(self) -> list[str]:
        return self.endpoints

    def member(self, node: int) -> MemberInfo | None:
        """The node in the eyes of the primary, if it belongs to the cluster."""
        primary = self.primary()
        info = None if primary is None else self.info(primary)
        return next((it for it in info.members if it.node == node), None) if info is not None else None

    def votes(self, node: int) -> bool:
        found = self.member(node)
        return found is not None and found.voter

    def join(self, node: int) -> None:
        """A new node, until it has its vote. Its configuration, as those of later ones, lists the members of today."""
        client_at, listen, publish = self._founders[node] = self.add(node)
        with penstock.connect(self.endpoints, retry_for=60) as client:
            client.cluster_add(node, client=client_at, listen=listen, publish=publish, public_key=self.keys.get(node))
        wait_until(lambda: self.votes(node), f"node {node} has a vote")

    def leave(self, node: int) -> None:
        with penstock.connect(self.endpoints, retry_for=60) as client:
            client.cluster_remove(node)
        wait_until(lambda: self.primary() not in (None, node) and self.member(node) is None, f"node {node} has left")
        del self._founders[node]

    def are_connected(self) -> bool:
        """Whether each member has a connection to each other one."""
        infos = [self.info(node) for node in self._founders]
        return all(
            info is not None and {it.node for it in info.members if it.connected} == self._founders.keys()
            for info in infos
        )


@pytest.fixture
def cluster(short: Path) -> Iterator[Members]:
    with Members(3, folder=short) as cluster:
        yield cluster


@pytest.fixture
def plain_cluster(short: Path) -> Iterator[Members]:
    """The same without keys."""
    with Members(3, folder=short, curve=False) as cluster:
        yield cluster


@pytest.fixture
def small_cluster(short: Path) -> Iterator[Members]:
    """Its nodes keep 32 MB of the log."""
    with Members(3, "[storage]\nmap_size = '512MB'\n", short) as cluster:
        yield cluster


@pytest.fixture
def workers(cluster: Members) -> Iterator[Workers[Members]]:
    """Everybody at work; at the end what happened is judged."""
    with Workers(cluster) as workers:
        make_queues(cluster.endpoint)
        for role, name in MIXED:
            workers.start(role, name)
        progress(workers, STEP)
        yield workers
        end(workers, "members")


@pytest.mark.long
def test_a_node_whose_disk_was_lost_is_replaced_by_one_with_a_new_id(
    cluster: Members, workers: Workers[Members]
) -> None:
    primary = cluster.settle()
    victim, other = (node for node in cluster.nodes if node != primary)
    cluster.nodes[victim].kill()
    shutil.rmtree(cluster.nodes[victim].data)
    progress(workers, STEP)
    cluster.leave(victim)
    cluster.join(4)
    progress(workers, STEP)
    # It counts: with the other one gone, there is no majority without it.
    cluster.nodes[other].kill()
    progress(workers, STEP)
    cluster.nodes[primary].kill()
    cluster.nodes[other].start()
    progress(workers, STEP)
    assert cluster.settle() in (4, other)
    cluster.nodes[primary].start()
    cluster.settle()


@pytest.mark.long
def test_a_replica_that_was_removed_and_runs_on_disturbs_nobody(cluster: Members, workers: Workers[Members]) -> None:
    primary = cluster.settle()
    removed = next(node for node in cluster.nodes if node != primary)
    with steady({node: it.endpoint for node, it in cluster.nodes.items() if node != removed}):
        cluster.leave(removed)
        until_s = time.monotonic() + CALM_S
        while time.monotonic() < until_s:
            progress(workers, STEP)
        cluster.nodes[removed].kill()
        cluster.nodes[removed].start()  # it may not know yet that it was removed
        until_s = time.monotonic() + CALM_S
        while time.monotonic() < until_s:
            progress(workers, STEP)


@pytest.mark.long
def test_a_primary_that_is_removed_hands_over(cluster: Members, workers: Workers[Members]) -> None:
    removed = cluster.settle()
    cluster.leave(removed)
    progress(workers, STEP)
    assert cluster.primary() != removed
    cluster.join(4)
    progress(workers, STEP)


@pytest.mark.long
def test_who_was_away_while_a_node_joined_gives_it_the_vote_that_it_needs(plain_cluster: Members) -> None:
    """It does not know the new node, which alone has the newest entries: without its vote there is no primary.

    With keys, it would have to know the key of the new node (docs/internals/decisions/0008).
    """
    cluster = plain_cluster
    primary = cluster.settle()
    away, third = (node for node in cluster.nodes if node != primary)
    cluster.nodes[away].kill()
    cluster.join(4)
    with penstock.connect(cluster.endpoints, retry_for=60) as client:

        def leads() -> bool:
            """A transfer is given up after an election time-out, so it may take several."""
            with contextlib.suppress(penstock.InvalidArgument):  # it is the primary already
                client.cluster_transfer(4)
            return cluster.primary() == 4

        wait_until(leads, "the new node is the primary")
    with penstock.connect(cluster.nodes[4].endpoint, retry_for=2) as client:
        client.cluster()
        cluster.nodes[third].kill()
        with pytest.raises(penstock.NoQuorum):  # at once: without a majority, it soon takes no more requests
            client.create_queue("two-of-four-have-it")
    cluster.nodes[primary].kill()
    cluster.nodes[third].start()
    cluster.nodes[away].start()
    wait_until(lambda: cluster.primary() == 4, "the only one that may be it is the primary")
    cluster.nodes[primary].start()
    cluster.settle()


def write_and_finish(cluster: Members) -> None:
    """4 MB: a new node reads them in several steps. After 32 MB it gets a snapshot instead."""
    with penstock.connect(cluster.endpoints, retry_for=60) as client:
        with client.producer("data") as producer:
            receipts = [producer.send(bytes(100_000)) for _ in range(40)]
            for receipt in receipts:
                receipt.wait()
        client.purge("data")
    for endpoint in cluster.endpoints:
        with penstock.connect(endpoint, read_only=True, retry_for=60) as client:
            client.snapshot_node()


@pytest.mark.long
def test_all_nodes_are_replaced_one_after_the_other_and_again(small_cluster: Members) -> None:
    """A new node reads how the members changed before it came, and must not take later ones for removed."""
    cluster = small_cluster
    with penstock.connect(cluster.endpoints, retry_for=60) as client:
        client.create_queue("data")
        client.create_queue("kept")
        with client.producer("kept") as producer:
            producer.send(b"from the first three").wait()
    for old in range(1, 7):
        if old <= 3:  # it still works
            cluster.join(old + 3)
            write_and_finish(cluster)
            cluster.leave(old)
            cluster.nodes.pop(old).close()
        else:  # its disk is lost
            cluster.nodes.pop(old).close()
            cluster.leave(old)
            write_and_finish(cluster)
            cluster.join(old + 3)
        write_and_finish(cluster)
        wait_until(cluster.are_connected, f"all members are connected, after node {old} was replaced")
    dead = cluster.settle()
    cluster.nodes[dead].kill()
    wait_until(lambda: cluster.primary() not in (None, dead), "the other two have elected a primary")
    with penstock.connect(cluster.endpoints, retry_for=60) as client:
        assert [message.body for message in client.peek("kept")] == [b"from the first three"]

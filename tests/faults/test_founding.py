"""Nodes that are configured wrongly before they belong to a cluster: they say so, and harm nobody."""

from collections.abc import Iterator

import pytest
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.local.private_cluster import PrivateCluster, configuration
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster() -> Iterator[PrivateCluster]:
    cluster = PrivateCluster(3)
    yield cluster
    cluster.close()


def change_list(cluster: PrivateCluster, node: int, nodes: tuple[int, ...]) -> None:
    """Let the configuration of `node` list these nodes."""
    peers = {peer: cluster._founders[peer] for peer in nodes}
    cluster.nodes[node] = PrivateDaemon(
        configuration(node, peers, keys=cluster.keys), cluster.folder / f"node-{node}", peers[node][0]
    )


def refusals(daemon: PrivateDaemon) -> set[str | None]:
    with penstock.connect(daemon.listen, read_only=True) as client:
        return {member.refusal for member in client.cluster().members}


@pytest.mark.long
def test_a_new_cluster_does_not_begin_with_different_lists_of_nodes(cluster: PrivateCluster) -> None:
    """Node 2 would need one other vote and the others two: both could elect a primary."""
    change_list(cluster, 2, (1, 2))
    for daemon in cluster.nodes.values():
        daemon.await_start(daemon.launch())
    other_list = "it has another list of [[cluster.peer]], and the new cluster cannot begin"
    wait_until(lambda: other_list in refusals(cluster.nodes[1]), "node 1 reports node 2")
    wait_until(lambda: other_list in refusals(cluster.nodes[2]), "node 2 reports node 1")
    assert cluster.primary() is None
    cluster.nodes[2].stop()
    change_list(cluster, 2, (1, 2, 3))
    cluster.nodes[2].start()
    cluster.settle()


@pytest.mark.long
def test_a_node_that_is_only_listed_says_that_it_is_no_member(cluster: PrivateCluster) -> None:
    """All list node 3, but the cluster began without it, and nobody has added it."""
    for node in (1, 2):
        change_list(cluster, node, (1, 2))
    listed = cluster.nodes.pop(3)
    cluster.start()
    with penstock.connect(cluster.endpoints, retry_for=60) as client:
        client.create_queue("work")
    for node in (1, 2):
        cluster.nodes[node].stop()
        change_list(cluster, node, (1, 2, 3))
    cluster.start()
    with listed:
        wait_until(lambda: "it does not count node 3 as a member" in refusals(listed), "node 3 is told")
        wait_for_log(listed.log, "run `penstock cluster add 3`")
        with penstock.connect(listed.listen, read_only=True) as client:
            assert client.cluster().primary is None

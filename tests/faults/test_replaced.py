"""A node whose data was lost must not come back as if it had it; and nodes that know each other by their keys."""

import re
import shutil
import time
from collections.abc import Iterator

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_cluster import PrivateCluster

pytestmark = pytest.mark.slow


LEARNS_S = 60.0


@pytest.fixture(params=[False, True], ids=["in the clear", "with keys"])
def cluster(request: pytest.FixtureRequest) -> Iterator[PrivateCluster]:
    with PrivateCluster(3, curve=request.param) as cluster:
        yield cluster


def publish(cluster: PrivateCluster, body: bytes) -> None:
    with penstock.connect(cluster.endpoints, retry_for=60) as client, client.producer("kept") as producer:
        producer.send(body).wait()


def bodies(cluster: PrivateCluster) -> list[bytes]:
    with penstock.connect(cluster.endpoints, retry_for=60) as client:
        return [message.body for message in client.peek("kept", limit=100)]


def voters(cluster: PrivateCluster) -> set[int]:
    with penstock.connect(cluster.endpoints, retry_for=60) as client:
        return {member.node for member in client.cluster().members if member.voter}


@pytest.mark.long
def test_rule_7_a_node_that_lost_its_disk_is_refused_and_joins_under_a_new_id(cluster: PrivateCluster) -> None:
    """What is acknowledged is on two disks; one of these is lost, and the node of the other is away for a while.

    The third one and the one with the empty disk are a majority, and would agree that there was nothing.
    """
    with penstock.connect(cluster.endpoints, retry_for=60) as client:
        client.create_queue("kept")
    keeper = cluster.settle(lag_max=0)
    lost, late = (node for node in cluster.nodes if node != keeper)
    cluster.nodes[late].kill()
    publish(cluster, b"acknowledged")
    cluster.nodes[lost].kill()
    cluster.nodes[keeper].kill()
    shutil.rmtree(cluster.nodes[lost].data)
    cluster.nodes[late].start()
    cluster.nodes[lost].launch()
    assert cluster.nodes[lost].wait() == 1
    log = cluster.nodes[lost].log.read_text()
    assert re.search(rf"error: node {late} knows node {lost} on another disk \([0-9a-f]{{16}}\) than this one", log)
    assert f"penstock cluster remove {lost}" in log
    assert "penstock cluster add" in log
    assert cluster.primary() is None
    cluster.nodes[keeper].start()
    publish(cluster, b"more")
    assert bodies(cluster) == [b"acknowledged", b"more"]
    # The way back.
    with penstock.connect(cluster.endpoints, retry_for=60) as client:
        client.cluster_remove(lost)
        client_at, listen, publish_at = cluster.add(4, instead_of=lost)
        wait_until(lambda: lost not in voters(cluster), "the lost one has left")
        client.cluster_add(4, client=client_at, listen=listen, publish=publish_at, public_key=cluster.keys.get(4))
    wait_until(lambda: voters(cluster) == {keeper, late, 4}, "the new one votes")
    for node in (keeper, late):  # two connections of a node to one address would interrupt each other
        log = cluster.nodes[node].log.read_text()
        assert "node 4 is unreachable" not in log
    cluster.nodes[keeper].kill()
    assert bodies(cluster) == [b"acknowledged", b"more"]


@pytest.mark.long
def test_rule_7_a_new_cluster_begins_when_all_its_nodes_have_met() -> None:
    """Two of three empty disks: nothing tells a new cluster from one whose third disk has everything."""
    with PrivateCluster(3) as whole:
        for daemon in whole.nodes.values():
            daemon.stop()
            shutil.rmtree(daemon.data)
        one, two, three = whole.nodes.values()
        one.start()
        two.start()
        with pytest.raises(penstock.NoQuorum):
            penstock.connect(whole.endpoints, retry_for=3)
        assert whole.primary() is None
        three.start()
        with penstock.connect(whole.endpoints, retry_for=60) as client:
            client.create_queue("begun")
        # From now on two are enough, also after all were stopped.
        for daemon in whole.nodes.values():
            daemon.kill()
        one.start()
        two.start()
        with penstock.connect(whole.endpoints, retry_for=60) as client:
            assert client.describe("begun").ready == 0


@pytest.mark.long
@pytest.mark.parametrize("all_restart", [False, True], ids=["the others run on", "all are restarted"])
def test_rule_7_a_node_with_an_older_copy_of_its_data_stops(all_restart: bool) -> None:
    """What is acknowledged after the copy is on two disks. One of these is set back, and the other replica was away."""
    with PrivateCluster(3) as cluster:
        with penstock.connect(cluster.endpoints, retry_for=60) as client:
            client.create_queue("kept")
        keeper = cluster.settle(lag_max=0)
        restored, late = (node for node in cluster.nodes if node != keeper)
        data = cluster.nodes[restored].data
        cluster.nodes[restored].stop()
        shutil.copytree(data, data.with_name("copy"))
        cluster.nodes[restored].start()
        cluster.settle(lag_max=0)
        cluster.nodes[late].kill()
        for _ in range(3):
            publish(cluster, b"acknowledged")
            time.sleep(1.1)  # what the others report goes to disk once a second, with a commit
        cluster.nodes[restored].kill()
        shutil.rmtree(data)
        data.with_name("copy").rename(data)
        if all_restart:
            cluster.nodes[keeper].kill()
            cluster.nodes[keeper].start()  # first: the other two wait for it only a moment, and are a majority
        cluster.nodes[late].launch()
        cluster.nodes[restored].launch()
        assert cluster.nodes[restored].wait() == 1
        log = cluster.nodes[restored].log.read_text()
        assert f"node {keeper} has received later data of node {restored} than this directory had at the start" in log
        assert f"penstock cluster remove {restored}" in log
        assert bodies(cluster) == [b"acknowledged"] * 3


@pytest.mark.long
def test_a_node_that_restarts_while_another_one_is_down_is_not_held_up_for_long() -> None:
    """It asks the others whether its data is the latest, and one does not answer."""
    with PrivateCluster(3) as cluster:
        with penstock.connect(cluster.endpoints, retry_for=60) as client:
            client.create_queue("kept")
        primary = cluster.settle(lag_max=0)
        first, second = (node for node in cluster.nodes if node != primary)
        cluster.nodes[first].kill()
        cluster.nodes[second].kill()
        cluster.nodes[second].start()
        publish(cluster, b"acknowledged")
        assert bodies(cluster) == [b"acknowledged"]


@pytest.mark.long
def test_rule_7_a_node_with_the_data_of_another_one_stops() -> None:
    with PrivateCluster(3) as cluster:
        primary = cluster.settle()
        other, mixed_up = (node for node in cluster.nodes if node != primary)
        cluster.nodes[mixed_up].stop()
        cluster.nodes[other].stop()
        shutil.rmtree(cluster.nodes[mixed_up].data)
        shutil.copytree(cluster.nodes[other].data, cluster.nodes[mixed_up].data)
        cluster.nodes[mixed_up].launch()
        assert cluster.nodes[mixed_up].wait() == 1
        assert f"knows node {mixed_up} on another disk" in cluster.nodes[mixed_up].log.read_text()


@pytest.mark.long
def test_rule_19_three_nodes_with_keys_elect_publish_and_go_on_without_their_primary() -> None:
    with PrivateCluster(3, curve=True) as cluster:
        with penstock.connect(cluster.endpoints, retry_for=60) as client:
            client.create_queue("kept")
        publish(cluster, b"one")
        first = cluster.settle()
        cluster.nodes[first].kill()
        publish(cluster, b"two")
        cluster.nodes[first].start()
        assert cluster.settle() != first
        assert bodies(cluster) == [b"one", b"two"]


@pytest.mark.long
def test_rule_19_a_node_whose_key_is_not_the_one_that_the_others_list_does_not_start() -> None:
    with PrivateCluster(3, curve=True) as cluster:
        victim = cluster.nodes[2]
        victim.stop()
        key_file = victim.folder / "curve.key_secret"
        key_file.write_text((cluster.nodes[3].folder / "curve.key_secret").read_text())
        victim.launch()
        assert victim.wait() == 1
        assert f"for node 2 the cluster has the key {cluster.keys[2]}" in victim.log.read_text()
        key_file.chmod(0o644)
        victim.launch()
        assert victim.wait() == 2
        assert "other users can read the secret key" in victim.log.read_text()


@pytest.mark.long
def test_a_cluster_that_was_begun_without_keys_gets_them_at_a_restart_of_all() -> None:
    with PrivateCluster(3, curve=False) as cluster:
        removed, kept = 2, (1, 3)
        with penstock.connect(cluster.endpoints, retry_for=60) as client:
            client.create_queue("kept")
            client.cluster_remove(removed)  # so the log has addresses without keys
        publish(cluster, b"before")
        for node in cluster.nodes.values():
            node.stop()
        cluster.give_keys()
        for node in kept:
            cluster.nodes[node].launch()
        assert bodies(cluster) == [b"before"]
        client_at, listen, publish_at = cluster.add(4)
        with penstock.connect(cluster.endpoints, retry_for=60) as client:
            client.cluster_add(4, client=client_at, listen=listen, publish=publish_at, public_key=cluster.keys[4])
        wait_until(lambda: voters(cluster) == {*kept, 4}, "the new one votes")

"""Peers that are added to the files of nodes that have already run alone."""

import os

import pytest
from kit.command_line import run_command
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow
CAUSE = "runs alone, and nothing is replicated"


def type_command(endpoint, *words, stdin=b""):
    done = run_command(words, stdin, os.environ | {"PENSTOCK_ENDPOINT": endpoint}, 60)
    return done.returncode, done.stdout, done.stderr.decode()


@pytest.mark.long
@pytest.mark.parametrize("curve", [True, False], ids=["keys", "plain"])
def test_the_steps_of_the_warning_give_a_cluster_that_survives_a_failover(curve):
    cluster = PrivateCluster(3, curve=curve)
    for number, node in cluster.nodes.items():
        with (
            PrivateDaemon(f"[node]\nid = {number}\n", node.folder) as alone,
            penstock.connect(alone.endpoint) as client,
        ):
            client.submit(client.create_queue(f"of-{number}").name, number)
    with cluster:
        kept = cluster.nodes[1]
        assert CAUSE in kept.log.read_text()
        assert "a new id from 4 on" in kept.log.read_text()
        code, _, errors = type_command(kept.listen, "cluster", "status")
        assert (code, CAUSE in errors) == (0, True)
        _, problems, errors = type_command(kept.listen, "health", "--all")
        assert (CAUSE in errors, CAUSE.encode() in problems) == (True, False)

        for old, new in ((2, 4), (3, 5)):
            cluster.nodes[old].stop()
            export = type_command(kept.listen, "export", str(cluster.nodes.pop(old).data))[1]
            addresses = dict(zip(("client", "listen", "publish"), cluster.add(new, instead_of=old), strict=True))
            with penstock.connect(kept.listen) as client:
                client.cluster_add(new, **addresses, public_key=cluster.keys.get(new))
                wait_until(lambda: all(it.voter for it in client.cluster().members), "the node has a vote")
            assert type_command(kept.listen, "import", stdin=export)[0] == 0
        assert CAUSE not in type_command(kept.listen, "cluster", "status")[2]
        kept.kill()
        with penstock.connect(cluster.endpoints) as client:
            assert {it.name: it.ready for it in client.list_queues()} == {"of-1": 1, "of-2": 1, "of-3": 1}

"""Real nodes whose flushes are slow, with the settings that limits.md advises."""

import subprocess
from pathlib import Path

import pytest
from powercut.power_cuts import COMPILE

import penstock
from penstock.cli.local.private_cluster import PrivateCluster

pytestmark = pytest.mark.slow


@pytest.mark.long_except("300")
@pytest.mark.parametrize(("flush_ms", "election_timeout"), [(300, "1s"), (600, "3s")])
def test_nodes_with_slow_disks_fail_over_and_keep_leases(tmp_path, flush_ms, election_timeout):
    library, delay, cluster = tmp_path / "slow.so", tmp_path / "delay", PrivateCluster(3)
    subprocess.run([*COMPILE, library, Path(__file__).with_name("slow_flushes.c")], check=True)
    for node in cluster.nodes.values():
        node.program = ("env", f"LD_PRELOAD={library}", f"FLUSH_DELAY={delay}", *node.program)
        node._settings = node._settings.replace("[cluster]\n", f'[cluster]\nelection_timeout = "{election_timeout}"\n')
    with cluster, penstock.connect(cluster.endpoints, retry_for=90) as client:
        client.create_queue("q")
        client.producer("q").send(b"before").wait()
        message, primary = client.consumer("q", lease=600, prefetch=0).receive(60), cluster.settle(lag_max=0)
        delay.write_bytes(bytes(flush_ms))
        cluster.nodes[primary].kill()
        assert client.producer("q").send(b"after").wait() == 1
        message.ack().wait()
        assert client.status()["counters"]["commit_max_ms"] >= flush_ms
        delay.unlink()

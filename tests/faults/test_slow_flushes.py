"""Real nodes whose flushes are slow, with the settings that limits.md advises."""

import os
import signal
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from kit.waiting import wait_until
from powercut.power_cuts import COMPILE

import penstock
from faults.cluster import NODES
from faults.slow_disks import Senders, SlowCluster
from penstock.broker.storage.data_folder import JOURNAL
from penstock.cli.local.private_cluster import PrivateCluster

pytestmark = pytest.mark.slow


@pytest.mark.long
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


@pytest.mark.long
def test_a_new_key_and_a_large_first_request_work_while_the_primary_flushes(tmp_path):
    def keep_busy():
        with penstock.connect(token=first) as other:
            while not is_over.is_set():
                other.producer("q").send(b"busy").wait()

    library, delay, cluster = tmp_path / "slow.so", tmp_path / "delay", PrivateCluster(3, "auth = true\n")
    subprocess.run([*COMPILE, library, Path(__file__).with_name("slow_flushes.c")], check=True)
    for node in cluster.nodes.values():
        node.program = ("env", f"LD_PRELOAD={library}", f"FLUSH_DELAY={delay}", *node.program)
    is_over = threading.Event()
    with cluster, ThreadPoolExecutor(2) as threads:
        (file,) = wait_until(lambda: [*cluster.folder.glob("node-*/data/admin.login")], "there is a password")
        wait_until(file.with_name("address").exists, "there is a user")
        address = file.with_name("address").read_text().strip()
        with penstock.connect(address, user="admin", password=file.read_text().strip()) as admin:
            admin.create_queue("q")
            first = admin.users.add_token("first")
            delay.write_bytes(bytes(60))
            busy = [threads.submit(keep_busy) for _ in range(2)]
            try:
                for number in range(3):
                    with penstock.connect(token=admin.users.add_token(f"new-{number}")) as client:
                        epoch = client._connection.session.epoch
                        client.producer("q").send(bytes(8 << 20)).wait()
                        assert client._connection.session.epoch == epoch, "the connection was closed"
            finally:
                is_over.set()
            for each in busy:
                each.result()
        delay.unlink()


@pytest.fixture
def slow_cluster(short: Path) -> Iterator[SlowCluster]:
    with SlowCluster(short) as cluster:
        cluster.whole()
        yield cluster


@pytest.mark.long
def test_a_flush_that_fails_in_the_background_stops_the_primary_and_loses_nothing(slow_cluster: SlowCluster) -> None:
    with Senders(slow_cluster) as senders:
        senders.await_progress()
        primary = slow_cluster.primary()
        slow_cluster.fail_flushes(primary)

        assert slow_cluster.ended(primary) > 0
        assert slow_cluster.has_flushed_in_background(primary)
        assert "Input/output error" in slow_cluster.nodes[primary].log.read_text()
        senders.await_progress()

    slow_cluster.start(primary)
    slow_cluster.lead(primary)
    senders.check_stored()


@pytest.mark.long
def test_sigterm_during_a_flush_in_the_background_stops_the_primary_cleanly(slow_cluster: SlowCluster) -> None:
    with Senders(slow_cluster) as senders:
        senders.await_progress()
        primary = slow_cluster.primary()
        daemon = slow_cluster.nodes[primary]
        slow_cluster.hold_flush(primary)
        os.kill(daemon.pid, signal.SIGTERM)
        slow_cluster.release_flush(primary)

        assert slow_cluster.ended(primary) == 0
        assert "Traceback" not in daemon.log.read_text()
        assert not (daemon.data / JOURNAL).exists()
        senders.await_progress()

    slow_cluster.start(primary)
    slow_cluster.lead(primary)
    senders.check_stored()


@pytest.mark.long
def test_only_the_primary_flushes_in_the_background_and_never_for_a_single_sender(slow_cluster: SlowCluster) -> None:
    with Senders(slow_cluster, count=1) as sender:
        sender.await_progress()
        slow_cluster.forget_flushes()  # The client that created the topic may have left while the sender came.
        sender.await_progress(100)
    assert not any(map(slow_cluster.has_flushed_in_background, NODES))

    with Senders(slow_cluster) as senders:
        senders.await_progress()
    assert [*filter(slow_cluster.has_flushed_in_background, NODES)] == [slow_cluster.primary()]

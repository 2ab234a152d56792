"""A primary that flushes in the background works with the nodes of the last release."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from faults.conftest import a_folder
from faults.slow_disks import Senders, SlowCluster

from penstock.broker.storage.data_folder import JOURNAL

from .old_release import LAST, unpack_release

pytestmark = [pytest.mark.slow, pytest.mark.long]

NEW_NODE = 1
OLD_NODE = 3


@pytest.fixture
def folder() -> Iterator[Path]:
    with a_folder() as folder:
        yield folder


def kill_during_flush(cluster: SlowCluster, node: int) -> None:
    cluster.hold_flush(node)
    cluster.kill(node)
    cluster.release_flush(node)


@pytest.mark.parametrize("old_nodes", [(OLD_NODE,), (2, OLD_NODE)], ids=["one old node", "two old nodes"])
def test_a_mixed_cluster_on_slow_disks_survives_the_death_of_each_primary(
    folder: Path, tmp_path: Path, old_nodes: tuple[int, ...]
) -> None:
    old = unpack_release(tmp_path, LAST)
    with SlowCluster(folder, dict.fromkeys(old_nodes, old.program)) as cluster:
        with Senders(cluster) as senders:
            for node in (NEW_NODE, OLD_NODE) * 2:
                cluster.lead(node)
                senders.await_progress()
                if node == NEW_NODE:
                    kill_during_flush(cluster, node)
                else:
                    cluster.kill(node)
                senders.await_progress()
                cluster.start(node)

        for node in (NEW_NODE, OLD_NODE):
            cluster.lead(node)
            senders.check_stored()


def test_the_old_release_serves_a_directory_that_was_left_during_a_flush(folder: Path, tmp_path: Path) -> None:
    old = unpack_release(tmp_path, LAST)
    with SlowCluster(folder) as cluster:
        daemon = cluster.nodes[NEW_NODE]
        cluster.lead(NEW_NODE)
        with Senders(cluster) as senders:
            senders.await_progress()
            kill_during_flush(cluster, NEW_NODE)
        assert (daemon.data / JOURNAL).exists()

        daemon.program = old.program
        cluster.start(NEW_NODE)
        cluster.lead(NEW_NODE)
        senders.check_stored()
        assert re.search("log entries in its journal: [1-9]", daemon.log.read_text())

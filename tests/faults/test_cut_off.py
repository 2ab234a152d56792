"""One of three nodes loses its network without a goodbye, while messages are published. PENSTOCK_FULL=1: a gigabyte of
them; else less. `make drill-cutoff` prints the figures."""

import os
import time
from pathlib import Path

import pytest
from kit.waiting import wait_until

import penstock
from faults.namespaces import Namespaces
from faults.steady import look

pytestmark = pytest.mark.slow

MB = 1_000_000
SIZE_MB = 1_000 if os.environ.get("PENSTOCK_FULL") else 100
RATE_MB = 10  # in a second
GROWTH_MAX = 64 << 20


def own_bytes(pid: int) -> int:
    """The memory of a process that belongs to no file."""
    (line,) = (line for line in Path(f"/proc/{pid}/status").read_text().splitlines() if line.startswith("RssAnon"))
    return int(line.split()[1]) << 10


def publish(producer: penstock.Producer, size_mb: int) -> None:
    began_s = time.monotonic()
    for number in range(1, size_mb + 1):
        producer.send(os.urandom(MB)).wait()
        time.sleep(max(0.0, began_s + number / RATE_MB - time.monotonic()))


@pytest.mark.long
def test_a_node_that_is_cut_off_does_not_fill_the_memory_of_the_primary_and_comes_back(short: Path) -> None:
    with Namespaces(short) as networks, networks.cluster() as cluster:
        with penstock.connect(cluster.endpoint) as client:
            client.create_queue("work")
            with client.producer("work") as producer:
                publish(producer, 60)  # until its caches are full
                primary = cluster.primary()
                lost, other = cluster.replicas(primary)
                slow_commits = {node: look(cluster.client(node)).slow_commits for node in (primary, other)}
                before = own_bytes(cluster.nodes[primary].pid)
                networks.plug(lost, "down")
                publish(producer, SIZE_MB)
                growth = own_bytes(cluster.nodes[primary].pid) - before
                print(f"{SIZE_MB} MB were published: the primary has grown by {growth >> 20} MiB")  # noqa: T201
                networks.plug(lost, "up")
                applied = client.cluster().applied
        # Without the third node, a disk that stands still for one of the two rightly causes an election.
        excused = any(look(cluster.client(node)).slow_commits > count for node, count in slow_commits.items())
        assert cluster.primary() == primary or excused
        began_s = time.monotonic()
        wait_until(
            lambda: cluster.sees(lost, lambda info: info.applied >= applied), "the lost node has everything", 300
        )
        print(f"the node had caught up after {time.monotonic() - began_s:.0f} s")  # noqa: T201
        assert growth < GROWTH_MAX

"""Runs one workload on its own node, and times the loading, the monitoring tools and the joining of a new node."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

import httpx2
from open_pages import web

import penstock
from penstock.cli.bench.cases import rss_anon_bytes
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.processes import PENSTOCK

from .loads import PATIENCE_S, Figures, Load, expect

TOP_INTERVAL_S = 0.5
LOOK_S = 0.1


def trial(load: Load, count: int) -> Figures:
    """Run a workload and return its metrics.

    `page_s` is the load time of the slowest console page. `top_s` is the running time of `penstock top`, including its
    startup but not its sampling interval. `join_s` is the time until a new node becomes a voter. `daemon_mb` is the
    broker's anonymous resident memory at the end.
    """
    figures: Figures = {}
    with PrivateCluster(1) as cluster:
        daemon, began_s = cluster.nodes[1], time.monotonic()
        with load.put(daemon, count) as own:
            figures |= {"load_s": time.monotonic() - began_s, **own}
            figures["page_s"] = _slowest_page_s(daemon.endpoint, [page.format(last=count - 1) for page in load.pages])
            with _timed(figures, "top_s", TOP_INTERVAL_S):
                top = ["top", "--once", "--interval", f"{TOP_INTERVAL_S}s", "--endpoint", daemon.endpoint]
                subprocess.run([*PENSTOCK, *top], stdout=subprocess.DEVNULL, check=True)
            with _timed(figures, "join_s"):
                _join(cluster)
            figures["daemon_mb"] = max(rss_anon_bytes(node.pid) for node in cluster.nodes.values()) / 1e6
    return figures


@contextmanager
def _timed(figures: Figures, name: str, less_s: float = 0.0) -> Iterator[None]:
    began_s = time.monotonic()
    yield
    figures[name] = time.monotonic() - began_s - less_s


def _slowest_page_s(endpoint: str, pages: list[str]) -> float:
    with web(endpoint) as (url, key, _):
        headers = {"Authorization": f"Bearer {key}"}
        with httpx2.Client(base_url=url, headers=headers, timeout=PATIENCE_S) as browser:
            return max(browser.get(page).raise_for_status().elapsed.total_seconds() for page in ("/", *pages))


def _join(cluster: PrivateCluster) -> None:
    """Add a second node, wait until it becomes a voter, and check that it has copied all the data."""
    client_at, listen, publish = cluster.add(2)
    deadline_s = time.monotonic() + PATIENCE_S
    with penstock.connect(cluster.endpoints[0], retry_for=PATIENCE_S) as client:
        client.cluster_add(2, client=client_at, listen=listen, publish=publish, public_key=cluster.keys[2])
        while not all(member.voter for member in client.cluster().members):
            expect("the new node has its vote in time", time.monotonic() < deadline_s, True)
            time.sleep(LOOK_S)
        with penstock.connect(client_at, read_only=True) as copy:
            expect("the new node has", _contents(copy), _contents(client))


def _contents(client: penstock.Client) -> dict[str, int]:
    """Return the size in bytes of each queue, topic and table, keyed by name."""
    return {each.name: each.bytes for each in (*client.list_queues(), *client.list_topics(), *client.list_tables())}

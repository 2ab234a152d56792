"""One load on a node of its own: what it takes, how long people wait who look at it, and a new node for it."""

from __future__ import annotations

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
    """`page_s`: the slowest page of the console; `top_s`: what `penstock top` takes beyond its interval, with its
    start; `join_s`: until a new node has its vote. The memory is that of the process itself, at the end."""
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
    """A second node copies everything."""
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
    """Bytes by name."""
    return {each.name: each.bytes for each in (*client.list_queues(), *client.list_topics(), *client.list_tables())}
